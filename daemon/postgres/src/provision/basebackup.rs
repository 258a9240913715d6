//! Clones a running server with pg_basebackup into a staging directory, verifies the copy and swaps
//! it in.
//!
//! Only the swap needs a marker file. Until then the data directory is not modified, so an
//! interrupted clone leaves it usable.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_backup::local::layout::{Layout, Obstacle, is_essential};
use cluster_core::TimelineId;
use cluster_core::features::restore::state::tablespace::mapping;
use cluster_host::{disk_space, files};
use tokio::sync::watch;

use crate::conf::conninfo;
use crate::datadir::control_data::RecoveryParameters;
use crate::datadir::swap::SwapDirs;
use crate::datadir::tree::remove_tree;
use crate::marker::{Marker, STANDBY_SIGNAL};
use crate::options::{Progress, Upstream};
use crate::{Error, Lineage, Postgres, Tools, durable_file};

/// The C library's message for `ENOSPC`. Tools run in the C locale.
const NO_SPACE: &str = "No space left on device";

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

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
        let plan = self.plan_clone(upstream).await?;
        plan.require_space(|dir| files::bytes_below(&dir.staging))?;
        self.copy_and_swap(upstream, wanted, plan.dirs, progress)
            .await
    }

    /// Ensures that no local process writes to the staging directories, and that the source has the
    /// expected system identifier.
    pub(crate) async fn prepare_clone(
        &self,
        upstream: &Upstream,
        wanted: Option<ExpectedSource>,
    ) -> Result<(), Error> {
        self.postmaster().require_stopped().await?;
        // A tool started by an earlier daemon process would write to the same directory.
        self.tools().cancel().await?;
        self.data().wait_for_rebuild().await;
        self.config().write_passfile()?;
        if let Some(wanted) = wanted {
            self.remote()
                .require_system_identifier(upstream, wanted.database)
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
            self.config().write_passfile()?;
        }
        self.remote().lineage_of(source).await
    }

    pub(crate) async fn copy_and_swap(
        &self,
        upstream: &Upstream,
        wanted: Option<ExpectedSource>,
        mut dirs: SwapDirs,
        progress: watch::Sender<Progress>,
    ) -> Result<(), Error> {
        for dir in dirs.all() {
            remove_tree(&dir.staging)?;
            durable_file::make_directory(&dir.staging, self.owner())?;
        }

        let arguments = self.tools().basebackup_arguments(upstream, &dirs);
        let staged: Vec<&Path> = dirs.all().map(|dir| dir.staging.as_path()).collect();
        self.tools()
            .run_basebackup(arguments, &staged, progress)
            .await?;
        self.tools().verify_clone(&dirs.data.staging).await?;
        if let Some(wanted) = wanted {
            self.tools()
                .require_copy_of(&dirs.data.staging, wanted)
                .await?;
        }
        self.volumes().require_mounts().await?;
        dirs.merge_nested()?;
        self.activate_staged(&dirs)
    }

    /// Activates the staged data, WAL and tablespace directories as a standby.
    pub(crate) fn activate_staged(&self, dirs: &SwapDirs) -> Result<(), Error> {
        // A copy of an unmanaged server lacks the file, and must not be put in place without it.
        durable_file::write(&dirs.data.staging.join(STANDBY_SIGNAL), b"", self.owner())?;
        self.data().remove_recycled(dirs)?;
        self.state_dir().set_marker(Marker::Swap, "")?;
        self.swap_in(dirs)?;
        // The old directory's parameter minimums do not apply to the new one.
        self.config()
            .store_recovery_parameters(&RecoveryParameters::new())?;
        self.data().write_standby_signal()?;
        self.wal().remove_placeholders()?;
        self.volumes().note_replaced()?;
        self.state_dir().clear_marker(Marker::Swap)?;
        self.state_dir().clear_marker(Marker::Rewind)?;
        self.state_dir().clear_marker(Marker::Initdb)
    }
}

impl Tools {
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

    fn basebackup_arguments(&self, upstream: &Upstream, dirs: &SwapDirs) -> Vec<String> {
        let mut args = vec![
            format!(
                "--dbname={}",
                conninfo::basebackup(&self.options, self.binaries.major(), upstream)
            ),
            format!("--pgdata={}", dirs.data.staging.display()),
            "--wal-method=stream".to_owned(),
            "--checkpoint=fast".to_owned(),
            "--no-password".to_owned(),
            "--progress".to_owned(),
            "--verbose".to_owned(),
        ];
        if let Some(wal) = &dirs.wal {
            args.push(format!("--waldir={}", wal.staging.display()));
        }
        if let Some(rate) = self.options.clone_rate_kb {
            args.push(format!("--max-rate={rate}"));
        }
        let compression = self.options.clone_compression.as_ref();
        if let Some(method) = compression.filter(|_| self.binaries.major().has_server_compression())
        {
            args.push(format!("--compress=server-{method}"));
        }
        // The operator's options come last, so that they override ours.
        args.extend(self.options.clone_options.iter().cloned());
        let map = &self.options.tablespace_map;
        let mut mapped: Vec<(PathBuf, PathBuf)> = dirs
            .tablespaces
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

    /// Runs pg_basebackup, which writes to `paths`, and reports its progress. Aborts it and removes
    /// the copy if that cannot fit or would be incomplete.
    pub(crate) async fn run_basebackup(
        &self,
        arguments: Vec<String>,
        paths: &[&Path],
        progress: watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let output = self.state_dir.join("pg_basebackup.log");
        let has_bytes =
            disk_space::available(paths.iter().copied()).map_err(Error::UnknownSpace)?;
        let run = self.run("pg_basebackup", arguments, None);
        tokio::pin!(run);
        loop {
            let ended = tokio::time::timeout(PROGRESS_INTERVAL, &mut run).await.ok();
            let log = match &ended {
                Some(Ok(log)) => log.clone(),
                Some(Err(_)) | None => durable_file::read_lossy(&output)
                    .ok()
                    .flatten()
                    .unwrap_or_default(),
            };
            let current = last_progress(&log).unwrap_or(*progress.borrow());
            progress.send_replace(current);
            let needs_bytes = current.total_bytes.unwrap_or(0).max(current.done_bytes);
            let is_full = match &ended {
                Some(ended) => ended.is_err() && log.contains(NO_SPACE),
                None => needs_bytes > has_bytes,
            };
            let refusal = omitted_link(&log).or(is_full.then_some(Error::NoSpace {
                needs_bytes,
                has_bytes,
            }));
            if let Some(error) = refusal {
                if ended.is_none() {
                    self.cancel().await?;
                    // The tool must have exited before its files are removed.
                    let _ = run.await;
                }
                paths.iter().try_for_each(|path| remove_tree(path))?;
                return Err(error);
            }
            if let Some(ended) = ended {
                ended.map_err(unreachable_source)?;
                progress.send_modify(|progress| progress.done_bytes = needs_bytes);
                return Ok(());
            }
        }
    }

    async fn verify_clone(&self, clone: &Path) -> Result<(), Error> {
        // The manifest lists only what the source had.
        let missing = Layout::read(clone).and_then(|layout| Ok(layout.missing()?.cloned()));
        if let Some(location) = missing.map_err(Error::file("read the layout of", clone))? {
            let why = format!("the source sent nothing for {}", location.entry.display());
            return Err(Error::InvalidCopy { why });
        }
        let arguments = vec!["--exit-on-error".to_owned(), clone.display().to_string()];
        match self.run("pg_verifybackup", arguments, None).await {
            Ok(_) => {
                let clone = clone.to_owned();
                durable_file::blocking(move || crate::backup::checked_manifest(&clone))
                    .await?
                    .map(drop)
            }
            Err(Error::ToolFailed { output, .. }) => Err(Error::InvalidCopy { why: output }),
            Err(error) => Err(error),
        }
    }
}

/// The server only warns when it leaves a symbolic link out of a base backup.
fn omitted_link(output: &str) -> Option<Error> {
    let skipped = output.split("skipping special file \"").skip(1);
    let mut paths = skipped.filter_map(|rest| Some(Path::new(rest.split_once('"')?.0)));
    let link = Obstacle::Link(paths.find(|path| is_essential(path))?.to_owned());
    Some(Error::Layout {
        why: format!("on the source server, {link}"),
    })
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
