//! Verifies an intact repository, and every kind of damage to it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::{Epoch, Lsn, TimelineId};

use super::*;
use crate::format::digest;
use crate::format::names::WalName;
use crate::storage::{chunks, pipeline};
use crate::{Extent, wal};

const DATABASE: u64 = 7;
const MIB: u64 = 1 << 20;

/// A repository with a backup on timeline 1 and WAL along timeline 3, in segments of 1 MiB.
struct Fixture {
    temp_dir: tempfile::TempDir,
    repository: Repository,
    backup: Manifest,
}

fn segment(number: u64) -> Vec<u8> {
    let mut content = vec![0; 1 << 20];
    content[2..4].copy_from_slice(&2_u16.to_le_bytes());
    content[8..16].copy_from_slice(&(number * MIB).to_le_bytes());
    content[24..32].copy_from_slice(&DATABASE.to_le_bytes());
    content[32..36].copy_from_slice(&(1_u32 << 20).to_le_bytes());
    content
}

fn tar_of(path: &Path, files: &[(&str, &[u8])]) {
    let mut builder = tar::Builder::new(std::fs::File::create(path).expect("made"));
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_cksum();
        builder
            .append_data(&mut header, name, *content)
            .expect("added");
    }
    builder.finish().expect("finished");
}

fn postgres_manifest() -> String {
    let body = "{ \"PostgreSQL-Backup-Manifest-Version\": 1,\n\"Files\": [\n\
        { \"Path\": \"PG_VERSION\", \"Size\": 3, \"Last-Modified\": \"x\" },\n\
        { \"Path\": \"base/1/1\", \"Size\": 4, \"Last-Modified\": \"x\" }\n],\n\
        \"WAL-Ranges\": [\n\
        { \"Timeline\": 1, \"Start-LSN\": \"0/300028\", \"End-LSN\": \"0/300100\" }\n],\n";
    let hash = digest::hash(body.as_bytes());
    format!("{body}\"Manifest-Checksum\": \"{hash}\"}}\n")
}

impl Fixture {
    async fn new() -> Fixture {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let at = temp_dir.path().join("repository");
        let repository = Repository::open(&at.display().to_string()).expect("opens");
        let folder = temp_dir.path().join("copied");
        std::fs::create_dir(&folder).expect("made");
        let base: &[(&str, &[u8])] = &[("PG_VERSION", b"15\n"), ("base/1/1", b"data")];
        tar_of(&folder.join("base.tar"), base);
        std::fs::write(folder.join("backup_manifest"), postgres_manifest()).expect("written");
        let template = Manifest {
            format: 0,
            id: "20261121T100000Z-m1-0000".to_owned(),
            database: DATABASE,
            major: 15,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(1),
            start: Lsn(3 * MIB + 0x28),
            end: Lsn(3 * MIB + 0x100),
            began_unix_ms: 1000,
            ended_unix_ms: 2000,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: Extent::Full,
            files: Vec::new(),
        };
        let files = ["base.tar".to_owned(), "backup_manifest".to_owned()];
        let backup = chunks::store(&repository, template, &folder, &files).await;
        let fixture = Fixture {
            backup: backup.expect("stored"),
            repository,
            temp_dir,
        };
        for (timeline, number) in [(1, 3), (1, 4), (3, 5), (3, 6)] {
            let name = format!("{timeline:08X}00000000{number:08X}");
            fixture.push(1, &name, &segment(number)).await;
        }
        fixture
            .push(1, "00000003.history", b"1\t0/500080\tno\n")
            .await;
        fixture
    }

    async fn push(&self, epoch: u64, name: &str, content: &[u8]) {
        let path = self.temp_dir.path().join("pushed");
        std::fs::write(&path, content).expect("written");
        let name = WalName::parse(name).expect("a name");
        let put = wal::push(&self.repository, DATABASE, Epoch(epoch), &name, &path).await;
        put.expect("pushed");
    }

    /// The problems from all levels, joined into one string.
    async fn problems(&self) -> String {
        let target = Target::Latest;
        let (chosen, mut problems) = choose(&self.repository, None, None, &target)
            .await
            .expect("listed");
        if let Some(backup) = chosen {
            let files_result = super::files::verify_files(&self.repository, &backup).await;
            let mut measured = Measurements::default();
            let found =
                super::archive::verify_archive(&self.repository, &backup, None, &mut measured)
                    .await;
            problems.extend(files_result.findings.problems);
            problems.extend(found.problems);
        }
        problems.join("\n")
    }

    /// The only file in the repository whose path contains `part`.
    fn file(&self, part: &str) -> PathBuf {
        let mut folders = vec![self.temp_dir.path().join("repository")];
        let mut found = Vec::new();
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
                if entry.path().is_dir() {
                    folders.push(entry.path())
                } else {
                    found.push(entry.path())
                }
            }
        }
        found.retain(|path| path.display().to_string().contains(part));
        assert_eq!(found.len(), 1, "{part}: {found:?}");
        found.remove(0)
    }

    fn overwrite(&self, part: &str, content: &[u8]) {
        let path = self.file(part);
        std::fs::write(path, content).expect("written");
    }
}

#[tokio::test]
async fn intact_repository_has_no_problems() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.problems().await, "");
    let mut measured = Measurements::default();
    let found =
        super::archive::verify_archive(&fixture.repository, &fixture.backup, None, &mut measured)
            .await;
    println!("{found:?}");
    assert_eq!(measured.first, Some(fixture.backup.end));
    assert_eq!(measured.last, Some(Lsn(7 * MIB)));
    assert_eq!(measured.segment_bytes, Some(MIB));
    assert_eq!(measured.bytes, 4 * MIB);
    // The next primary archives an existing segment again.
    fixture
        .push(2, "000000030000000000000006", &segment(6))
        .await;
    assert_eq!(fixture.problems().await, "");
}

fn pack(content: &[u8]) -> Vec<u8> {
    pipeline::pack(content, None).expect("compresses")
}

fn other_tar(fixture: &Fixture) -> Vec<u8> {
    let path = fixture.temp_dir.path().join("other.tar");
    tar_of(&path, &[("PG_VERSION", b"15\n"), ("base/1/1", b"dat!")]);
    pack(&std::fs::read(path).expect("read"))
}

/// Damages each kind of object in each way, and checks the text of the report.
#[tokio::test]
async fn reports_every_kind_of_corruption() {
    type Damage<'a> = (&'a str, Box<dyn Fn(&Fixture)>, &'a [&'a str]);
    let damages: Vec<Damage> = vec![
        (
            "a manifest that is cut off",
            Box::new(|fixture| fixture.overwrite("manifest.json", b"{ \"format\": 1")),
            &["manifest.json", "could not parse"],
        ),
        (
            "a manifest with another start",
            Box::new(|fixture| {
                let path = fixture.file("manifest.json");
                let text = std::fs::read_to_string(&path).expect("read");
                let start = format!("\"start\": {}", 3 * MIB + 0x28);
                assert!(text.contains(&start));
                std::fs::write(path, text.replace(&start, "\"start\": 4194304")).expect("written");
            }),
            &["the manifest has", "backup_manifest"],
        ),
        (
            "no base.tar",
            Box::new(|fixture| std::fs::remove_file(fixture.file("base.tar")).expect("removed")),
            &["base.tar"],
        ),
        (
            "half a base.tar",
            Box::new(|fixture| {
                let whole = std::fs::read(fixture.file("base.tar")).expect("read");
                fixture.overwrite("base.tar", &whole[..whole.len() / 2]);
            }),
            &["base.tar"],
        ),
        (
            "another base.tar",
            Box::new(|fixture| fixture.overwrite("base.tar", &other_tar(fixture))),
            &["base.tar", "is damaged"],
        ),
        (
            "another backup_manifest",
            Box::new(|fixture| {
                let text = postgres_manifest().replace("\"Size\": 4", "\"Size\": 5");
                fixture.overwrite("backup_manifest", &pack(text.as_bytes()));
            }),
            &["backup_manifest", "is damaged"],
        ),
        (
            "a segment in the middle is gone",
            Box::new(|fixture| {
                let file = fixture.file("000000030000000000000005/");
                std::fs::remove_dir_all(file.parent().expect("a folder")).expect("removed");
            }),
            &["gap in the WAL archive", "000000030000000000000005"],
        ),
        (
            "an altered segment",
            Box::new(|fixture| {
                let mut content = segment(4);
                content[5000] = 1;
                fixture.overwrite("000000010000000000000004/", &pack(&content));
            }),
            &["000000010000000000000004", "is damaged"],
        ),
        (
            "a segment that is no zstd file",
            Box::new(|fixture| fixture.overwrite("000000010000000000000004/", b"x")),
            &["000000010000000000000004", "is damaged"],
        ),
        (
            "the history is gone",
            Box::new(|fixture| std::fs::remove_file(fixture.file("3.history/")).expect("removed")),
            &["timeline 3", "00000003.history"],
        ),
        (
            "an altered history",
            Box::new(|fixture| fixture.overwrite("3.history/", &pack(b"1\t0/5000\tno\n"))),
            &["00000003.history", "is damaged"],
        ),
    ];
    for (case, damage, fragments) in damages {
        let fixture = Fixture::new().await;
        damage(&fixture);
        let found = fixture.problems().await;
        println!("{case}:\n{found}\n");
        for fragment in fragments {
            assert!(
                found.contains(fragment),
                "{case}: no `{fragment}` in `{found}`"
            );
        }
    }
}

#[tokio::test]
async fn reports_conflicting_misplaced_and_foreign_wal() {
    let fixture = Fixture::new().await;
    let mut other = segment(6);
    other[9999] = 1;
    fixture.push(2, "000000030000000000000006", &other).await;
    // These objects match their hashes, but are not the expected segments.
    fixture
        .push(1, "000000030000000000000007", &segment(8))
        .await;
    let mut foreign = segment(8);
    foreign[24] = 9;
    fixture.push(1, "000000030000000000000008", &foreign).await;
    let found = fixture.problems().await;
    println!("{found}");
    for fragment in [
        "000000030000000000000006 has 2 different contents",
        "contains WAL of another position",
        "WAL of another database",
    ] {
        assert!(found.contains(fragment), "no `{fragment}` in `{found}`");
    }
}

#[test]
fn detects_backup_manifest_modified_before_upload() {
    let backup = Manifest {
        format: 1,
        id: String::new(),
        database: 7,
        major: 15,
        member: "m1".parse().expect("a name"),
        epoch: Epoch(1),
        timeline: TimelineId(1),
        start: Lsn(0x30_0028),
        end: Lsn(0x30_0100),
        began_unix_ms: 0,
        ended_unix_ms: 0,
        key: None,
        packed: None,
        findings: Vec::new(),
        extent: Extent::Full,
        files: Vec::new(),
    };
    let good = postgres_manifest();
    let read = |text: &str| super::postgres_manifest::read(text.as_bytes(), &backup).problems;
    assert!(read(&good).is_empty());
    assert!(read(&good.replace("\"Size\": 4", "\"Size\": 5"))[0].contains("own checksum"));
    assert!(read("{}")[0].contains("could not parse"));
}

#[tokio::test]
async fn report_is_stored_once_and_listed() {
    let fixture = Fixture::new().await;
    let mut report = Report {
        format: super::report::FORMAT,
        id: "x".to_owned(),
        database: DATABASE,
        backup: Some(fixture.backup.id.clone()),
        level: Level::Files,
        target: "latest".to_owned(),
        verdict: Verdict::Successful,
        by: "me".to_owned(),
        host: "here".to_owned(),
        version: "0".to_owned(),
        postgres: None,
        began_unix_ms: 5000,
        ended_unix_ms: 6000,
        measured: Measurements::default(),
        problems: Vec::new(),
        levels: Vec::new(),
    };
    let name = super::stored_reports::store(&fixture.repository, &report)
        .await
        .expect("kept");
    assert_eq!(name, "7/verification/19700101T000005Z-x.json");
    assert!(
        super::stored_reports::store(&fixture.repository, &report)
            .await
            .is_err()
    );
    report.began_unix_ms = 4000;
    super::stored_reports::store(&fixture.repository, &report)
        .await
        .expect("kept");
    let listed = super::stored_reports::list(&fixture.repository)
        .await
        .expect("listed");
    assert_eq!(listed.len(), 2);
    assert_eq!(listed[0].began_unix_ms, 4000);
}

#[tokio::test]
async fn polling_for_a_segment_does_not_download_the_archive() {
    let fixture = Fixture::new().await;
    // Reading this segment would fail.
    fixture.overwrite("000000010000000000000004", b"damaged");
    let is_archived = |at| super::archive::is_archived(&fixture.repository, &fixture.backup, at);
    assert!(is_archived(Lsn(6 * MIB + 8)).await.expect("listed"));
    assert!(!is_archived(Lsn(7 * MIB + 8)).await.expect("listed"));
    fixture
        .push(1, "000000030000000000000007", &segment(7))
        .await;
    assert!(is_archived(Lsn(7 * MIB + 8)).await.expect("listed"));
}

#[tokio::test]
async fn undecodable_objects_are_blamed_on_their_backup_or_segment() {
    let fixture = Fixture::new().await;
    let (repository, backup) = (&fixture.repository, &fixture.backup);
    let segment = "000000010000000000000004";
    fixture.overwrite(segment, b"not compressed");
    fixture.overwrite("base.tar", b"not compressed");
    let files = files::verify_files(repository, backup).await.findings;
    let archive =
        archive::verify_archive(repository, backup, None, &mut Measurements::default()).await;
    let blamed = files.blamed.keys().chain(archive.blamed.keys());
    let blamed: Vec<&str> = blamed.map(|(name, _)| name.as_str()).collect();
    assert_eq!(blamed, [backup.id.as_str(), segment]);

    let log = crate::storage::damage::DamageLog::of(repository, DATABASE);
    for ((name, kind), reason) in &archive.blamed {
        log.add(name, archive.level, *kind, reason)
            .await
            .expect("recorded");
    }
    let audit = wal::gaps::audit_archive(repository, DATABASE, None).await;
    assert_eq!(audit.expect("audited").names, [segment]);
}

#[tokio::test]
async fn a_failed_fetch_counts_until_the_segment_is_put_back() {
    let fixture = Fixture::new().await;
    let (repository, segment) = (&fixture.repository, "000000010000000000000004");
    let (path, name) = (fixture.file(segment), WalName::parse(segment).unwrap());
    let intact = std::fs::read(&path).unwrap();
    fixture.overwrite(segment, b"not compressed");
    let to = fixture.temp_dir.path().join("fetched");
    wal::fetch(repository, DATABASE, &name, &to)
        .await
        .unwrap_err();
    let audit = || Box::pin(wal::gaps::audit_archive(repository, DATABASE, None));
    assert_eq!(audit().await.unwrap().names, [segment]);
    let mut measured = Measurements::default();
    archive::verify_archive(repository, &fixture.backup, None, &mut measured).await;
    assert_eq!(measured.last, Some(Lsn(4 * MIB)));
    assert_eq!(repository.list("7/damage").await.unwrap().len(), 1);
    std::fs::write(path, intact).unwrap();
    assert!(audit().await.unwrap().is_good());
}

#[tokio::test]
async fn a_released_versions_failure_marks_the_backup_until_that_level_passes() {
    let fixture = Fixture::new().await;
    let (repository, id) = (&fixture.repository, &fixture.backup.id);
    for (day, version, level, outcome, expected) in [
        (1, "0.3.0", Level::Start, Outcome::Failed, "clean"),
        (2, "0.2.0", Level::Start, Outcome::Failed, "marked"),
        (3, "0.3.0", Level::Files, Outcome::Passed, "marked"),
        (4, "0.3.0", Level::Start, Outcome::Passed, "clean"),
    ] {
        let levels = [Findings {
            outcome,
            ..Findings::new(level)
        }];
        let report = serde_json::json!({"backup": id, "version": version, "levels": levels});
        let name = format!("7/verification/2026120{day}.json");
        repository.put_json(&name, &report).await.unwrap();
        let found = survey(repository, None).await.unwrap();
        assert_eq!(found.condition(id).as_str(), expected);
    }
}

#[tokio::test]
async fn an_unmounted_repository_is_not_damage() {
    let fixture = Fixture::new().await;
    let (repository, backup) = (&fixture.repository, &fixture.backup);
    std::fs::remove_dir_all(repository.location()).unwrap();
    let found = files::verify_files(repository, backup).await.findings;
    assert!(found.blamed.is_empty() && found.problems[0].contains("unmounted"));
    let read = repository.get_range(&backup.object("base.tar"), 0..1).await;
    assert_eq!(read.unwrap_err().damaged_object(), None);
}

#[tokio::test]
async fn a_read_waits_for_an_unmounted_repository() {
    let fixture = Fixture::new().await;
    let (location, away) = (
        fixture.repository.location(),
        fixture.temp_dir.path().join("away"),
    );
    let options = crate::Options {
        retry_for: Duration::from_secs(60),
        ..Default::default()
    };
    let repository = Repository::open_with(location, options).unwrap();
    let name = fixture.backup.object("base.tar");
    std::fs::rename(location, &away).unwrap();
    let mut read = Box::pin(repository.get_range(&name, 0..1));
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut read)
            .await
            .is_err()
    );
    std::fs::rename(&away, location).unwrap();
    assert_eq!(read.await.unwrap().len(), 1);
    assert!(
        repository
            .get_range("absent", 0..1)
            .await
            .unwrap_err()
            .is_missing()
    );
}
