//! Clones a running server with pg_basebackup into a staging directory, verifies the copy and swaps
//! it in.
//!
//! Only the swap needs a marker file. Until then the data directory is not modified, so an
//! interrupted clone leaves it usable.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::model::TimelineId;
use cluster_core::model::backup::tablespace::mapping;
use tokio::sync::watch;

use crate::postgres::conf::conninfo;
use crate::postgres::datadir::control_data::RecoveryParameters;
use crate::postgres::datadir::swap::{SwapDir, SwapDirs};
use crate::postgres::datadir::tree::remove_tree;
use crate::postgres::marker::Marker;
use crate::postgres::options::{Progress, Upstream};
use crate::postgres::{Error, Lineage, Postgres, durable_file};

/// The C library's message for `ENOSPC`. Tools run in the C locale.
const NO_SPACE: &str = "No space left on device";

/// What a clone must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedSource {
    /// The system identifier.
    pub database: u64,
    /// The source's current timeline.
    pub timeline: TimelineId,
}

impl Postgres {
    /// Clones `upstream` and swaps the copy in. The caller then assigns a new incarnation and
    /// starts it as a standby. The old directories are kept until [`Postgres::discard_old`].
    ///
    /// Nothing is modified if the source's system identifier differs from `wanted`: the address may
    /// lead to an unrelated server that accepts our credentials.
    pub async fn clone_from(
        &self,
        upstream: &Upstream,
        wanted: Option<ExpectedSource>,
        progress: watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.prepare_clone(upstream, wanted).await?;
        let dirs = self.clone_dirs()?;
        self.copy_and_swap(upstream, wanted, dirs, progress).await
    }

    /// Ensures that no local process writes to the staging directories, and that the source has the
    /// expected system identifier.
    pub(crate) async fn prepare_clone(
        &self,
        upstream: &Upstream,
        wanted: Option<ExpectedSource>,
    ) -> Result<(), Error> {
        self.require_stopped().await?;
        // A tool started by an earlier daemon process would write to the same directory.
        self.cancel_tools().await?;
        self.write_config(&self.inputs())?; // creates the passfile
        if let Some(wanted) = wanted {
            self.require_system_identifier(upstream, wanted.database)
                .await?;
        }
        Ok(())
    }

    /// The lineage of the source of a clone. Works before this member has any data.
    ///
    /// # Errors
    /// The source is unreachable.
    pub async fn source_lineage(&self, source: &Upstream) -> Result<Lineage, Error> {
        {
            let _lock = self.inner.change_lock.lock().await;
            self.write_config(&self.inputs())?; // creates the passfile
        }
        self.lineage_of(source).await
    }

    /// The directories that a clone replaces, according to the current symbolic links.
    pub(crate) fn clone_dirs(&self) -> Result<SwapDirs, Error> {
        let wal = self.options().wal_dir.as_deref();
        Ok(SwapDirs {
            tablespaces: self.tablespace_dirs(),
            data: self.data_swap_dir()?,
            wal: wal.map(|dir| self.swap_dir_for(dir)).transpose()?,
        })
    }

    pub(crate) async fn copy_and_swap(
        &self,
        upstream: &Upstream,
        wanted: Option<ExpectedSource>,
        mut dirs: SwapDirs,
        progress: watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let more = self.missing_tablespaces(upstream, &dirs.tablespaces).await;
        dirs.tablespaces.extend(more);
        for dir in dirs.all() {
            remove_tree(&dir.staging)?;
            durable_file::make_directory(&dir.staging, self.owner())?;
        }
        let SwapDirs {
            data,
            wal,
            tablespaces,
        } = &dirs;
        let arguments = self.basebackup_arguments(upstream, data, wal.as_ref(), tablespaces);
        self.run_basebackup(arguments, &data.staging, progress)
            .await?;
        self.verify_clone(&data.staging).await?;
        if let Some(wanted) = wanted {
            self.require_copy_of(&data.staging, wanted).await?;
        }
        self.activate_staged(&dirs)
    }

    /// Activates the staged data, WAL and tablespace directories as a standby.
    pub(crate) fn activate_staged(&self, dirs: &SwapDirs) -> Result<(), Error> {
        let SwapDirs {
            data,
            wal,
            tablespaces,
        } = dirs;
        self.set_marker(Marker::Swap, "")?;
        self.swap_in(data, wal.as_ref(), tablespaces)?;
        // The old directory's parameter minimums do not apply to the new one.
        self.store_recovery_parameters(&RecoveryParameters::new())?;
        self.write_standby_signal()?;
        self.remove_placeholders()?;
        self.clear_marker(Marker::Swap)?;
        self.clear_marker(Marker::Rewind)?;
        self.clear_marker(Marker::Initdb)
    }

    /// A source that was promoted in a newer epoch meanwhile has WAL that the caller does not know
    /// about. With several hosts, pg_basebackup may also have reached another server than the check.
    async fn require_copy_of(&self, copy: &Path, source: ExpectedSource) -> Result<(), Error> {
        let control = self.control_data_in(copy).await?;
        let (found, wanted) = (control.system_identifier, source.database);
        if found != wanted {
            return Err(Error::WrongSystemIdentifier { found, wanted });
        }
        let (found, wanted) = (control.checkpoint_timeline, source.timeline);
        if found == wanted {
            return Ok(());
        }
        Err(Error::CopyOfAnotherTimeline { found, wanted })
    }

    /// Checks the source's system identifier over the same kind of connection that pg_basebackup
    /// uses.
    async fn require_system_identifier(
        &self,
        upstream: &Upstream,
        wanted: u64,
    ) -> Result<(), Error> {
        let output = self
            .run_replication_command(upstream, "IDENTIFY_SYSTEM")
            .await?;
        let first = output.split('|').next().unwrap_or_default();
        match first.trim().parse() {
            Ok(found) if found == wanted => Ok(()),
            Ok(found) => Err(Error::WrongSystemIdentifier { found, wanted }),
            Err(_) => {
                let why = format!(
                    "IDENTIFY_SYSTEM returned no system identifier: {}",
                    output.trim()
                );
                Err(Error::SourceUnreachable { why })
            }
        }
    }

    /// Kills all running tools, which makes a clone or rewind in progress fail.
    pub async fn cancel_tools(&self) -> Result<(), Error> {
        Ok(self.supervisor().kill_tools().await?)
    }

    fn basebackup_arguments(
        &self,
        upstream: &Upstream,
        data: &SwapDir,
        wal: Option<&SwapDir>,
        tablespaces: &[SwapDir],
    ) -> Vec<String> {
        let mut args = vec![
            format!(
                "--dbname={}",
                conninfo::basebackup(self.options(), upstream)
            ),
            format!("--pgdata={}", data.staging.display()),
            "--wal-method=stream".to_owned(),
            "--checkpoint=fast".to_owned(),
            "--no-password".to_owned(),
            "--progress".to_owned(),
            "--verbose".to_owned(),
        ];
        if let Some(wal) = wal {
            args.push(format!("--waldir={}", wal.staging.display()));
        }
        if let Some(rate) = self.options().clone_rate_kb {
            args.push(format!("--max-rate={rate}"));
        }
        let compression = self.options().clone_compression.as_ref();
        if let Some(method) = compression.filter(|_| self.major().has_server_compression()) {
            args.push(format!("--compress=server-{method}"));
        }
        // The operator's options come last, so that they override ours.
        args.extend(self.options().clone_options.iter().cloned());
        let map = &self.options().tablespace_map;
        let mut mapped: Vec<(PathBuf, PathBuf)> = tablespaces
            .iter()
            .map(|dir| {
                let remote = map.iter().find(|(_, local)| *local == dir.current);
                let remote = remote.map_or(&dir.current, |(remote, _)| remote);
                (remote.clone(), dir.staging.clone())
            })
            .collect();
        for (remote, local) in map {
            if !mapped.iter().any(|(known, _)| known == remote) {
                mapped.push((remote.clone(), local.clone()));
            }
        }
        for (remote, local) in mapped {
            args.push(format!("--tablespace-mapping={}", mapping(&remote, &local)));
        }
        args
    }

    /// Runs pg_basebackup and reports its progress. Aborts it if the volume is too small for the
    /// copy.
    pub(crate) async fn run_basebackup(
        &self,
        arguments: Vec<String>,
        path: &Path,
        progress: watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let output = self.state_path("pg_basebackup.log");
        let run = self.run_tool("pg_basebackup", arguments, None);
        tokio::pin!(run);
        let mut tick = tokio::time::interval(Duration::from_millis(250));
        let mut space_checked = false;
        loop {
            tokio::select! {
                ended = &mut run => {
                    let log = durable_file::read_lossy(&output).ok().flatten().unwrap_or_default();
                    let current = last_progress(&log).unwrap_or(*progress.borrow());
                    if ended.is_err() && log.contains(NO_SPACE) {
                        remove_tree(path)?;
                        let needed = current.total_bytes.unwrap_or(current.done_bytes);
                        let available = free_bytes(path.parent().unwrap_or(path));
                        return Err(Error::NoSpace { needs_bytes: needed, has_bytes: available });
                    }
                    ended.map_err(unreachable_source)?;
                    let done = current.total_bytes.unwrap_or(current.done_bytes).max(current.done_bytes);
                    progress.send_replace(Progress { done_bytes: done, total_bytes: current.total_bytes });
                    return Ok(());
                }
                _ = tick.tick() => {
                    let log = durable_file::read_lossy(&output).ok().flatten().unwrap_or_default();
                    let Some(current) = last_progress(&log) else { continue };
                    progress.send_replace(current);
                    let needed = current.total_bytes.unwrap_or(0).saturating_sub(current.done_bytes);
                    if !space_checked && current.total_bytes.is_some() {
                        space_checked = true;
                        let available = free_bytes(path);
                        if needed > available {
                            self.cancel_tools().await?;
                            // The tool must have exited before its files are removed.
                            let _ = (&mut run).await;
                            remove_tree(path)?;
                            return Err(Error::NoSpace { needs_bytes: needed, has_bytes: available });
                        }
                    }
                }
            }
        }
    }

    async fn verify_clone(&self, clone: &Path) -> Result<(), Error> {
        let arguments = vec!["--exit-on-error".to_owned(), clone.display().to_string()];
        match self.run_tool("pg_verifybackup", arguments, None).await {
            Ok(_) => Ok(()),
            Err(Error::ToolFailed { output, .. }) => Err(Error::InvalidCopy { why: output }),
            Err(error) => Err(error),
        }
    }
}

/// Classifies a connection failure, after which nothing has been modified.
fn unreachable_source(error: Error) -> Error {
    match error {
        Error::ToolFailed { output, .. } if output.contains("connection to server") => {
            Error::SourceUnreachable { why: output }
        }
        other => other,
    }
}

/// The last `done/total kB` that pg_basebackup printed.
fn last_progress(output: &str) -> Option<Progress> {
    let line = output
        .rsplit(['\r', '\n'])
        .find(|line| line.contains(" kB ("))?;
    let (done, rest) = line.trim().split_once('/')?;
    let total = rest.split_whitespace().next()?;
    Some(Progress {
        done_bytes: done.parse::<u64>().ok()? * 1024,
        total_bytes: total.parse::<u64>().ok().map(|kilobytes| kilobytes * 1024),
    })
}

/// What an ordinary user may still write on the volume of `path`.
pub fn free_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |volume| volume.f_bavail * volume.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_parsed_from_pg_basebackup_output() {
        let output = "pg_basebackup: initiating base backup\n 0/31046 kB (0%), 0/1 tablespace\n  \
                    23188/31046 kB (74%), 0/1 tablespace\n";
        let progress = last_progress(output).expect("a progress line");
        assert_eq!(progress.done_bytes, 23188 * 1024);
        assert_eq!(progress.total_bytes, Some(31046 * 1024));
        assert_eq!(last_progress("nothing"), None);
    }
}
