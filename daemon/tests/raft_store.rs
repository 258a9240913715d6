//! Tests the Raft store with openraft's storage suite, SIGKILL, power cuts, corruption, rollback
//! and a full disk.
//!
//! The power-cut and full-disk tests need root for a loop device, and fail without it. The child
//! processes are this test binary, running `torture_worker`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::{Command as Change, NodeId, StampedCommand};
use clusterd::raft::failure::Failure;
use clusterd::raft::start::{KEEP_ENTRIES, SNAPSHOT_EVERY};
use clusterd::raft::storage::log_store::LogStore;
use clusterd::raft::storage::open::StoreError;
use clusterd::raft::storage::state_machine::StateMachine;
use clusterd::raft::types::{Entry, LogId, StorageError, TypeConfig, Vote};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{CommittedLeaderId, EntryPayload, RaftLogReader};
use tempfile::TempDir;

use crate::images::{Mounted, cut_power, make_image, need_root};

const SIGKILL_ROUNDS: u32 = 200;
const POWER_CUTS: u32 = 50;
const CREATION_ROUNDS: u32 = 60;
const FOLDER: &str = "RAFT_TORTURE_FOLDER";
/// If a file of this name is beside the store, the worker also appends large entries.
const LARGE_ENTRIES: &str = "large-entries";
/// The size of the largest command that is proposed.
const MAX_COMMAND_BYTES: usize = 512 * 1024;

fn failure() -> Failure {
    Failure::new(Arc::new(|_| {}))
}

fn open(folder: &Path) -> Result<LogStore, StoreError> {
    LogStore::open(folder, "c", failure())
}

/// Opens a store whose process has just exited, retrying until the kernel has released the lock.
fn reopen(folder: &Path) -> LogStore {
    let mut last = None;
    for _ in 0..200 {
        match open(folder) {
            Err(StoreError::InUse { path }) => last = Some(path),
            Err(error) => {
                let kept = tempfile::Builder::new().prefix("refused-store-").tempdir();
                let kept = kept.unwrap().keep();
                copy(folder, &kept);
                panic!("{error}; a copy is kept in {}", kept.display());
            }
            Ok(store) => return store,
        }
        thread::sleep(Duration::from_millis(5));
    }
    panic!("{last:?} stays locked");
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

fn entry(term: u64, index: u64, text: &str) -> Entry {
    let command = Change::Noop {
        by: NodeId(term),
        start: text.to_owned(),
    };
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: index,
        command,
    };
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(stamp),
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

async fn entries(store: &mut LogStore) -> Vec<Entry> {
    store.try_get_log_entries(0..u64::MAX).await.unwrap()
}

/// Creates and closes a store with entries 0 to `last` and a vote in term 3.
fn filled(folder: &Path, last: u64) {
    runtime().block_on(async {
        let mut store = open(folder).unwrap();
        store.save_vote(&Vote::new(3, 1)).await.unwrap();
        for index in 0..=last {
            store
                .blocking_append([entry(3, index, &"x".repeat(200))])
                .await
                .unwrap();
        }
        store.close().await;
    });
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError> {
        let folder = tempfile::tempdir().unwrap();
        let store = open(folder.path()).unwrap();
        let machine = StateMachine::open(folder.path(), "c", failure()).unwrap();
        Ok((folder, store, machine))
    }
}

#[test]
fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).unwrap();
}

#[test]
fn acknowledged_writes_survive_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 20);
    runtime().block_on(async {
        let mut store = open(folder.path()).unwrap();
        store.truncate(log_id(3, 15)).await.unwrap();
        store.blocking_append([entry(4, 15, "new")]).await.unwrap();
        store.purge(log_id(3, 4)).await.unwrap();
        store.close().await;
        let mut store = open(folder.path()).unwrap();
        assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
        let kept = entries(&mut store).await;
        assert_eq!(kept.first().map(|e| e.log_id), Some(log_id(3, 5)));
        assert_eq!(kept.last().map(|e| e.log_id), Some(log_id(4, 15)));
        assert_eq!(
            store.get_log_state().await.unwrap().last_purged_log_id,
            Some(log_id(3, 4))
        );
        store.close().await;
    });
}

/// A cluster needs many hours of constant faults for this many snapshots.
#[test]
fn the_space_of_purged_entries_is_reused() {
    const SNAPSHOTS: usize = 20;
    let folder = tempfile::tempdir().unwrap();
    let mut sizes = Vec::new();
    runtime().block_on(async {
        let mut store = open(folder.path()).unwrap();
        for index in 1..=SNAPSHOTS as u64 * SNAPSHOT_EVERY {
            let entry = entry(3, index, &"x".repeat(500));
            store.save_committed(Some(entry.log_id)).await.unwrap();
            store.blocking_append([entry]).await.unwrap();
            if index % SNAPSHOT_EVERY == 0 {
                store.purge(log_id(3, index - KEEP_ENTRIES)).await.unwrap();
                sizes.push(size_of_files(&folder.path().join("log")) >> 10);
            }
        }
        store.close().await;
    });
    println!("KiB after each snapshot: {sizes:?}");
    let (early, late) = sizes.split_at(SNAPSHOTS / 4);
    assert!(*late.iter().max().unwrap() < 2 * early.iter().max().unwrap());
}

fn size_of_files(path: &Path) -> u64 {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries.map(|it| size_of_files(&it.unwrap().path())).sum();
    }
    // sled removes blobs in the background.
    fs::metadata(path).map_or(0, |it| it.len())
}

#[test]
fn a_store_is_opened_by_one_process_only() {
    let folder = tempfile::tempdir().unwrap();
    let _first = open(folder.path()).unwrap();
    let refused = open(folder.path())
        .err()
        .expect("the second opening is refused");
    assert!(matches!(refused, StoreError::InUse { .. }), "{refused}");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy(&item.path(), &target);
        } else {
            fs::copy(item.path(), target).unwrap();
        }
    }
}

fn refusal(folder: &Path) -> String {
    match open(folder) {
        Ok(_) => panic!("the store was accepted"),
        Err(error) => error.to_string(),
    }
}

fn assert_names_remedy(text: &str, folder: &Path) {
    assert!(
        text.contains(folder.to_str().unwrap()),
        "the error must name the directory: {text}"
    );
    assert!(
        text.contains("clusterctl members replace c"),
        "the error must name the remedy: {text}"
    );
}

#[test]
fn rolled_back_log_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (live, saved) = (folder.path().join("raft"), folder.path().join("saved"));
    filled(&live, 5);
    copy(&live.join("log"), &saved);
    runtime().block_on(async {
        let mut store = open(&live).unwrap();
        store.save_vote(&Vote::new(9, 2)).await.unwrap();
        store.close().await;
    });
    fs::remove_dir_all(live.join("log")).unwrap();
    copy(&saved, &live.join("log"));
    let text = refusal(&live);
    assert!(text.contains("rolled back"), "{text}");
    assert_names_remedy(&text, &live);
}

#[test]
fn missing_log_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 5);
    fs::remove_dir_all(folder.path().join("log")).unwrap();
    assert_names_remedy(&refusal(folder.path()), folder.path());
}

#[test]
fn missing_or_corrupt_mark_file_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 5);
    fs::write(folder.path().join("mark"), vec![7u8; 1024]).unwrap();
    assert_names_remedy(&refusal(folder.path()), folder.path());
    fs::remove_file(folder.path().join("mark")).unwrap();
    assert_names_remedy(&refusal(folder.path()), folder.path());
}

/// Flips bytes across the log file. Each time, the store must either refuse to open or be intact.
#[test]
fn flipped_byte_is_detected_or_harmless() {
    let folder = tempfile::tempdir().unwrap();
    let clean = folder.path().join("clean");
    filled(&clean, 30);
    let length = fs::metadata(clean.join("log/db")).unwrap().len();
    let written = written_until(&clean.join("log/db"));
    let mut refused = 0;
    for step in 0..48 {
        let at = written * step / 48;
        assert!(at < length);
        let damaged = folder.path().join(format!("at-{at}"));
        copy(&clean, &damaged);
        let path = damaged.join("log/db");
        let mut bytes = fs::read(&path).unwrap();
        bytes[usize::try_from(at).unwrap()] ^= 0xff;
        fs::write(&path, bytes).unwrap();
        refused += u32::from(!is_intact_or_refused(&damaged, 30, &format!("byte {at}")));
        fs::remove_dir_all(&damaged).unwrap();
    }
    assert!(
        refused > 10,
        "only {refused} of 48 flips were detected: the test may not corrupt anything"
    );
}

#[test]
fn truncated_file_is_detected_or_harmless() {
    let folder = tempfile::tempdir().unwrap();
    let clean = folder.path().join("clean");
    filled(&clean, 30);
    let written = written_until(&clean.join("log/db"));
    let mut refused = 0;
    for step in 0..16 {
        let cut = folder.path().join(format!("cut-{step}"));
        copy(&clean, &cut);
        let file = fs::OpenOptions::new()
            .write(true)
            .open(cut.join("log/db"))
            .unwrap();
        file.set_len(written * step / 16).unwrap();
        drop(file);
        refused += u32::from(!is_intact_or_refused(&cut, 30, &format!("cut {step}")));
        fs::remove_dir_all(&cut).unwrap();
    }
    assert!(
        refused >= 10,
        "only {refused} of 16 truncations were detected"
    );
}

/// Returns the offset just past the last non-zero byte.
fn written_until(path: &Path) -> u64 {
    let bytes = fs::read(path).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
}

/// Returns `true` if all entries up to `last` are intact, `false` if opening fails with an error
/// that names the directory.
fn is_intact_or_refused(folder: &Path, last: u64, what: &str) -> bool {
    match open(folder) {
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains(folder.to_str().unwrap()), "{what}: {text}");
            false
        }
        Ok(mut store) => runtime().block_on(async {
            assert_eq!(
                store.read_vote().await.unwrap(),
                Some(Vote::new(3, 1)),
                "{what}"
            );
            let kept = entries(&mut store).await;
            assert_eq!(kept.len() as u64, last + 1, "{what}");
            for (index, kept) in (0..).zip(&kept) {
                assert_eq!(*kept, entry(3, index, &"x".repeat(200)), "{what}");
            }
            store.close().await;
            true
        }),
    }
}

/// If sled is killed while writing its own snapshot, the leftover file makes it report the whole
/// store as corrupt at the next start.
#[test]
fn unfinished_engine_snapshot_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 30);
    let draft = folder.path().join("log/snap.7FFFFFFFFFFFFFFF.generating");
    for half in [&b""[..], b"half a snapsh", &[7; 400]] {
        fs::write(&draft, half).unwrap();
        assert!(is_intact_or_refused(folder.path(), 30, "half a snapshot"));
        assert!(!draft.exists());
    }
}

#[test]
fn corrupt_snapshot_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("snapshot"), b"half a snapsh").unwrap();
    let refused = StateMachine::open(folder.path(), "c", failure())
        .err()
        .expect("refused");
    assert_names_remedy(&refused.to_string(), folder.path());
}

// Torture tests: a child process appends until it is killed.

/// Not a test: the child process of the torture tests.
#[test]
#[ignore = "the child process of the torture tests"]
fn torture_worker() {
    let folder = PathBuf::from(std::env::var_os(FOLDER).expect("started by a torture test"));
    let has_large_entries = folder.with_file_name(LARGE_ENTRIES).exists();
    runtime().block_on(async {
        let mut store = reopen(&folder);
        let mut out = std::io::stdout().lock();
        let mut print_line = |line: String| {
            writeln!(out, "T {line}").unwrap();
            out.flush().unwrap();
        };
        let state = store.get_log_state().await.unwrap();
        let mut term = store
            .read_vote()
            .await
            .unwrap()
            .map_or(0, |vote| vote.leader_id().term);
        let mut next = state.last_log_id.map_or(0, |last| last.index + 1);
        let mut purged = state
            .last_purged_log_id
            .map_or(0, |purged| purged.index + 1);
        loop {
            let dice: u32 = rand::random();
            if term == 0 || dice.is_multiple_of(11) {
                term += 1;
                print_line(format!("voting {term}"));
                store.save_vote(&Vote::new(term, 1)).await.unwrap();
                print_line(format!("voted {term}"));
            } else if dice.is_multiple_of(17) && next > purged + 8 {
                let from = next - u64::from(dice / 17 % 4) - 1;
                let at = entries(&mut store)
                    .await
                    .iter()
                    .find(|e| e.log_id.index == from)
                    .unwrap()
                    .log_id;
                print_line(format!("cutting {from}"));
                store.truncate(at).await.unwrap();
                next = from;
            } else if dice.is_multiple_of(23) && next > purged + 40 {
                let upto = next - 20;
                let at = entries(&mut store)
                    .await
                    .iter()
                    .find(|e| e.log_id.index == upto)
                    .unwrap()
                    .log_id;
                print_line(format!("purging {upto}"));
                store.purge(at).await.unwrap();
                purged = upto + 1;
            } else {
                let count = u64::from(dice % 4) + 1;
                let text = "y".repeat(if has_large_entries && rand::random_ratio(1, 3) {
                    MAX_COMMAND_BYTES >> rand::random_range(0..7)
                } else {
                    (dice % 900) as usize
                });
                let batch: Vec<Entry> = (next..next + count)
                    .map(|index| entry(term, index, &text))
                    .collect();
                store.blocking_append(batch).await.unwrap();
                for index in next..next + count {
                    print_line(format!("has {index} {term}"));
                }
                next += count;
            }
        }
    });
}

/// The writes that the store has acknowledged to the worker as durable.
#[derive(Debug, Default)]
struct Acknowledged {
    line_count: u64,
    is_drained: bool,
    voted: u64,
    voting: u64,
    terms: BTreeMap<u64, u64>,
}

impl Acknowledged {
    fn record_line(&mut self, line: &str) {
        let Some(line) = line.split("T ").nth(1) else {
            return;
        };
        self.line_count += 1;
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |at: usize| words[at].parse::<u64>().unwrap();
        match words[0] {
            "drained" => self.is_drained = true,
            "voting" => self.voting = number(1),
            "voted" => self.voted = number(1),
            "cutting" => drop(self.terms.split_off(&number(1))),
            "purging" => self.terms = self.terms.split_off(&(number(1) + 1)),
            "has" => drop(self.terms.insert(number(1), number(2))),
            other => panic!("{other}"),
        }
    }

    /// Opens the store in `folder` and asserts that it has every acknowledged write.
    fn check(&mut self, folder: &Path, round: &str) {
        let mut store = reopen(folder);
        runtime().block_on(async {
            let vote = store
                .read_vote()
                .await
                .unwrap()
                .map_or(0, |vote| vote.leader_id().term);
            assert!(
                vote >= self.voted && vote <= self.voting.max(self.voted),
                "{round}: the vote is lost; found term {vote}, {self:?}"
            );
            let kept: BTreeMap<u64, u64> = entries(&mut store)
                .await
                .iter()
                .map(|entry| (entry.log_id.index, entry.log_id.leader_id.term))
                .collect();
            for (index, term) in &self.terms {
                assert_eq!(
                    kept.get(index),
                    Some(term),
                    "{round}: entry {index} is lost"
                );
            }
            self.terms = kept;
            self.voted = vote;
            store.close().await;
        });
    }
}

struct Worker {
    child: Child,
    acknowledged: Arc<Mutex<Acknowledged>>,
    reader: Option<thread::JoinHandle<()>>,
}

impl Worker {
    fn start(folder: &Path, acknowledged: Acknowledged) -> Worker {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "raft_store::torture_worker",
                "--ignored",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(FOLDER, folder)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let out = child.stdout.take().unwrap();
        let acknowledged = Arc::new(Mutex::new(acknowledged));
        let shared = Arc::clone(&acknowledged);
        let reader = thread::spawn(move || {
            // Ignore the partial line that a killed worker may leave.
            let mut lines = BufReader::new(out);
            let mut line = String::new();
            while lines.read_line(&mut line).unwrap() > 0 {
                if line.ends_with('\n') {
                    shared.lock().unwrap().record_line(&line);
                }
                line.clear();
            }
        });
        Worker {
            child,
            acknowledged,
            reader: Some(reader),
        }
    }

    /// Waits until the worker prints another line.
    fn wait_for_output(&self) {
        let before = self.acknowledged.lock().unwrap().line_count;
        for _ in 0..10_000 {
            if self.acknowledged.lock().unwrap().line_count > before {
                return;
            }
            thread::sleep(Duration::from_millis(1));
        }
        panic!("the worker prints nothing");
    }

    fn kill(mut self) -> Acknowledged {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.reader.take().unwrap().join().unwrap();
        std::mem::take(&mut *self.acknowledged.lock().unwrap())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn kill_at_any_time_loses_no_acknowledged_write() {
    let mut folder = tempfile::tempdir().unwrap();
    let mut acknowledged = Acknowledged::default();
    let mut votes = 0;
    for round in 0..SIGKILL_ROUNDS {
        if round % 25 == 0 {
            // Start a fresh store regularly, because opening a large one dominates the round.
            votes += acknowledged.voted;
            acknowledged = Acknowledged::default();
            folder = tempfile::tempdir().unwrap();
        }
        let worker = Worker::start(folder.path(), acknowledged);
        // Every fifth worker is killed while it opens the store, the others while they write.
        if round % 5 > 0 {
            worker.wait_for_output();
        }
        // This sleep randomizes the time of the kill. It is not a synchronization.
        thread::sleep(Duration::from_millis(u64::from(rand::random::<u8>() / 4)));
        acknowledged = worker.kill();
        acknowledged.check(folder.path(), &format!("round {round}"));
    }
    // The threshold is low because, on a busy disk, one write can take a worker's whole lifetime.
    assert!(
        votes > u64::from(SIGKILL_ROUNDS) / 10,
        "the workers did almost nothing: {votes}"
    );
    let size: u64 = fs::read_dir(folder.path().join("log"))
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum();
    assert!(
        size < 64 * 1024 * 1024,
        "the store has grown to {size} bytes"
    );
}

/// Kills the worker while it creates the store, and again while it recreates it over the leftovers.
#[test]
fn store_opens_after_a_kill_during_creation() {
    let mut unfinished = 0;
    for round in 0..CREATION_ROUNDS {
        let folder = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let worker = Worker::start(folder.path(), Acknowledged::default());
            // Even rounds kill at a random time. Odd rounds kill as soon as sled's first file
            // appears, because sled rejects that file if it is incomplete.
            let first = ["log.new/conf", "log/conf"].map(|file| folder.path().join(file));
            while !first.iter().any(|file| file.exists()) {
                std::hint::spin_loop();
            }
            if round % 2 == 0 {
                thread::sleep(Duration::from_micros(rand::random_range(0..20_000)));
            }
            drop(worker.kill());
            let is_whole = folder.path().join("log/db").exists();
            unfinished += u32::from(!is_whole);
        }
        match open(folder.path()) {
            Err(StoreError::InUse { .. }) => drop(reopen(folder.path())),
            other => drop(other.unwrap_or_else(|error| panic!("round {round}: {error}"))),
        }
    }
    assert!(
        unfinished > 2,
        "only {unfinished} of {CREATION_ROUNDS} were killed before the store was created"
    );
}

/// Uses the files that a kill during store creation can leave.
#[test]
fn leftovers_of_interrupted_creation_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("raft");
    fs::create_dir_all(path.join("log.new/blobs")).unwrap();
    fs::write(path.join("log.new/conf"), b"segment_size: 5242").unwrap();
    fs::write(path.join("log.new/db"), b"half").unwrap();
    fs::write(path.join("mark.new"), vec![7u8; 2000]).unwrap();
    filled(&path, 3);
    assert!(!path.join("log.new").exists() && !path.join("mark.new").exists());
    assert!(is_intact_or_refused(&path, 3, "made again"));
}

/// Waits until a worker has stopped, and all its output has been read from its pipe.
fn wait_until_read(worker: &Worker, pid: Pid) {
    waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
    fs::write(format!("/proc/{pid}/fd/1"), "T drained\n").unwrap();
    while !std::mem::take(&mut worker.acknowledged.lock().unwrap().is_drained) {
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn power_loss_at_any_time_loses_no_acknowledged_write() {
    cut_power_during_writes(false);
}

/// sled stores a large entry, or a node of several medium ones, in a file of its own.
#[test]
#[ignore = "needs root: use cargo xtask test"]
fn power_loss_during_large_writes_loses_no_acknowledged_write() {
    cut_power_during_writes(true);
}

/// Enough entries of each size for sled to consolidate, split and, after the purge, merge its nodes.
#[test]
#[ignore = "needs root: use cargo xtask test"]
fn entries_of_every_size_survive_a_power_loss() {
    need_root("the power-cut test");
    for (bytes, count) in [
        (9_000, 300),
        (40_000, 80),
        (131_072, 20),
        (MAX_COMMAND_BYTES, 20),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let (disk, copied) = (folder.path().join("disk"), folder.path().join("copy"));
        make_image(&disk, 256 * 1024 * 1024);
        let mounted = Mounted::image(&disk, &folder.path().join("live"));
        let survivors = async || {
            cut_power(&disk, &copied);
            let after = Mounted::image(&copied, &folder.path().join("after"));
            let mut store = reopen(&after.0.join("raft"));
            let found = entries(&mut store).await;
            store.close().await;
            found
        };
        runtime().block_on(async {
            let mut store = open(&mounted.0.join("raft")).unwrap();
            store.save_vote(&Vote::new(1, 1)).await.unwrap();
            for index in 0..count {
                let entry = entry(1, index, &"x".repeat(bytes));
                store.blocking_append([entry]).await.unwrap();
            }
            assert!(
                survivors().await == entries(&mut store).await,
                "{bytes} bytes"
            );
            store.purge(log_id(1, count - 6)).await.unwrap();
            store.truncate(log_id(1, count - 1)).await.unwrap();
            assert!(
                survivors().await == entries(&mut store).await,
                "{bytes} bytes, purged"
            );
            store.close().await;
        });
    }
}

fn cut_power_during_writes(has_large_entries: bool) {
    need_root("the power-cut test");
    let folder = tempfile::tempdir().unwrap();
    let (disk, copied) = (folder.path().join("disk"), folder.path().join("copy"));
    let mut cuts = 0;
    while cuts < POWER_CUTS {
        make_image(
            &disk,
            if has_large_entries {
                512 << 20
            } else {
                64 << 20
            },
        );
        let mounted = Mounted::image(&disk, &folder.path().join("live"));
        let store = mounted.0.join("raft");
        if has_large_entries {
            fs::write(store.with_file_name(LARGE_ENTRIES), "").unwrap();
        }
        let worker = Worker::start(&store, Acknowledged::default());
        for _ in 0..10 {
            worker.wait_for_output();
            thread::sleep(Duration::from_millis(
                15 + u64::from(rand::random::<u8>() / 2),
            ));
            let pid = Pid::from_raw(i32::try_from(worker.child.id()).unwrap());
            kill(pid, Signal::SIGSTOP).unwrap();
            wait_until_read(&worker, pid);
            let mut acknowledged = {
                let acknowledged = worker.acknowledged.lock().unwrap();
                Acknowledged {
                    terms: acknowledged.terms.clone(),
                    ..*acknowledged
                }
            };
            cut_power(&disk, &copied);
            let after = Mounted::image(&copied, &folder.path().join("after"));
            acknowledged.check(&after.0.join("raft"), &format!("cut {cuts}"));
            kill(pid, Signal::SIGCONT).unwrap();
            cuts += 1;
        }
        worker.kill();
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn full_disk_stops_the_member_and_loses_no_acknowledged_write() {
    need_root("the full-disk test");
    let folder = tempfile::tempdir().unwrap();
    let disk = folder.path().join("disk");
    make_image(&disk, 24 * 1024 * 1024);
    let mounted = Mounted::image(&disk, &folder.path().join("live"));
    let store_folder = mounted.0.join("raft");
    let failures = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&failures);
    let failure = Failure::new(Arc::new(move |reason| {
        recorded.lock().unwrap().push(reason.to_owned())
    }));
    let mut store = LogStore::open(&store_folder, "c", failure).unwrap();
    let ballast = mounted.0.join("ballast");
    let acknowledged = runtime().block_on(async {
        store.save_vote(&Vote::new(1, 1)).await.unwrap();
        fill(&ballast);
        let mut next = 0;
        while store
            .blocking_append([entry(1, next, &"z".repeat(20_000))])
            .await
            .is_ok()
        {
            next += 1;
            assert!(next < 5_000, "the disk never fills up");
        }
        assert!(
            store.save_vote(&Vote::new(2, 1)).await.is_err(),
            "the failure must be permanent"
        );
        store.close().await;
        next
    });
    let reasons = failures.lock().unwrap().clone();
    assert_eq!(
        reasons.len(),
        1,
        "the failure must be reported exactly once: {reasons:?}"
    );
    assert!(reasons[0].contains("the disk is full"), "{reasons:?}");
    assert!(
        acknowledged > 0,
        "some appends must succeed before the disk is full"
    );
    drop(store);
    let refused = open(&store_folder)
        .err()
        .expect("opening fails on a full disk")
        .to_string();
    assert!(refused.contains("the disk is full"), "{refused}");
    fs::remove_file(&ballast).unwrap();
    let mut store = reopen(&store_folder);
    runtime().block_on(async {
        assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
        let kept = entries(&mut store).await.len() as u64;
        assert!(
            kept >= acknowledged,
            "{acknowledged} entries were acknowledged, {kept} are stored"
        );
        store.close().await;
    });
}

/// Fills the disk, then frees 6 MiB.
fn fill(path: &Path) {
    let mut file = fs::File::create(path).unwrap();
    while file.write_all(&[1u8; 65_536]).is_ok() {}
    let length = file.metadata().unwrap().len();
    file.set_len(length.saturating_sub(6 * 1024 * 1024))
        .unwrap();
    file.sync_all().unwrap();
}
