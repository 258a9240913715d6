//! Chunked uploads round-trip, and resume after an interruption.

use std::path::PathBuf;

use cluster_core::model::{Epoch, Lsn, TimelineId};

use super::*;
use crate::codec::keys;
use crate::storage::manifest;
use crate::{Extent, Options};

const TEST_CHUNK_BYTES: u64 = 1000;

struct Fixture {
    folder: tempfile::TempDir,
    identity: Option<PathBuf>,
}

fn content_of(file: &str) -> Vec<u8> {
    match file {
        "base.tar" => (0..4500_u32).map(|at| (at * at % 251) as u8).collect(),
        _ => b"{}".to_vec(),
    }
}

impl Fixture {
    fn new() -> Fixture {
        let folder = tempfile::tempdir().expect("a directory");
        for inner in ["repository", "files"] {
            std::fs::create_dir(folder.path().join(inner)).expect("made");
        }
        for name in ["base.tar", "backup_manifest"] {
            let path = folder.path().join("files").join(name);
            std::fs::write(path, content_of(name)).expect("written");
        }
        Fixture {
            folder,
            identity: None,
        }
    }

    fn encrypted() -> Fixture {
        let mut fixture = Fixture::new();
        let identity = fixture.folder.path().join("identity");
        keys::generate(&identity).expect("made");
        fixture.identity = Some(identity);
        fixture
    }

    fn repository(&self) -> Repository {
        let identity = self.identity.clone();
        let known = keys::read_from(identity.as_ref()).expect("read");
        let options = Options {
            recipients: known.public().cloned().collect(),
            identity,
            chunk_bytes: Some(TEST_CHUNK_BYTES),
            ..Options::default()
        };
        let location = self.folder.path().join("repository").display().to_string();
        Repository::open_with(&location, options).expect("opens")
    }

    fn files(&self) -> PathBuf {
        self.folder.path().join("files")
    }

    async fn begin(&self) -> BackupUpload {
        let template = Manifest {
            format: 0,
            id: "one".to_owned(),
            database: 7,
            major: 15,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(1),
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
        let files = ["base.tar", "backup_manifest"].map(str::to_owned);
        let upload = BackupUpload::begin(&self.repository(), template.clone(), 0).await;
        let mut upload = upload.expect("begun");
        upload.describe(template, &files, &self.files());
        upload
    }

    async fn resume(&self, upload: BackupUpload) -> Result<Manifest, Error> {
        upload.store(&self.repository(), &self.files()).await
    }

    async fn assert_round_trip(&self, stored: &Manifest) {
        let back = self.folder.path().join("back");
        for file in &stored.files {
            let fetched = manifest::fetch(&self.repository(), stored, &file.name, &back).await;
            fetched.expect("fetched");
            let expected = content_of(&file.name);
            assert!(
                std::fs::read(&back).expect("read") == expected,
                "{}",
                file.name
            );
            assert_eq!(file.bytes, expected.len() as u64);
        }
    }
}

#[tokio::test]
async fn large_file_is_chunked_and_small_file_is_one_object() {
    for fixture in [Fixture::new(), Fixture::encrypted()] {
        let stored = fixture.resume(fixture.begin().await).await.expect("stored");
        let pieces: Vec<usize> = stored.files.iter().map(|file| file.pieces.len()).collect();
        assert_eq!(pieces, [5, 0]);
        fixture.assert_round_trip(&stored).await;
        let left = std::fs::read(fixture.files().join("base.tar")).expect("read");
        assert_eq!(
            left,
            vec![0; 4500],
            "the stored chunks were not deallocated"
        );
        let listed = fixture.repository().list("7/backup/one").await;
        assert_eq!(listed.expect("listed").len(), 5 + 1 + 1);
        assert!(interrupted_upload(&fixture.repository(), &fixture.files()).is_none());
    }
}

#[tokio::test]
async fn interrupted_upload_resumes_with_missing_chunks() {
    for fixture in [Fixture::new(), Fixture::encrypted()] {
        let upload = fixture.begin().await;
        let object_path = |piece: &str| {
            let object = upload.manifest.object(piece);
            fixture.folder.path().join("repository").join(object)
        };
        let (first, blocked) = (object_path("base.tar.0000"), object_path("base.tar.0003"));
        std::fs::create_dir_all(&blocked).expect("made");
        let failed = fixture
            .resume(upload)
            .await
            .expect_err("a directory blocks the object");
        assert!(failed.to_string().contains("base.tar.0003"), "{failed}");

        let saved = interrupted_upload(&fixture.repository(), &fixture.files()).expect("noted");
        assert!(saved.stored_bytes() >= 3 * TEST_CHUNK_BYTES, "{saved:?}");
        let changed = || {
            let entry = std::fs::metadata(&first).expect("there");
            entry.modified().expect("a time")
        };
        let before = changed();
        std::fs::remove_dir(&blocked).expect("removed");
        let stored = fixture.resume(saved).await.expect("stored");
        fixture.assert_round_trip(&stored).await;
        assert_eq!(changed(), before, "the chunk was uploaded again");
    }
}

#[tokio::test]
async fn upload_is_not_resumed_after_reboot_or_key_change() {
    let fixture = Fixture::encrypted();
    let upload = fixture.begin().await;
    upload.save_progress(&fixture.files()).expect("noted");
    assert!(interrupted_upload(&fixture.repository(), &fixture.files()).is_some());
    let note = fixture.files().join(NOTE);
    let saved = std::fs::read_to_string(&note).expect("read");
    let of_before = saved.replace(boot_id().trim(), "another boot ID");
    std::fs::write(&note, of_before).expect("written");
    assert!(interrupted_upload(&fixture.repository(), &fixture.files()).is_none());
    std::fs::write(&note, saved).expect("written");
    let other = Fixture {
        identity: None,
        ..fixture
    };
    assert!(interrupted_upload(&other.repository(), &other.files()).is_none());
}

/// A chunk may be larger than the backlog limit, and a paused writer could never complete it.
#[tokio::test]
async fn writer_is_not_paused_before_a_chunk_is_complete() {
    let fixture = Fixture::new();
    let (repository, files) = (fixture.repository(), fixture.files());
    let mut upload = fixture.begin().await;
    upload.piece = 2 * MAX_BACKLOG_BYTES;
    let copy = std::fs::File::create(files.join("base.tar")).expect("made");
    // A sparse file.
    copy.set_len(2 * MAX_BACKLOG_BYTES - 1)
        .expect("made longer");
    let (written, is_written) = watch::channel(false);
    let (hold, is_held) = watch::channel(false);
    let indexed = AtomicU64::new(u64::MAX);
    let ahead =
        upload.store_while_writing(&repository, &files, "base.tar", is_written, &hold, &indexed);
    let finish = async {
        tokio::time::sleep(3 * POLL_INTERVAL).await;
        written.send_replace(true);
    };
    let (ahead, ()) = tokio::join!(ahead, finish);
    ahead.expect("nothing to upload");
    assert!(!*is_held.borrow());
}

#[tokio::test]
async fn chunks_are_stored_while_the_file_is_being_written() {
    for fixture in [Fixture::new(), Fixture::encrypted()] {
        let (repository, files) = (fixture.repository(), fixture.files());
        let content = content_of("base.tar");
        let mut upload = fixture.begin().await;
        let template = upload.manifest.clone();
        // Three chunks and a little more, after which the writer stalls.
        std::fs::write(files.join("base.tar"), &content[..3100]).expect("written");
        let (written, is_written) = watch::channel(false);
        let (hold, _) = watch::channel(false);
        let indexed = AtomicU64::new(u64::MAX);
        let ahead = upload.store_while_writing(
            &repository,
            &files,
            "base.tar",
            is_written,
            &hold,
            &indexed,
        );
        let wait_for_chunks = async {
            while repository.list("7/backup/one").await.expect("listed").len() < 3 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            written.send_replace(true);
        };
        let (ahead, ()) = tokio::join!(ahead, wait_for_chunks);
        ahead.expect("stored");
        std::fs::write(files.join("base.tar"), &content).expect("written");
        upload.describe(template, &["base.tar".to_owned()], &files);
        assert_eq!(upload.stored_bytes(), 3 * TEST_CHUNK_BYTES);
        let stored = fixture.resume(upload).await.expect("stored");
        fixture.assert_round_trip(&stored).await;
    }
}
