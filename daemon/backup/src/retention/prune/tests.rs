//! Prunes a directory repository, alone and concurrently with a restore.

use std::path::Path;

use cluster_core::{Epoch, Lsn};
use cluster_host::clock::now_signed_ms;

use super::*;
use crate::storage::chunks;
use crate::{Extent, retention, wal};

const DATABASE: u64 = 7;
const MIB: u64 = 1 << 20;
const HOUR: i64 = 3_600_000;

/// Two backups, and WAL segments 1 to 9 of 1 MiB each.
async fn filled(dir: &Path) -> Repository {
    let at = dir.join("repository").display().to_string();
    fill(dir, Repository::open(&at).expect("opens")).await
}

async fn fill(dir: &Path, repository: Repository) -> Repository {
    for (number, age) in [(2, 5), (6, 1)] {
        let folder = dir.join(format!("copied-{number}"));
        std::fs::create_dir(&folder).expect("made");
        std::fs::write(folder.join("base.tar"), "a copy").expect("written");
        let template = Manifest {
            format: 0,
            id: format!("b{number}"),
            database: DATABASE,
            major: 15,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(1),
            start: Lsn(number * MIB + 40),
            end: Lsn(number * MIB + 400),
            began_unix_ms: now() - age * HOUR,
            ended_unix_ms: now() - age * HOUR,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: Extent::Full,
            files: Vec::new(),
        };
        let stored = chunks::store(&repository, template, &folder, &["base.tar".to_owned()]).await;
        stored.expect("stored");
    }
    for number in 1..10_u64 {
        let mut content = vec![0; 1 << 20];
        content[2] = 2;
        content[8..16].copy_from_slice(&(number * MIB).to_le_bytes());
        content[24..32].copy_from_slice(&DATABASE.to_le_bytes());
        content[32..36].copy_from_slice(&(1_u32 << 20).to_le_bytes());
        let path = dir.join("segment");
        std::fs::write(&path, content).expect("written");
        let name = WalName::parse(&format!("0000000100000000{number:08X}")).expect("a name");
        let pushed = wal::push(&repository, DATABASE, Epoch(1), &name, &path).await;
        pushed.expect("pushed");
    }
    repository
}

fn now() -> i64 {
    now_signed_ms()
}

const POLICY: Policy = Policy {
    window_ms: 0,
    at_least: 1,
};

fn lease(backup: &str) -> Lease {
    Lease {
        id: "restore-1".to_owned(),
        backup: backup.to_owned(),
        what: "restore".to_owned(),
        by: "me".to_owned(),
        expires_unix_ms: now() + HOUR,
    }
}

#[tokio::test]
async fn prune_records_deletions_and_leaves_the_rest_intact() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled(dir.path()).await;
    let inventory = read_inventory(&repository, DATABASE).await.expect("read");
    let plan = retention::plan(&inventory, POLICY, now()).expect("a plan");
    assert_eq!((plan.backups.len(), plan.wal.len()), (1, 5));
    let record = record(&inventory, &plan, POLICY, "me".to_owned(), now());
    let folder = dir.path().join("repository/7/backup/b2");
    std::fs::write(folder.join(".tmp1#0"), "of a killed writer").expect("written");
    let deleted = perform(&repository, DATABASE, &inventory, &plan, record).await;
    assert!(!folder.exists());
    // A manifest, its file, five segments.
    assert_eq!(deleted.expect("deleted"), 7);
    let left = survey(&repository, None).await.expect("listed").backups;
    let left: Vec<&str> = left.iter().map(|backup| backup.id.as_str()).collect();
    assert_eq!(left, ["b6"]);
    let wal = repository
        .list(&names::wal(DATABASE))
        .await
        .expect("listed");
    assert_eq!(wal.len(), 4);
    let kept = repository.list("7/pruned").await.expect("listed");
    assert_eq!(kept.len(), 1);
    let text = repository
        .get(&kept[0])
        .await
        .expect("read")
        .expect("there");
    let kept: Record = serde_json::from_slice(&text).expect("a record");
    assert_eq!((kept.backups[0].id.as_str(), kept.wal.len()), ("b2", 5));
    // The empty directories that remain need no pruning.
    let inventory = super::read_inventory(&repository, DATABASE)
        .await
        .expect("read");
    let again = retention::plan(&inventory, POLICY, now()).expect("a plan");
    assert!(again.is_empty(), "{again:?}");
}

#[tokio::test]
async fn concurrent_restore_aborts_prune_and_keeps_its_backup() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled(dir.path()).await;
    let inventory = read_inventory(&repository, DATABASE).await.expect("read");
    let plan = retention::plan(&inventory, POLICY, now()).expect("a plan");
    assert_eq!(plan.backups, ["b2"]);
    holds::take(&repository, DATABASE, &lease("b2"))
        .await
        .expect("taken");
    let before = survey(&repository, None).await.expect("listed").backups;
    let record = record(&inventory, &plan, POLICY, "me".to_owned(), now());
    let refused = perform(&repository, DATABASE, &inventory, &plan, record).await;
    let reason = refused.expect_err("refused").to_string();
    assert!(reason.contains("started during pruning"), "{reason}");
    assert_eq!(
        survey(&repository, None).await.expect("listed").backups,
        before
    );
    let wal = repository
        .list(&names::wal(DATABASE))
        .await
        .expect("listed");
    assert_eq!(wal.len(), 9);
}

#[tokio::test]
async fn concurrent_verification_of_a_kept_backup_does_not_abort_prune() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled(dir.path()).await;
    let inventory = read_inventory(&repository, DATABASE).await.expect("read");
    let plan = retention::plan(&inventory, POLICY, now()).expect("a plan");
    holds::take(&repository, DATABASE, &lease("b6"))
        .await
        .expect("taken");
    let record = record(&inventory, &plan, POLICY, "me".to_owned(), now());
    perform(&repository, DATABASE, &inventory, &plan, record)
        .await
        .expect("pruned");
    let left = read_inventory(&repository, DATABASE).await.expect("read");
    assert_eq!(left.backups, inventory.backups[1..]);
}

#[tokio::test]
async fn lease_on_pruned_backup_is_rejected_and_pins_are_set_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled(dir.path()).await;
    let name = names::of_backup(DATABASE, "b2", names::MANIFEST);
    repository.delete(&name).await.expect("deleted");
    let refused = holds::take(&repository, DATABASE, &lease("b2")).await;
    assert!(refused.expect_err("refused").to_string().contains("pruned"));
    let leases = holds::leases(&repository, DATABASE).await.expect("listed");
    assert!(leases.is_empty());
    let pin = holds::Pin {
        backup: "b6".to_owned(),
        why: "a test".to_owned(),
        by: "me".to_owned(),
        at_unix_ms: 0,
    };
    holds::pin(&repository, DATABASE, &pin).await.expect("set");
    let again = holds::pin(&repository, DATABASE, &pin).await;
    assert!(again.expect_err("refused").to_string().contains("a test"));
    assert_eq!(
        holds::pins(&repository, DATABASE).await.expect("listed"),
        [pin]
    );
    holds::unpin(&repository, DATABASE, "b6")
        .await
        .expect("gone");
    assert!(holds::unpin(&repository, DATABASE, "b6").await.is_err());
}

/// Like `filled`, but encrypted.
async fn filled_encrypted(dir: &Path) -> Repository {
    let at = dir.join("repository").display().to_string();
    let identity = dir.join("backup.key");
    let recipient = crate::codec::keys::generate(&identity).expect("made");
    let options = crate::Options {
        recipients: vec![recipient],
        identity: Some(identity),
        ..crate::Options::default()
    };
    fill(dir, Repository::open_with(&at, options).expect("opens")).await
}

async fn wrapped(repository: &Repository, key: &str) -> usize {
    let list = repository.list(&names::wrapped_keys(DATABASE, key)).await;
    list.expect("listed").len()
}

/// Plans and prunes. Records are named by time, so each call needs a different `at`.
async fn prune(repository: &Repository, at: i64) -> usize {
    let inventory = read_inventory(repository, DATABASE).await.expect("read");
    let plan = retention::plan(&inventory, POLICY, now()).expect("a plan");
    let record = record(&inventory, &plan, POLICY, "me".to_owned(), at);
    let deleted = perform(repository, DATABASE, &inventory, &plan, record).await;
    deleted.expect("deleted")
}

#[tokio::test]
async fn prune_deletes_backup_key_and_keeps_the_rest_readable() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled_encrypted(dir.path()).await;
    let backups = survey(&repository, None).await.expect("listed").backups;
    let key = |at: usize| backups[at].key.clone().expect("encrypted");
    let (pruned_key, kept_key) = (key(0), key(1));
    assert_eq!(wrapped(&repository, &pruned_key).await, 1);
    // A manifest, its file, five segments, its key.
    assert_eq!(prune(&repository, now()).await, 8);
    assert_eq!(wrapped(&repository, &pruned_key).await, 0);
    assert_eq!(wrapped(&repository, &kept_key).await, 1);
    let checked = crate::storage::repository::data_keys::check(&repository)
        .await
        .expect("checked");
    let opened = checked.iter().filter(|key| key.opened.is_ok());
    // The keys of the remaining backup and of the WAL.
    assert_eq!(opened.count(), 2);
    let inventory = read_inventory(&repository, DATABASE).await.expect("read");
    assert!(inventory.orphaned_keys.is_empty());
    let again = retention::plan(&inventory, POLICY, now()).expect("a plan");
    assert!(again.is_empty(), "{again:?}");
}

#[tokio::test]
async fn next_prune_deletes_only_keys_orphaned_by_interruption() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled_encrypted(dir.path()).await;
    let backups = survey(&repository, None).await.expect("listed").backups;
    let key = backups[0].key.clone().expect("encrypted");
    let name = names::wrapped_keys(DATABASE, &key);
    let name = repository.list(&name).await.expect("listed").remove(0);
    let text = repository.get(&name).await.expect("read").expect("there");
    prune(&repository, now()).await;
    repository.put_new(&name, text.clone()).await.expect("put");
    // The key of a backup that has not stored its first object yet.
    let begun = name.replace(&key, "age1begun");
    repository.put_new(&begun, text).await.expect("put");
    let inventory = read_inventory(&repository, DATABASE).await.expect("read");
    assert_eq!(inventory.orphaned_keys, std::slice::from_ref(&key));
    assert_eq!(prune(&repository, now() + HOUR).await, 1);
    assert_eq!(wrapped(&repository, &key).await, 0);
    assert_eq!(wrapped(&repository, "age1begun").await, 1);
}

#[tokio::test]
async fn the_intact_backup_outlives_any_damage_to_the_newest() {
    for (file, content) in [
        ("base.tar.zst", None),
        ("base.tar.zst", Some("")),
        ("manifest.json", Some("{")),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = filled(dir.path()).await;
        let name = names::of_backup(DATABASE, "b6", file);
        repository.delete(&name).await.expect("deleted");
        if let Some(content) = content {
            repository
                .put_new(&name, content.into())
                .await
                .expect("put");
        }
        assert_eq!(
            prune(&repository, now()).await,
            1,
            "only the segment before b2"
        );
        let audit = wal::gaps::audit_archive(&repository, DATABASE, None)
            .await
            .expect("audited");
        assert!(
            audit.problems[0].contains("backup b6 is damaged"),
            "{audit:?}"
        );
        assert_eq!(audit.catalogue.len(), 1);
    }
}

#[tokio::test]
async fn spooled_damage_counts_until_it_is_cleared_and_an_outage_does_not() {
    use crate::storage::damage;

    let dir = tempfile::tempdir().expect("a directory");
    let elsewhere = filled(dir.path()).await;
    let member = elsewhere
        .clone()
        .with_damage_spool(Some(dir.path().join("spool")));
    let usable = async |repository: &Repository| {
        survey(repository, None)
            .await
            .expect("listed")
            .usable()
            .count()
    };
    let name = names::of_backup(DATABASE, "b6", "base.tar.zst");
    damage::note(
        &member,
        &Error::stream("read", &name)(std::io::ErrorKind::TimedOut.into()),
    )
    .await;
    assert_eq!(usable(&member).await, 2);

    let reason = "a bad frame".to_owned();
    damage::note(&member, &Error::Corrupt { name, reason }).await;
    // As if the reader had not been allowed to write.
    std::fs::remove_dir_all(dir.path().join("repository/7/damage")).expect("recorded");
    assert_eq!((usable(&member).await, usable(&elsewhere).await), (1, 2));
    let log = DamageLog::of(&member, DATABASE);
    log.forward().await.expect("forwarded");
    assert_eq!(usable(&elsewhere).await, 1);
    assert!(!dir.path().join("spool").exists());

    log.clear(&log.standing().await.expect("listed")[0])
        .await
        .expect("cleared");
    assert_eq!(usable(&elsewhere).await, 2);
}

#[tokio::test]
async fn damage_found_after_planning_aborts_the_prune() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = filled(dir.path()).await;
    let inventory = read_inventory(&repository, DATABASE).await.expect("read");
    let plan = retention::plan(&inventory, POLICY, now()).expect("a plan");
    let (name, reason) = (inventory.backups[1].object("base.tar"), String::new());
    crate::storage::damage::note(&repository, &Error::Corrupt { name, reason }).await;
    let record = record(&inventory, &plan, POLICY, "me".to_owned(), now());
    assert!(
        perform(&repository, DATABASE, &inventory, &plan, record)
            .await
            .is_err()
    );
    assert_eq!(
        survey(&repository, None)
            .await
            .expect("listed")
            .backups
            .len(),
        2
    );
}
