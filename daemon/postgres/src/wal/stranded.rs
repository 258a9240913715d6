//! Keeps the unarchived segments that the primary lacks, in a directory that survives a rewind and a clone.
//!
//! That directory is on the WAL volume, so most segments are only renamed. It has one subdirectory for each
//! epoch that wrote them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use cluster_core::features::backups::coverage::ArchiveCoverage;
use cluster_core::features::backups::state::archive_position::DeliveredWal;
use cluster_core::{Epoch, Ledger, Lsn, WalEnd};
use cluster_host::files::{self, if_exists};
use cluster_host::wal::SegmentName;

use crate::datadir::slot::DataDirSlot;
use crate::datadir::tree::{is_fixed, remove_tree};
use crate::{DataDir, Error, Postgres, WalDir, durable_file, tool};

/// The file in the state directory with the start of the primary's backlog, as last seen by this standby.
const BACKLOG_FILE: &str = "archive-backlog.json";
const STATUS_DIR: &str = "archive_status";
/// The file in the state directory with the output of the last delivery.
const LOG_FILE: &str = "archive_command.log";
/// In this time, a link of 15 Mbit/s carries a segment of the largest size.
const DELIVERY_LIMIT: Duration = Duration::from_secs(600);

/// A segment that this member must archive itself.
#[derive(Clone, Debug)]
pub struct StrandedSegment {
    /// Its name.
    pub name: SegmentName,
    /// The epoch that completed it.
    pub epoch: Epoch,
    /// Its file.
    pub path: PathBuf,
    /// The WAL in it.
    pub wal: DeliveredWal,
}

impl DataDir {
    fn wal_home(&self) -> Result<PathBuf, Error> {
        let separate = self.separate_wal_dir()?;
        Ok(separate.unwrap_or_else(|| self.options.data_dir.clone()))
    }

    fn stranded_dir(&self) -> Result<PathBuf, Error> {
        Ok(DataDirSlot::Unarchived.path_for(&self.wal_home()?))
    }

    /// Whether stranded segments lie where `pg_rewind` would delete them.
    pub(crate) fn contains_stranded_wal(&self) -> Result<bool, Error> {
        Ok(is_fixed(&self.wal_home()?) && !self.stranded_segments()?.is_empty())
    }

    /// Oldest first.
    fn stranded_segments(&self) -> Result<Vec<StrandedSegment>, Error> {
        let root = self.stranded_dir()?;
        let list = || -> io::Result<Vec<StrandedSegment>> {
            let mut segments = Vec::new();
            for epoch in if_exists(files::names(&root))?.unwrap_or_default() {
                let (directory, Ok(epoch)) = (root.join(&epoch), epoch.parse().map(Epoch)) else {
                    continue;
                };
                for name in cluster_host::wal::segments_in(&directory)? {
                    let (path, timeline) = (name.path_in(&directory), name.timeline);
                    let wal = span_of(name, &path)?;
                    let [from, until] = [wal.start, wal.end].map(|lsn| WalEnd { timeline, lsn });
                    let wal = DeliveredWal { from, until };
                    segments.push(StrandedSegment {
                        name,
                        epoch,
                        path,
                        wal,
                    });
                }
            }
            segments.sort_by_key(|it| (it.epoch, it.name));
            Ok(segments)
        };
        list().map_err(Error::file("list", &root))
    }
}

impl WalDir {
    /// The segments whose status file has this suffix. A missing `pg_wal` has none.
    fn segments_marked(&self, suffix: &str) -> Result<BTreeSet<SegmentName>, Error> {
        let status = self.path().join(STATUS_DIR);
        let names = if_exists(files::names(&status)).map_err(Error::file("list", &status))?;
        let names = names.into_iter().flatten();
        Ok(names
            .filter_map(|name| SegmentName::parse(name.strip_suffix(suffix)?))
            .collect())
    }

    fn mark_done(&self, name: SegmentName) -> Result<(), Error> {
        let [ready, done] =
            ["ready", "done"].map(|it| self.path().join(format!("{STATUS_DIR}/{name}.{it}")));
        let renamed = if_exists(fs::rename(&ready, done));
        renamed.map(drop).map_err(Error::file("rename", &ready))
    }
}

impl Postgres {
    /// Where the primary's backlog started when this standby last saw one.
    pub fn known_backlog(&self) -> Option<Lsn> {
        self.state_dir().read_json(BACKLOG_FILE)
    }

    /// Replaces [`Postgres::known_backlog`].
    pub async fn set_known_backlog(&self, start: Option<Lsn>) -> Result<(), Error> {
        let state = self.state_dir().clone();
        let content = state.encode(BACKLOG_FILE, &start)?;
        durable_file::blocking(move || state.write(BACKLOG_FILE, &content)).await?
    }

    /// Whether a former primary has left segments unarchived.
    pub async fn has_ready_segments(&self) -> Result<bool, Error> {
        let wal = self.wal().clone();
        let ready = durable_file::blocking(move || wal.segments_marked(".ready")).await??;
        Ok(!ready.is_empty())
    }

    /// Saves the unarchived segments that the primary will not archive, and returns their number. A standby
    /// passes the start of the `backlog`. A former primary passes none, because its status files are exact.
    pub async fn keep_stranded_wal(
        &self,
        backlog: Option<Lsn>,
        coverage: ArchiveCoverage,
        ledger: Ledger,
    ) -> Result<usize, Error> {
        // A damaged data directory is about to be replaced; all its segments are copied.
        let redo = self.control().read().await.map_or(Lsn::ZERO, |it| it.redo);
        let (postgres, in_use_from) = (self.clone(), redo.min(coverage.oldest_wal));
        durable_file::blocking(move || {
            let _lock = postgres.inner.stranded_lock.lock();
            let (wal, root) = (postgres.wal(), postgres.data().stranded_dir()?);
            let mut unarchived = wal.segments_marked(".ready")?;
            if backlog.is_some() {
                unarchived.append(&mut wal.segments_marked(".done")?);
            }
            let (mut count, mut directories) = (0, BTreeSet::new());
            for name in &unarchived {
                let source = name.path_in(&wal.path());
                let span =
                    if_exists(span_of(*name, &source)).map_err(Error::file("read", &source))?;
                let Some(span) = span.filter(|span| Some(span.start) >= backlog) else {
                    continue;
                };
                let Some(epoch) = coverage.stranded(&ledger, name.timeline, span.clone()) else {
                    continue;
                };
                let directory = root.join(epoch.0.to_string());
                durable_file::make_directory(&root, wal.owner)?;
                durable_file::make_directory(&directory, wal.owner)?;
                wal.save(&source, &name.path_in(&directory), span.end <= in_use_from)?;
                directories.extend([directory, root.clone(), root.join("..")]);
                count += 1;
            }
            directories
                .iter()
                .try_for_each(|it| durable_file::sync(it))?;
            if backlog.is_none() {
                unarchived
                    .into_iter()
                    .try_for_each(|it| wal.mark_done(it))?;
            }
            Ok(count)
        })
        .await?
    }

    /// The saved segments, oldest first.
    pub async fn stranded_segments(&self) -> Result<Vec<StrandedSegment>, Error> {
        let postgres = self.clone();
        durable_file::blocking(move || {
            let _lock = postgres.inner.stranded_lock.lock();
            postgres.data().stranded_segments()
        })
        .await?
    }

    /// Deletes a segment that every archive has.
    pub async fn remove_stranded(&self, segment: &StrandedSegment) -> Result<(), Error> {
        let (postgres, path) = (self.clone(), segment.path.clone());
        durable_file::blocking(move || {
            let _lock = postgres.inner.stranded_lock.lock();
            remove_tree(&path.with_file_name(STATUS_DIR))?;
            durable_file::remove(&path)?;
            for directory in path.ancestors().skip(1).take(2) {
                // It fails while other segments remain.
                let _ = fs::remove_dir(directory);
            }
            Ok(())
        })
        .await?
    }

    /// Passes a segment to the operator's own `archive_command`, if there is one.
    pub async fn archive_externally(&self, segment: &StrandedSegment) -> Result<(), Error> {
        let Some((program, arguments)) = self.options().external_delivery.split_first() else {
            return Ok(());
        };
        let (tool, limit) = ("archive_command".to_owned(), DELIVERY_LIMIT);
        let log = self.state_dir().join(LOG_FILE);
        let mut command = tool::command(Path::new(program), self.owner());
        // Commands rely on `%p` being relative to the data directory, as in PostgreSQL.
        let data = &self.options().data_dir;
        let path = relative_to(data, &segment.path).map_err(Error::file("find", &segment.path))?;
        command.args(arguments).arg(path).current_dir(data);
        // Asynchronous archivers take their work from this directory.
        let status = segment.path.with_file_name(STATUS_DIR);
        durable_file::make_directory(&status, self.owner())?;
        durable_file::replace(
            &status.join(format!("{}.ready", segment.name)),
            b"",
            self.owner(),
        )?;
        let run = async {
            // The output can quote credentials, so it stays in the state directory.
            let output = fs::File::create(&log)?;
            command.stdout(output.try_clone()?).stderr(output);
            match command.status().await?.success() {
                true => Ok(()),
                false => Err(io::Error::other(format!(
                    "it failed; see {}",
                    log.display()
                ))),
            }
        };
        match tokio::time::timeout(limit, run).await {
            Ok(outcome) => outcome.map_err(|source| Error::RunTool { tool, source }),
            Err(_elapsed) => Err(Error::ToolTimedOut { tool, limit }),
        }
    }
}

impl WalDir {
    /// A hard link would not do, because PostgreSQL overwrites the files that it recycles.
    fn save(&self, source: &Path, target: &Path, is_unused: bool) -> Result<(), Error> {
        // `pg_wal` may be a mount point inside the data directory.
        if is_unused && fs::rename(source, target).is_ok() {
            return Ok(());
        }
        let staged = target.with_extension("new");
        let copy = || {
            fs::copy(source, &staged)?;
            self.owner.chown(&staged)?;
            files::sync(&staged)?;
            fs::rename(&staged, target)
        };
        copy().map_err(Error::file("copy", source))
    }
}

fn relative_to(directory: &Path, file: &Path) -> io::Result<PathBuf> {
    let (directory, file) = (directory.canonicalize()?, file.canonicalize()?);
    let mut up = PathBuf::new();
    for ancestor in directory.ancestors() {
        if let Ok(down) = file.strip_prefix(ancestor) {
            return Ok(up.join(down));
        }
        up.push("..");
    }
    Ok(file)
}

/// The WAL in a segment's file.
fn span_of(name: SegmentName, path: &Path) -> io::Result<std::ops::Range<Lsn>> {
    let bytes = path.metadata()?.len();
    let start = name.start(bytes).ok_or(io::ErrorKind::InvalidData)?;
    Ok(start..Lsn(start.0 + bytes))
}
