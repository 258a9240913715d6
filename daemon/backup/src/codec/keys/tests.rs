//! An encrypted repository can be read with the right key, and with no other.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cluster_core::{Epoch, Lsn, TimelineId};

use super::*;
use crate::format::names::{self, WalName};
use crate::restore::{self, RestoreRequest, Target};
use crate::storage::chunks;
use crate::storage::repository::data_keys::{add, check};
use crate::{Extent, Manifest, Options, Put, Repository, wal};

struct Fixture {
    temp_dir: tempfile::TempDir,
    identity: PathBuf,
    recipient: Recipient,
    name: WalName,
}

impl Fixture {
    fn new() -> Fixture {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let identity = temp_dir.path().join("identity");
        let recipient = generate(&identity).expect("made");
        let name = WalName::parse("000000020000000000000003").expect("a name");
        Fixture {
            temp_dir,
            identity,
            recipient,
            name,
        }
    }

    fn open(&self, recipients: &[Recipient], identity: Option<&Path>) -> Repository {
        let options = Options {
            recipients: recipients.to_vec(),
            identity: identity.map(Path::to_owned),
            ..Options::default()
        };
        let temp_dir = self
            .temp_dir
            .path()
            .join("repository")
            .display()
            .to_string();
        Repository::open_with(&temp_dir, options).expect("opens")
    }

    /// Opens the repository as a database host does, with a new WAL data key each time.
    fn writer(&self) -> Repository {
        self.open(std::slice::from_ref(&self.recipient), None)
    }

    fn reader(&self) -> Repository {
        self.open(&[], Some(&self.identity))
    }

    async fn push(&self, repository: &Repository, epoch: u64, content: &[u8]) -> Put {
        let path = self.temp_dir.path().join("segment");
        std::fs::write(&path, content).expect("written");
        let pushed = wal::push(repository, 7, Epoch(epoch), &self.name, &path).await;
        pushed.expect("pushed")
    }

    async fn fetch(&self, repository: &Repository) -> Result<Option<Vec<u8>>, Error> {
        let to = self.temp_dir.path().join("back");
        let _ = std::fs::remove_file(&to);
        let found = wal::fetch(repository, 7, &self.name, &to).await?;
        Ok(found.then(|| std::fs::read(&to).expect("it is there")))
    }

    /// A backup of one small directory and one file too large for a single part.
    async fn backup(&self, repository: &Repository) -> Manifest {
        let folder = self.temp_dir.path().join("copy");
        std::fs::create_dir_all(&folder).expect("made");
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        let large = noise(9 << 20);
        for (name, content) in [("PG_VERSION", &b"15\n"[..]), ("large", &large)] {
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            let added = archive.append_data(&mut header, name, content);
            added.expect("added");
        }
        let base = archive.into_inner().expect("whole");
        std::fs::write(folder.join("base.tar"), base).expect("written");
        let template = Manifest {
            format: 0,
            id: "one".to_owned(),
            database: 7,
            major: 15,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(2),
            start: Lsn(900),
            end: Lsn(1000),
            began_unix_ms: 1_700_000_000_000,
            ended_unix_ms: 1_700_000_005_000,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: Extent::Full,
            files: Vec::new(),
        };
        let stored = chunks::store(repository, template, &folder, &["base.tar".to_owned()]).await;
        stored.expect("stored")
    }

    async fn restore(&self, repository: &Repository, into: &str) -> Result<PathBuf, Error> {
        let into = self.temp_dir.path().join(into);
        let request = RestoreRequest {
            target: Target::Latest,
            database: None,
            backup: None,
            into: &into,
            timeline: None,
            bin_dir: None,
            tablespace_layout: crate::unpack::tablespaces::TablespaceLayout::Standalone,
        };
        let plan = restore::plan_with(repository, request, Default::default()).await?;
        restore::perform_with(repository, &plan, &Default::default()).await?;
        Ok(into)
    }

    fn objects(&self) -> Vec<PathBuf> {
        fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
            for entry in std::fs::read_dir(folder).expect("listed").flatten() {
                if entry.path().is_dir() {
                    walk(&entry.path(), found)
                } else {
                    found.push(entry.path())
                }
            }
        }
        let mut found = Vec::new();
        walk(&self.temp_dir.path().join("repository"), &mut found);
        found.sort();
        found
    }
}

/// Bytes that do not compress.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let mut bytes = Vec::with_capacity(length + 4);
    while bytes.len() < length {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        bytes.extend_from_slice(&state.to_be_bytes()[..4]);
    }
    bytes.truncate(length);
    bytes
}

#[tokio::test]
async fn encrypted_wal_round_trips_with_one_data_key_per_process() {
    let fixture = Fixture::new();
    let writer = fixture.writer();
    assert_eq!(fixture.push(&writer, 3, b"some WAL").await, Put::Stored);
    assert_eq!(
        fixture.push(&writer, 3, b"some WAL").await,
        Put::AlreadyExists
    );
    assert_eq!(fixture.push(&writer, 4, b"some WAL").await, Put::Stored);
    let keys = writer.list(&names::keys(7)).await.expect("listed");
    assert_eq!(keys.len(), 1, "{keys:?}");
    let restored = fixture.fetch(&fixture.reader()).await.expect("read");
    assert_eq!(restored.as_deref(), Some(&b"some WAL"[..]));
    // The next process has its own data key. The same content under both keys is not a conflict.
    assert_eq!(
        fixture.push(&fixture.writer(), 4, b"some WAL").await,
        Put::Stored
    );
    assert_eq!(writer.list(&names::keys(7)).await.expect("listed").len(), 2);
    let restored = fixture.fetch(&fixture.reader()).await.expect("read");
    assert_eq!(restored.as_deref(), Some(&b"some WAL"[..]));
    for object in fixture.objects() {
        let content = std::fs::read(&object).expect("read");
        assert!(
            content.starts_with(b"age-encryption.org/v1\n"),
            "{object:?}"
        );
    }
}

#[tokio::test]
async fn wrong_or_missing_key_error_names_the_recipient() {
    let fixture = Fixture::new();
    fixture.push(&fixture.writer(), 3, b"some WAL").await;
    let other = fixture.temp_dir.path().join("other");
    let wrong = generate(&other).expect("made");
    let error = fixture
        .fetch(&fixture.open(&[], Some(&other)))
        .await
        .expect_err("refused");
    let error = error.to_string();
    assert!(
        error.contains(fixture.recipient.as_str()) && error.contains(wrong.as_str()),
        "{error}"
    );
    let error = fixture
        .fetch(&fixture.writer())
        .await
        .expect_err("refused")
        .to_string();
    assert!(
        error.contains(fixture.recipient.as_str()) && error.contains("--identity"),
        "{error}"
    );
    assert!(!fixture.temp_dir.path().join("back").exists());
}

#[tokio::test]
async fn encrypted_backup_restores_and_wrong_key_fails_early() {
    let fixture = Fixture::new();
    let stored = fixture.backup(&fixture.writer()).await;
    fixture.push(&fixture.writer(), 1, b"some WAL").await;
    let keys = fixture
        .reader()
        .folders(&names::keys(7))
        .await
        .expect("listed");
    assert_eq!(keys.len(), 2, "the backup has a key of its own: {keys:?}");
    assert!(keys.contains(&stored.key.clone().expect("encrypted")));
    assert!(stored.object("base.tar").ends_with(".zst.age"));
    let error = fixture
        .restore(&fixture.writer(), "refused")
        .await
        .expect_err("refused");
    assert!(matches!(error, Error::Locked { .. }), "{error}");
    assert!(!fixture.temp_dir.path().join("refused").exists());
    let into = fixture
        .restore(&fixture.reader(), "restored")
        .await
        .expect("restored");
    assert_eq!(
        std::fs::read(into.join("large")).expect("read"),
        noise(9 << 20)
    );
}

#[tokio::test]
async fn detects_corrupt_and_truncated_encrypted_objects() {
    let fixture = Fixture::new();
    fixture.push(&fixture.writer(), 3, &noise(200_000)).await;
    let of_wal = |path: &&PathBuf| path.display().to_string().contains("/wal/");
    let objects = fixture.objects();
    let object = objects.iter().find(of_wal).expect("one");
    let intact = std::fs::read(object).expect("read");
    let mut flipped = intact.clone();
    flipped[100_000] ^= 1;
    let mut header = intact.clone();
    header[60] ^= 1;
    let chunk = 200 + 65_536 + 16;
    for content in [
        flipped,
        header,
        intact[..intact.len() - 1].to_vec(),
        intact[..chunk.min(intact.len())].to_vec(),
        intact[..150].to_vec(),
        Vec::new(),
        [&intact[..], b"x"].concat(),
    ] {
        std::fs::write(object, &content).expect("written");
        let error = fixture.fetch(&fixture.reader()).await.expect_err("found");
        println!(
            "{error}: {:?}",
            std::error::Error::source(&error).map(ToString::to_string)
        );
        assert!(!fixture.temp_dir.path().join("back").exists());
    }
    std::fs::write(object, &intact).expect("written");
    // A damaged data key.
    let of_key = |path: &&PathBuf| path.display().to_string().contains("/keys/");
    let key = objects.iter().find(of_key).expect("one");
    let mut content = std::fs::read(key).expect("read");
    let last = content.len() - 1;
    content[last] ^= 1;
    std::fs::write(key, &content).expect("written");
    let error = fixture.fetch(&fixture.reader()).await.expect_err("found");
    assert!(error.damaged_object().is_some(), "{error}");
}

#[tokio::test]
async fn adding_a_recipient_does_not_rewrite_data() {
    let fixture = Fixture::new();
    fixture.backup(&fixture.writer()).await;
    fixture.push(&fixture.writer(), 3, b"some WAL").await;
    let of_content = |path: &PathBuf| !path.display().to_string().contains("/keys/");
    let before: Vec<_> = fixture.objects().into_iter().filter(of_content).collect();
    let other = fixture.temp_dir.path().join("other");
    let second = generate(&other).expect("made");
    let with_other = || fixture.open(&[], Some(&other));
    let closed = check(&with_other()).await.expect("checked");
    assert!(closed.len() == 2 && closed.iter().all(|key| key.opened.is_err()));
    let refused = add(&with_other(), &second).await.expect("asked");
    assert!(
        refused
            .iter()
            .all(|(key, put)| key.opened.is_err() && *put == Put::AlreadyExists)
    );
    for expected in [Put::Stored, Put::AlreadyExists] {
        let added = add(&fixture.reader(), &second).await.expect("added");
        assert!(added.len() == 2, "{added:?}");
        assert!(
            added
                .iter()
                .all(|(key, put)| key.opened.is_ok() && *put == expected)
        );
    }
    let open = check(&with_other()).await.expect("checked");
    assert!(open.iter().all(|key| key.opened.is_ok()));
    assert!(fixture.fetch(&with_other()).await.expect("read").is_some());
    let after: Vec<_> = fixture.objects().into_iter().filter(of_content).collect();
    assert_eq!(before, after);
}

#[tokio::test]
async fn plaintext_and_encrypted_objects_coexist() {
    let fixture = Fixture::new();
    let plain = fixture.open(&[], None);
    let stored = fixture.backup(&plain).await;
    fixture.push(&plain, 3, b"some WAL").await;
    let names: Vec<String> = fixture
        .objects()
        .iter()
        .map(|path| path.display().to_string())
        .collect();
    assert!(names.iter().all(|name| !name.contains("age")), "{names:?}");
    assert_eq!(stored.object("base.tar"), "7/backup/one/base.tar.zst");
    let text = plain
        .get("7/backup/one/manifest.json")
        .await
        .expect("read")
        .expect("one");
    assert!(!String::from_utf8_lossy(&text).contains("\"key\""));
    // After encryption is enabled, a reader without a key can still read the unencrypted objects.
    fixture.push(&fixture.writer(), 4, b"some WAL").await;
    assert!(fixture.fetch(&plain).await.expect("read").is_some());
    assert!(
        fixture
            .fetch(&fixture.reader())
            .await
            .expect("read")
            .is_some()
    );
    assert!(fixture.restore(&plain, "restored").await.is_ok());
}

#[test]
fn rejects_invalid_keys_and_never_prints_private_keys() {
    let temp_dir = tempfile::tempdir().expect("a directory");
    let path = temp_dir.path().join("key");
    let public = generate(&path).expect("made");
    assert!(generate(&path).is_err(), "nothing is overwritten");
    let text = std::fs::read_to_string(&path).expect("read");
    let private = text.lines().last().expect("a line");
    assert!(public.as_str().parse::<Recipient>().is_ok());
    let reason = private
        .parse::<Recipient>()
        .expect_err("refused")
        .to_string();
    assert!(!reason.contains(private), "{reason}");
    for bad in [
        "",
        "age1",
        "age1qqqq",
        "ssh-ed25519 AAAA",
        &public.as_str().to_uppercase(),
    ] {
        assert!(bad.parse::<Recipient>().is_err(), "{bad}");
    }
    let read = Identities::read(&path).expect("reads");
    assert!(!format!("{read:?}").contains(private));
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("set");
    let error = Identities::read(&path).expect_err("refused").to_string();
    assert!(
        error.contains("chmod 0600") && !error.contains(private),
        "{error}"
    );
    let broken = temp_dir.path().join("broken");
    std::fs::write(&broken, "# nothing\nAGE-SECRET-KEY-1HUSH\n").expect("written");
    std::fs::set_permissions(&broken, std::fs::Permissions::from_mode(0o600)).expect("set");
    let error = Identities::read(&broken).expect_err("refused").to_string();
    assert!(
        error.contains("line 2") && !error.contains("HUSH"),
        "{error}"
    );
}

#[test]
fn an_identity_must_match_one_recipient() {
    let (own, other) = (Fixture::new(), Fixture::new());
    let identity = Some(own.identity.as_path());
    let recipients = [other.recipient, own.recipient];
    assert!(require_match(identity, &recipients).is_ok());
    assert!(require_match(identity, &recipients[..1]).is_err());
    assert!(require_match(identity, &[]).is_ok());
    assert!(require_match(None, &recipients).is_ok());
}

#[tokio::test]
async fn a_damaged_data_key_makes_its_backup_unusable_on_every_host() {
    let fixture = Fixture::new();
    let key = fixture.backup(&fixture.writer()).await.key.unwrap();
    let name = names::wrapped_key(7, &key, fixture.recipient.as_str());
    std::fs::write(fixture.temp_dir.path().join("repository").join(name), "X").unwrap();
    for repository in [fixture.reader(), fixture.writer()] {
        let found = crate::storage::usability::survey(&repository, None).await;
        assert_eq!(found.unwrap().condition("one").as_str(), "damaged");
    }
}

#[tokio::test]
async fn a_history_file_is_stored_again_only_if_its_copy_does_not_suffice() {
    const TEXT: &[u8] = b"1\t0/500080\tno recovery target specified\n";
    let mut fixture = Fixture::new();
    fixture.name = WalName::parse("00000002.history").expect("a name");
    let other = generate(&fixture.temp_dir.path().join("other")).expect("made");
    let both = [fixture.recipient.clone(), other];
    // Each change of the recipients admits a reader that the earlier copies exclude.
    for (epoch, recipients) in [(2, &both[..1]), (4, &both), (6, &[])] {
        for (epoch, expected) in [(epoch, Put::Stored), (epoch + 1, Put::AlreadyExists)] {
            let put = fixture
                .push(&fixture.open(recipients, None), epoch, TEXT)
                .await;
            assert_eq!(put, expected, "epoch {epoch}");
        }
    }
    let plain = fixture.open(&[], None);
    let objects = plain.list(&fixture.name.folder(7)).await.expect("listed");
    assert_eq!(objects.len(), 3);
    let newest = fixture.temp_dir.path().join("repository").join(&objects[2]);
    std::fs::write(newest, "damaged").expect("written");
    assert_eq!(fixture.push(&plain, 8, TEXT).await, Put::Stored);
    assert_eq!(
        fixture.fetch(&plain).await.expect("fetched"),
        Some(TEXT.to_vec())
    );
    assert_eq!(
        fixture.push(&plain, 9, b"1\t0/600000\tno\n").await,
        Put::Stored
    );
}
