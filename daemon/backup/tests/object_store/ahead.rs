//! Tests WAL prefetching, and recovery from the streamed pieces of the newest segment.

use std::time::Duration;

use cluster_backup::format::names::WalName;
use cluster_backup::wal::partial;
use cluster_backup::{Put, wal};
use cluster_core::Epoch;
use tokio::time::Instant;

use crate::{DATABASE, FAILURE_LIMIT, Fixture, noise, segment};

const MIB: usize = 1 << 20;
/// More than are fetched concurrently, fewer than the prefetch directory may hold.
const SEGMENTS: u32 = 12;

fn content(number: u32) -> Vec<u8> {
    let mut content = noise(MIB);
    content[2] = 2;
    content[8..16].copy_from_slice(&(u64::from(number) * MIB as u64).to_le_bytes());
    content[24..32].copy_from_slice(&DATABASE.to_le_bytes());
    content[32..36].copy_from_slice(&(1_u32 << 20).to_le_bytes());
    content
}

impl Fixture {
    /// Runs `clusterd-backup fetch` as `restore_command` does.
    fn ask(&self, name: &WalName, ahead: bool) -> (bool, String) {
        let to = self.path("wal/RECOVERYXLOG").display().to_string();
        let mut arguments = vec!["fetch", "--database", "7", name.as_str(), &to];
        arguments.push("--retry-for=1s");
        arguments.extend(ahead.then_some("--ahead"));
        self.program(&arguments, Some(&self.identity))
    }

    fn fetched(&self) -> Vec<u8> {
        std::fs::read(self.path("wal/RECOVERYXLOG")).expect("the fetched segment")
    }
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
pub async fn prefetches_segments_before_recovery_requests_them() {
    let mut fixture = Fixture::new();
    std::fs::create_dir(fixture.path("wal")).expect("made");
    let (archiver, file) = (fixture.archiver(), fixture.path("segment"));
    for number in 1..=SEGMENTS {
        std::fs::write(&file, content(number)).expect("written");
        let put = wal::push(&archiver, DATABASE, Epoch(1), &segment(number), &file).await;
        assert_eq!(put.expect("put"), Put::Stored);
    }
    let sequential = Instant::now();
    for number in 1..=SEGMENTS {
        assert!(fixture.ask(&segment(number), false).0);
    }
    let sequential = sequential.elapsed();

    let (succeeded, output) = fixture.ask(&segment(1), true);
    assert!(succeeded && output.is_empty(), "{output}");
    // The downloads run concurrently, so the last one may finish first.
    let directory = fixture.path("wal/clusterd-ahead");
    let is_fetched = |number| {
        let prefix = format!("{}.", segment(number).as_str());
        let files = cluster_host::files::names(&directory).expect("listed");
        let mut suffixes = files.iter().filter_map(|file| file.strip_prefix(&prefix));
        suffixes.any(|checksum| u32::from_str_radix(checksum, 16).is_ok())
    };
    let until = Instant::now() + FAILURE_LIMIT;
    while !(2..=SEGMENTS).all(is_fetched) {
        assert!(Instant::now() < until, "nothing was prefetched");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Recovery continues from the prefetched segments after the store is gone.
    fixture.server.kill();
    let ahead = Instant::now();
    for number in 2..=SEGMENTS {
        let (succeeded, output) = fixture.ask(&segment(number), true);
        assert!(succeeded, "{number}: {output}");
        assert!(fixture.fetched() == content(number), "{number}");
    }
    println!(
        "{SEGMENTS} segments: {sequential:?} one by one, {:?} when prefetched",
        ahead.elapsed()
    );
    let (succeeded, output) = fixture.ask(&segment(SEGMENTS + 1), true);
    assert!(!succeeded && output.contains("could not"), "{output}");
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
pub async fn put_only_client_streams_chunks_that_recovery_reads() {
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.path("wal")).expect("made");
    let whole = content(3);
    let archiver = fixture.archiver();
    for (from, to) in [(0, 100_000), (100_000, 700_000)] {
        let piece = whole[from..to].to_vec();
        let position = (&segment(3), from as u64);
        let pushed = partial::push(&archiver, DATABASE, Epoch(1), position, piece).await;
        pushed.expect("put");
    }
    let (succeeded, output) = fixture.ask(&segment(3), true);
    assert!(succeeded, "{output}");
    let found = fixture.fetched();
    assert!(found.len() == MIB && found[..700_000] == whole[..700_000]);
    assert!(found[700_000..].iter().all(|byte| *byte == 0));
    let (succeeded, output) = fixture.ask(&segment(4), true);
    assert!(
        !succeeded && output.is_empty(),
        "the end of the archive must not be reported as an error: {output}"
    );
}
