//! Pieces: what was stored comes back, and what was interrupted goes on.

use cluster_core::model::{Epoch, Lsn, TimelineId};

use super::*;
use crate::{Extent, Options, keys, manifest};

const PIECE_HERE: u64 = 1000;

struct Room {
    folder: tempfile::TempDir,
    identity: Option<PathBuf>,
}

fn content_of(file: &str) -> Vec<u8> {
    match file {
        "base.tar" => (0..4500_u32).map(|at| (at * at % 251) as u8).collect(),
        _ => b"{}".to_vec(),
    }
}

impl Room {
    fn new() -> Room {
        let folder = tempfile::tempdir().expect("a directory");
        for inner in ["repository", "files"] {
            std::fs::create_dir(folder.path().join(inner)).expect("made");
        }
        for name in ["base.tar", "backup_manifest"] {
            let path = folder.path().join("files").join(name);
            std::fs::write(path, content_of(name)).expect("written");
        }
        Room {
            folder,
            identity: None,
        }
    }

    fn sealed() -> Room {
        let mut room = Room::new();
        let identity = room.folder.path().join("identity");
        keys::generate(&identity).expect("made");
        room.identity = Some(identity);
        room
    }

    fn repository(&self) -> Repository {
        let identity = self.identity.clone();
        let known = keys::read_from(identity.as_ref()).expect("read");
        let options = Options {
            recipients: known.public().cloned().collect(),
            identity,
            piece: Some(PIECE_HERE),
            ..Options::default()
        };
        let place = self.folder.path().join("repository").display().to_string();
        Repository::open_with(&place, options).expect("opens")
    }

    fn files(&self) -> PathBuf {
        self.folder.path().join("files")
    }

    async fn begin(&self) -> Unfinished {
        let facts = Manifest {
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
            extent: Extent::Full,
            files: Vec::new(),
        };
        let files = ["base.tar", "backup_manifest"].map(str::to_owned);
        let begun = Unfinished::begin(&self.repository(), facts.clone(), 0).await;
        let mut begun = begun.expect("begun");
        begun.describe(facts, &files, &self.files());
        begun
    }

    async fn go_on(&self, begun: Unfinished) -> Result<Manifest, Error> {
        begun.store(&self.repository(), &self.files()).await
    }

    async fn require_whole(&self, stored: &Manifest) {
        let back = self.folder.path().join("back");
        for file in &stored.files {
            let fetched = manifest::fetch(&self.repository(), stored, &file.name, &back).await;
            fetched.expect("fetched");
            let was = content_of(&file.name);
            assert!(std::fs::read(&back).expect("read") == was, "{}", file.name);
            assert_eq!(file.bytes, was.len() as u64);
        }
    }
}

#[tokio::test]
async fn a_large_file_comes_back_from_its_pieces_and_a_small_one_is_one_object() {
    for room in [Room::new(), Room::sealed()] {
        let stored = room.go_on(room.begin().await).await.expect("stored");
        let pieces: Vec<usize> = stored.files.iter().map(|it| it.pieces.len()).collect();
        assert_eq!(pieces, [5, 0]);
        room.require_whole(&stored).await;
        let left = std::fs::read(room.files().join("base.tar")).expect("read");
        assert_eq!(left, vec![0; 4500], "its room is not free");
        let listed = room.repository().list("7/backup/one").await;
        assert_eq!(listed.expect("listed").len(), 5 + 1 + 1);
        assert!(unfinished(&room.repository(), &room.files()).is_none());
    }
}

#[tokio::test]
async fn what_was_interrupted_goes_on_with_what_is_missing() {
    for room in [Room::new(), Room::sealed()] {
        let begun = room.begin().await;
        let place = |piece: &str| {
            let object = begun.manifest.object(piece);
            room.folder.path().join("repository").join(object)
        };
        let (first, blocked) = (place("base.tar.0000"), place("base.tar.0003"));
        std::fs::create_dir_all(&blocked).expect("made");
        let failed = room.go_on(begun).await.expect_err("it is in the way");
        assert!(failed.to_string().contains("base.tar.0003"), "{failed}");

        let noted = unfinished(&room.repository(), &room.files()).expect("noted");
        assert!(noted.stored_bytes() >= 3 * PIECE_HERE, "{noted:?}");
        let changed = || {
            let entry = std::fs::metadata(&first).expect("there");
            entry.modified().expect("a time")
        };
        let before = changed();
        std::fs::remove_dir(&blocked).expect("removed");
        let stored = room.go_on(noted).await.expect("stored");
        room.require_whole(&stored).await;
        assert_eq!(changed(), before, "it was sent again");
    }
}

#[tokio::test]
async fn an_interrupted_one_is_left_alone_when_others_may_read_now_and_after_a_start_of_the_host() {
    let room = Room::sealed();
    let begun = room.begin().await;
    begun.note(&room.files()).expect("noted");
    assert!(unfinished(&room.repository(), &room.files()).is_some());
    let note = room.files().join(NOTE);
    let noted = std::fs::read_to_string(&note).expect("read");
    let of_before = noted.replace(boot().trim(), "another start of this host");
    std::fs::write(&note, of_before).expect("written");
    assert!(unfinished(&room.repository(), &room.files()).is_none());
    std::fs::write(&note, noted).expect("written");
    let other = Room {
        identity: None,
        ..room
    };
    assert!(unfinished(&other.repository(), &other.files()).is_none());
}

/// A piece may be larger than what may wait, and whoever is held writes nothing that would make it whole.
#[tokio::test]
async fn nobody_is_held_before_there_is_something_to_store() {
    let room = Room::new();
    let (repository, files) = (room.repository(), room.files());
    let mut begun = room.begin().await;
    begun.piece = 2 * MOST_WAITING;
    let copy = std::fs::File::create(files.join("base.tar")).expect("made");
    // Without a byte on the disk.
    copy.set_len(2 * MOST_WAITING - 1).expect("made longer");
    let (written, is_written) = watch::channel(false);
    let (hold, is_held) = watch::channel(false);
    let indexed = AtomicU64::new(u64::MAX);
    let ahead = begun.store_ahead(&repository, &files, "base.tar", is_written, &hold, &indexed);
    let looked = async {
        tokio::time::sleep(3 * LOOK).await;
        written.send_replace(true);
    };
    let (ahead, ()) = tokio::join!(ahead, looked);
    ahead.expect("nothing was to do");
    assert!(!*is_held.borrow());
}

#[tokio::test]
async fn pieces_are_stored_while_the_file_is_still_written() {
    for room in [Room::new(), Room::sealed()] {
        let (repository, files) = (room.repository(), room.files());
        let whole = content_of("base.tar");
        let mut begun = room.begin().await;
        let facts = begun.manifest.clone();
        // Three pieces and a little, and then nothing more for a while.
        std::fs::write(files.join("base.tar"), &whole[..3100]).expect("written");
        let (written, is_written) = watch::channel(false);
        let (hold, _) = watch::channel(false);
        let indexed = AtomicU64::new(u64::MAX);
        let ahead = begun.store_ahead(&repository, &files, "base.tar", is_written, &hold, &indexed);
        let there = async {
            while repository.list("7/backup/one").await.expect("listed").len() < 3 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            written.send_replace(true);
        };
        let (ahead, ()) = tokio::join!(ahead, there);
        ahead.expect("stored");
        std::fs::write(files.join("base.tar"), &whole).expect("written");
        begun.describe(facts, &["base.tar".to_owned()], &files);
        assert_eq!(begun.stored_bytes(), 3 * PIECE_HERE);
        let stored = room.go_on(begun).await.expect("stored");
        room.require_whole(&stored).await;
    }
}
