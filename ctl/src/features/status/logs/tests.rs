//! Tests finding, tailing and following the log.

use std::fs;
use std::io::Write as _;

use super::*;

/// A host whose directories are set by a drop-in.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        for directory in ["state/postgres", "data/log", "clusterd.toml.d"] {
            fs::create_dir_all(host.path(directory)).unwrap();
        }
        host.append("clusterd.toml", "state_dir = \"/nonexistent\"\n");
        host.append("clusterd.toml.d/.#paths.toml", "no TOML at all");
        let paths = format!(
            "state_dir = '{0}/state'\n[postgres]\ndata_dir = '{0}/data'\n",
            host.0.path().display()
        );
        host.append("clusterd.toml.d/paths.toml", paths);
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn append(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let mut options = fs::File::options();
        let file = options.create(true).append(true).open(self.path(name));
        file.unwrap().write_all(bytes.as_ref()).unwrap();
    }

    fn open(&self, count: usize) -> Result<Log, CliError> {
        Log::open(Location::find(&self.path("clusterd.toml"))?, count)
    }
}

const STDERR: &str = "state/postgres/postgresql.log";
const ARCHIVE: &str = "state/postgres/postgresql.log.1";

fn new_lines(log: &mut Log) -> Vec<String> {
    while log.read_more().unwrap() {}
    log.take_lines(false)
}

#[test]
fn last_lines_continue_into_the_archives() {
    let host = Host::new();
    host.append("state/postgres/postgresql.log.2", "one\n");
    host.append(ARCHIVE, "two\nthr");
    host.append(STDERR, b"ee\ncaf\xe9");
    let all = ["one", "two", "three", "caf\u{fffd}"];
    for count in [0, 1, 2, 4, usize::MAX] {
        let lines = host.open(count).unwrap().take_lines(true);
        assert_eq!(lines, all[all.len().saturating_sub(count)..], "{count}");
    }
}

#[test]
fn following_loses_and_repeats_nothing_in_a_rotation() {
    let lines: Vec<String> = (0..2000).map(|number| format!("line {number}")).collect();
    let text = lines.join("\n") + "\n";
    let read = 5003;
    // The file is cut before, just before and after the position, and truncated.
    for cut in [1000, read - 10, 9000, text.len()] {
        let host = Host::new();
        host.append(STDERR, &text[..read]);
        let mut log = host.open(usize::MAX).unwrap();
        let mut seen = new_lines(&mut log);
        host.append(ARCHIVE, &text[..cut]);
        fs::write(host.path(STDERR), &text[cut..]).unwrap();
        seen.extend(new_lines(&mut log));
        assert_eq!(seen, lines, "cut at {cut}");
    }
}

#[test]
fn following_tracks_the_collector_across_rotations_and_restarts() {
    let host = Host::new();
    let current = host.path("data/current_logfiles");
    host.append(STDERR, "redirecting\n");
    host.append("data/log/a.log", "a1\na2\n");
    fs::write(&current, "stderr log/a.log\ncsvlog log/a.csv\n").unwrap();
    let mut log = host.open(1).unwrap();
    assert_eq!(new_lines(&mut log), ["a2"]);

    host.append("data/log/a.log", "a3\n");
    host.append("data/log/b b.log", "b1\n");
    fs::write(&current, "stderr log/b b.log\n").unwrap();
    assert_eq!(new_lines(&mut log), ["a3", "b1"]);

    fs::remove_file(&current).unwrap();
    host.append(STDERR, "starting\n");
    assert_eq!(new_lines(&mut log), ["starting"]);
    host.append("data/log/b b.log", "b2\n");
    fs::write(&current, "stderr log/b b.log\n").unwrap();
    assert_eq!(new_lines(&mut log), ["b2"]);
}

#[test]
fn a_host_without_a_log_gets_the_reason() {
    let host = Host::new();
    let error = |host: &Host| host.open(1).err().unwrap().to_string();
    assert!(error(&host).contains("has clusterd started PostgreSQL"));
    fs::create_dir(host.path(STDERR)).unwrap();
    assert!(error(&host).contains("not a regular file"));
    host.append("clusterd.toml", "kind = \"witness\"\n");
    assert!(error(&host).starts_with("refused: this member is a witness"));
    host.append("clusterd.toml.d/wrong.toml", "token = secret\n");
    assert!(error(&host).contains("wrong.toml") && !error(&host).contains("secret"));
}
