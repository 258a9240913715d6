//! The floor of each operation: the time to read, compress and write its bytes, with nothing else.

mod objects;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use cluster_tests::cluster::host::Host;

use super::Arguments;
use super::fixture::{Fixture, data_files, empty_directory};
use super::seaweedfs::Direction;
use objects::{Object, Pages, batches, in_parallel};

/// The data in one object of a backup. It compresses to about 4 MB.
const BATCH_BYTES: u64 = 16 << 20;
/// Few pages have changed, so an incremental backup's objects cover more.
const SPARSE_BATCH_BYTES: u64 = 64 << 20;
const BUCKET: &str = "floor";

/// The state of the server before a change.
#[derive(Clone, Copy)]
pub struct Mark {
    time: SystemTime,
    lsn: u64,
}

impl Mark {
    pub fn now(fixture: &Fixture) -> Result<Mark> {
        let lsn = fixture.sql("SELECT pg_current_wal_insert_lsn() - '0/0'")?;
        Ok(Mark {
            time: SystemTime::now(),
            lsn: lsn.parse()?,
        })
    }
}

/// Compressed objects in the current kind of store, and the time that it took to store them.
pub struct Floor<'a> {
    fixture: &'a Fixture,
    jobs: u32,
    /// The objects, or a copy of those in the bucket.
    store: PathBuf,
    objects: Vec<Object>,
    pub stored_in: Duration,
}

impl<'a> Floor<'a> {
    pub fn full(fixture: &'a Fixture, arguments: &Arguments) -> Result<Self> {
        let data = fixture.member().data_dir();
        let files = data_files(&data)?;
        Floor::store(fixture, arguments, &data, &files, (Pages::All, BATCH_BYTES))
    }

    /// Reads only the files that have changed since `mark`.
    pub fn incremental(fixture: &'a Fixture, arguments: &Arguments, mark: Mark) -> Result<Self> {
        let data = fixture.member().data_dir();
        let mut changed = Vec::new();
        for file in data_files(&data)? {
            if data.join(&file).metadata()?.modified()? >= mark.time {
                changed.push(file);
            }
        }
        let content = (Pages::Since(mark.lsn), SPARSE_BATCH_BYTES);
        Floor::store(fixture, arguments, &data, &changed, content)
    }

    pub fn push(fixture: &'a Fixture, arguments: &Arguments, segments: &[String]) -> Result<Self> {
        let wal = fixture.member().data_dir().join("pg_wal");
        let files: Vec<PathBuf> = segments.iter().map(PathBuf::from).collect();
        let content = (Pages::All, arguments.segment << 20);
        Floor::store(fixture, arguments, &wal, &files, content)
    }

    fn store(
        fixture: &'a Fixture,
        arguments: &Arguments,
        root: &Path,
        files: &[PathBuf],
        (pages, batch_bytes): (Pages, u64),
    ) -> Result<Self> {
        let (jobs, store) = (arguments.jobs(), fixture.cluster.folder.join("floor"));
        let batches = batches(root, files, batch_bytes)?;
        let pack = |store: Option<&Path>| {
            let objects = in_parallel(jobs, &batches, |worker, number, batch| {
                worker.pack(root, (number, batch), pages, store)
            });
            anyhow::Ok(Vec::from_iter(objects?.into_iter().flatten()))
        };
        empty_directory(&store)?;
        let mut floor = Floor {
            fixture,
            jobs,
            store: store.clone(),
            objects: Vec::new(),
            stored_in: Duration::ZERO,
        };
        (floor.objects, floor.stored_in) = match fixture.s3() {
            None => floor.time(None, || {
                let objects = pack(Some(&store))?;
                floor.sync().map(|()| objects)
            })?,
            Some(server) => {
                // curl can only send what exists, so the timed compression repeats this one.
                floor.objects = pack(Some(&store))?;
                server.create_bucket(BUCKET)?;
                floor.time(floor.transfer(Direction::Upload), || pack(None))?
            }
        };
        Ok(floor)
    }

    /// Writes the files durably below `into`.
    pub fn restore(&self, into: &Path) -> Result<Duration> {
        self.download(|| self.unpack(into, true).and_then(|()| self.sync()))
    }

    /// Reads the copy in `into`, as a comparison must, and writes the changed pages durably.
    pub fn delta(&self, into: &Path) -> Result<Duration> {
        let existing = batches(into, &data_files(into)?, BATCH_BYTES)?;
        self.download(|| {
            in_parallel(self.jobs, &existing, |worker, _, batch| {
                worker.read(into, batch, |_, _| Ok(()))
            })?;
            self.unpack(into, true)?;
            self.sync()
        })
    }

    /// Does not sync, because PostgreSQL syncs what `restore_command` gives it.
    pub fn fetch(&self, into: &Path) -> Result<Duration> {
        self.download(|| self.unpack(into, false))
    }

    /// Frees the disk space.
    pub fn remove(self) -> Result<()> {
        fs::remove_dir_all(&self.store)?;
        let server = self.fixture.s3();
        server.map_or(Ok(()), |server| server.remove_bucket(BUCKET))
    }

    fn unpack(&self, into: &Path, is_synced_later: bool) -> Result<()> {
        let written = in_parallel(self.jobs, &self.objects, |worker, _, object| {
            worker.unpack(&self.store, object, into, is_synced_later)
        });
        written.map(drop)
    }

    fn download(&self, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
        Ok(self.time(self.transfer(Direction::Download), work)?.1)
    }

    fn transfer(&self, direction: Direction) -> Option<Command> {
        let names: Vec<String> = self.objects.iter().map(Object::name).collect();
        let server = self.fixture.s3()?;
        let mut curl = self.fixture.command(Path::new("curl"));
        curl.current_dir(&self.store);
        curl.arg("--cacert").arg(self.fixture.ca_file());
        server.transfer(&mut curl, direction, BUCKET, &names);
        Some(curl)
    }

    fn sync(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.store)?)?)
    }

    /// Runs `work` and the transfer at once. Neither waits for the other, as in a perfect pipeline.
    fn time<T>(
        &self,
        transfer: Option<Command>,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Duration)> {
        self.sync()?;
        let began = Instant::now();
        std::thread::scope(|scope| {
            let transfer = transfer.map(|curl| scope.spawn(|| Host::run(curl)));
            let result = work()?;
            if let Some(thread) = transfer {
                thread.join().expect("a command does not panic")?;
            }
            Ok((result, began.elapsed()))
        })
    }
}
