//! Any modification of a snapshot is detected before a restore changes anything.

use std::path::{Path, PathBuf};

use cluster_core::cluster::state::Identity;
use cluster_core::{ClusterId, ClusterState, Generation, Lsn, SnapshotId, TimelineId};

use super::{Restore, SnapshotMetadata, check, pack, restore};
use crate::Recipient;
use crate::codec::keys;

struct Fixture {
    temp_dir: tempfile::TempDir,
    file: PathBuf,
    map: Vec<(PathBuf, PathBuf)>,
}

fn metadata(recipients: Vec<Recipient>) -> SnapshotMetadata {
    let identity = Identity {
        id: ClusterId("old".to_owned()),
        name: "main".parse().expect("a name"),
        generation: Generation(1),
    };
    SnapshotMetadata {
        id: SnapshotId::from_random(1),
        state: ClusterState {
            identity: Some(identity),
            system_identifier: Some(7),
            ..ClusterState::default()
        },
        findings: Vec::new(),
        backup_member: "b".parse().expect("a name"),
        major: 15,
        timeline: TimelineId(1),
        end: Lsn(200),
        began_unix_ms: 1,
        ended_unix_ms: 2,
        recipients,
    }
}

fn tar_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let header = super::framing::header(name, content.len() as u64);
        builder
            .append(&header.expect("a header"), *content)
            .expect("appended");
    }
    builder.into_inner().expect("finished")
}

impl Fixture {
    fn new(recipients: Vec<Recipient>) -> Fixture {
        Fixture::with(recipients, &[], &[])
    }

    /// Adds files at the start of `base.tar`, and further archives.
    fn with(
        recipients: Vec<Recipient>,
        first: &[(&str, &[u8])],
        more: &[(&str, Vec<u8>)],
    ) -> Fixture {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let spool = temp_dir.path().join("spool");
        std::fs::create_dir(&spool).expect("made");
        let own: [(&str, &[u8]); 2] = [("PG_VERSION", b"15\n"), ("big", &[b'x'; 100_000])];
        let base = tar_of(&[first, &own].concat());
        std::fs::write(spool.join("base.tar"), base).expect("written");
        let wal = tar_of(&[("000000010000000000000001", &[b'w'; 5000])]);
        std::fs::write(spool.join("pg_wal.tar"), wal).expect("written");
        std::fs::write(spool.join("backup_manifest"), "{}").expect("written");
        let file = temp_dir.path().join("it.tar");
        let mut files = ["base.tar", "pg_wal.tar", "backup_manifest"]
            .map(str::to_owned)
            .to_vec();
        for (name, content) in more {
            std::fs::write(spool.join(name), content).expect("written");
            files.push((*name).to_owned());
        }
        let packed = pack(&metadata(recipients), &spool, &files, &file).expect("packed");
        assert_eq!(std::fs::read_dir(&spool).expect("listed").count(), 0);
        let bytes = std::fs::read(&file).expect("read");
        assert_eq!(packed.bytes, bytes.len() as u64);
        assert_eq!(packed.sha256, crate::format::digest::hash(&bytes));
        Fixture {
            temp_dir,
            file,
            map: Vec::new(),
        }
    }

    /// Creates stub binaries that only print their version.
    fn programs(&self, major: u32) -> PathBuf {
        use std::os::unix::fs::PermissionsExt;
        let bin_dir = self.temp_dir.path().join(format!("bin{major}"));
        std::fs::create_dir_all(&bin_dir).expect("made");
        let path = bin_dir.join("postgres");
        let text = format!("#!/bin/sh\necho 'postgres (PostgreSQL) {major}.4'\n");
        std::fs::write(&path, text).expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("set");
        bin_dir
    }

    fn restore(&self, major: u32, identity: Option<&PathBuf>) -> Result<PathBuf, String> {
        let (into, bin_dir) = (self.temp_dir.path().join("data"), self.programs(major));
        let wanted = Restore {
            file: &self.file,
            into: &into,
            bin_dir: &bin_dir,
            identity,
            tablespace_map: &self.map,
        };
        let done = restore(&wanted, |_| ());
        done.map(|_| into).map_err(|error| error.to_string())
    }
}

fn content(path: &Path, name: &str) -> Vec<u8> {
    std::fs::read(path.join(name)).unwrap_or_default()
}

#[test]
fn snapshot_round_trips_and_records_its_origin() {
    let fixture = Fixture::new(Vec::new());
    let found = check(&fixture.file).expect("the snapshot is intact");
    assert_eq!(found.origin.cluster, ClusterId("old".to_owned()));
    let names: Vec<&str> = found
        .pieces
        .iter()
        .map(|piece| piece.name.as_str())
        .collect();
    let wanted = [
        "cluster-state.json",
        "settings.json",
        "base.tar",
        "pg_wal.tar",
        "backup_manifest",
    ];
    assert_eq!(names, wanted);
    let into = fixture.restore(15, None).expect("restored");
    assert_eq!(content(&into, "big"), vec![b'x'; 100_000]);
    assert_eq!(
        content(&into, "pg_wal/000000010000000000000001"),
        vec![b'w'; 5000]
    );
    assert!(into.join("standby.signal").exists());
    let note = String::from_utf8(content(&into, "clusterd-restored.json")).expect("text");
    assert!(note.contains("\"cluster\": \"old\""), "{note}");
    let again = fixture.restore(15, None).expect_err("not empty any more");
    assert!(again.contains("not empty"), "{again}");
    assert_eq!(
        content(&into, "big").len(),
        100_000,
        "the directory was modified"
    );
}

/// The `tar` tool can read a snapshot.
#[test]
fn unencrypted_snapshot_is_readable_by_tar() {
    let fixture = Fixture::new(Vec::new());
    let listed = std::process::Command::new("tar")
        .arg("-tf")
        .arg(&fixture.file)
        .output();
    let listed = listed.expect("tar runs");
    assert!(listed.status.success(), "{listed:?}");
    let names = String::from_utf8(listed.stdout).expect("text");
    assert_eq!(
        names,
        "snapshot.json\ncluster-state.json.zst\nsettings.json.zst\nbase.tar.zst\npg_wal.tar.zst\n\
         backup_manifest.zst\nSHA256SUM\n"
    );
}

#[test]
fn detects_any_flipped_byte_or_truncation_before_restore() {
    let fixture = Fixture::new(Vec::new());
    let bytes = std::fs::read(&fixture.file).expect("read");
    let size = bytes.len();
    // Every byte of the headers and the footer, and a sample of the rest.
    let offsets =
        (0..size).filter(|offset| *offset < 600 || *offset > size - 2100 || offset % 97 == 0);
    for offset in offsets {
        let mut other = bytes.clone();
        other[offset] ^= 0x20;
        std::fs::write(&fixture.file, &other).expect("written");
        let reason = fixture.restore(15, None).expect_err("one byte is wrong");
        assert!(reason.contains("it.tar is damaged"), "{offset}: {reason}");
    }
    for length in [0, 1, 511, 2047, 2048, size / 2, size - 512, size - 1] {
        std::fs::write(&fixture.file, &bytes[..length]).expect("written");
        let reason = fixture.restore(15, None).expect_err("cut short");
        assert!(reason.contains("it.tar is damaged"), "{length}: {reason}");
    }
    assert!(!fixture.temp_dir.path().join("data").exists());
    std::fs::write(&fixture.file, &bytes).expect("written");
    fixture
        .restore(15, None)
        .expect("the same file, whole again");
}

#[test]
fn error_names_the_modified_entry() {
    let fixture = Fixture::new(Vec::new());
    let mut bytes = std::fs::read(&fixture.file).expect("read");
    let name = b"pg_wal.tar.zst\0";
    // The name first appears in `snapshot.json`, followed by a quote instead of a NUL.
    let header = bytes
        .windows(name.len())
        .position(|window| window == name)
        .expect("a header");
    bytes[header + 512 + 20] ^= 1;
    std::fs::write(&fixture.file, &bytes).expect("written");
    let reason = check(&fixture.file).expect_err("changed").to_string();
    assert!(
        reason.ends_with("modified or truncated: pg_wal.tar.zst"),
        "{reason}"
    );
}

#[test]
fn major_version_mismatch_is_reported_with_other_problems() {
    let fixture = Fixture::new(Vec::new());
    std::fs::create_dir(fixture.temp_dir.path().join("data")).expect("made");
    std::fs::write(fixture.temp_dir.path().join("data/mine"), "mine").expect("written");
    let reason = fixture.restore(16, None).expect_err("refused");
    assert!(
        reason.contains("PostgreSQL 15") && reason.contains("not empty"),
        "{reason}"
    );
    assert_eq!(
        content(&fixture.temp_dir.path().join("data"), "mine"),
        b"mine"
    );
}

#[test]
fn encrypted_snapshot_opens_only_with_recipient_key() {
    let temp_dir = tempfile::tempdir().expect("a directory");
    let (own, other) = (temp_dir.path().join("own"), temp_dir.path().join("other"));
    let reader = keys::generate(&own).expect("made");
    keys::generate(&other).expect("made");
    let second = keys::generate(&temp_dir.path().join("second")).expect("made");
    let fixture = Fixture::new(vec![second, reader.clone()]);
    let bytes = std::fs::read(&fixture.file).expect("read");
    assert!(
        !bytes.windows(16).any(|window| window == [b'x'; 16]),
        "the plaintext is visible"
    );
    for identity in [None, Some(&other)] {
        let reason = fixture.restore(15, identity).expect_err("refused");
        assert!(
            reason.contains("encrypted") && reason.contains(reader.as_str()),
            "{reason}"
        );
    }
    assert!(!fixture.temp_dir.path().join("data").exists());
    let into = fixture.restore(15, Some(&own)).expect("restored");
    assert_eq!(content(&into, "big"), vec![b'x'; 100_000]);
}

/// A `pg_verifybackup` failure fails the restore, and the written files are removed.
#[test]
fn pg_verifybackup_failure_removes_restored_files() {
    use std::os::unix::fs::PermissionsExt;
    let fixture = Fixture::new(Vec::new());
    let path = fixture.programs(15).join("pg_verifybackup");
    std::fs::write(&path, "#!/bin/sh\necho 'no good' >&2\nexit 1\n").expect("written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("set");
    let reason = fixture.restore(15, None).expect_err("refused");
    assert!(reason.contains("no good"), "{reason}");
    assert!(!fixture.temp_dir.path().join("data").exists());
}

/// Each tablespace goes to its own volume, and never over another server's data.
#[test]
fn tablespaces_restore_to_original_or_mapped_paths() {
    let volumes = tempfile::tempdir().expect("a directory");
    let (original, mapped) = (volumes.path().join("lay"), volumes.path().join("ours"));
    let map = format!("16384 {}\n", original.display());
    let first: [(&str, &[u8]); 3] = [
        ("backup_label", b"START"),
        ("tablespace_map", map.as_bytes()),
        ("pg_tblspc/none", b""),
    ];
    let content = tar_of(&[("PG_15_202209061/5/1259", b"rows")]);
    let mut fixture = Fixture::with(Vec::new(), &first, &[("16384.tar", content)]);
    assert_eq!(
        check(&fixture.file).expect("whole").tablespaces["16384"],
        original,
        "the tablespace location is not recorded"
    );

    std::fs::create_dir(&original).expect("made");
    std::fs::write(original.join("PG_15_202209061"), "of another server").expect("written");
    let reason = fixture.restore(15, None).expect_err("refused");
    assert!(reason.contains("contains PG_15_202209061"), "{reason}");
    assert!(!fixture.temp_dir.path().join("data").exists());

    fixture.map = vec![(original.clone(), mapped.clone())];
    let into = fixture.restore(15, None).expect("restored");
    let linked = into.join("pg_tblspc/16384");
    assert_eq!(std::fs::read_link(&linked).expect("a link"), mapped);
    let row = linked.join("PG_15_202209061/5/1259");
    assert_eq!(std::fs::read(row).expect("there"), b"rows");
    assert!(!into.join("tablespace_map").exists());
}

#[test]
fn rejects_file_that_does_not_belong_in_a_base_backup() {
    let temp_dir = tempfile::tempdir().expect("a directory");
    let files = ["base.tar", "notes.tar"].map(str::to_owned);
    let into = temp_dir.path().join("it.tar");
    let refused = pack(&metadata(Vec::new()), temp_dir.path(), &files, &into);
    let reason = refused.expect_err("refused").to_string();
    assert!(reason.contains("notes.tar") && !into.exists(), "{reason}");
}

mod fuzz {
    use super::Fixture;
    use crate::mutation;
    use crate::snapshot::check;

    #[test]
    fn every_change_to_a_snapshot_file_is_detected() {
        let fixture = Fixture::new(Vec::new());
        let sample = std::fs::read(&fixture.file).expect("read");
        mutation::check(300, mutation::bytes(vec![sample.clone()]), |bytes| {
            std::fs::write(&fixture.file, &bytes).expect("written");
            assert_eq!(check(&fixture.file).is_ok(), bytes == sample);
        });
    }
}
