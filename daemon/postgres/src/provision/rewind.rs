//! Runs `pg_rewind` and checks its preconditions.
//!
//! pg_rewind modifies the directory in place and not atomically, so a marker file outside PGDATA
//! exists while it runs, and a directory with that marker is never started. It also deletes
//! `standby.signal`, which is recreated before the marker is removed.
//!
//! "no rewind required" is never accepted as success: the caller has already determined from the
//! timeline ledger or the history files that this directory diverged.

use std::fs;

use std::path::PathBuf;

use cluster_core::{Lsn, TimelineId};
use cluster_host::files;
use cluster_host::wal::SegmentName;
use clusterd_guard::mutants::{self, Mutant};

use crate::marker::Marker;
use crate::options::Upstream;
use crate::wal::unused::is_written;
use crate::{DataDir, Error, Postgres, ToolExit, durable_file};

/// The result of a rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewindOutcome {
    /// Where the divergent WAL was saved; `None` if it exceeded the size limit.
    pub divergent_wal: Option<PathBuf>,
    /// The bytes of WAL saved.
    pub saved_bytes: u64,
}

impl Postgres {
    /// Rewinds the stopped data directory onto the timeline history of `source`.
    ///
    /// The caller must have run this server as a standby without upstream or clients until it
    /// replayed all its WAL, stopped it with a fast shutdown, and run a CHECKPOINT on the source
    /// (`docs/internals/design.md`, section 8). `fork` is the LSN at which the source's history
    /// diverges from ours. `abandoned` lists our timelines with WAL after that point, newest first.
    pub async fn rewind(
        &self,
        source: &Upstream,
        abandoned: &[TimelineId],
        fork: Lsn,
    ) -> Result<RewindOutcome, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        self.state_dir().require_no_marker()?;
        let control = self.control().read().await?;

        // Save it before any check can demand a clone, which would discard it.
        let outcome = self
            .data()
            .save_divergent_wal(abandoned, fork, control.wal_segment_bytes)?;
        if self.data().contains_pre_restore_data()? {
            return Err(Error::needs_clone(
                "it contains the pre-restore data, which pg_rewind would delete",
            ));
        }
        if self.data().contains_diverged_copy()? {
            return Err(Error::needs_clone(
                "it contains a copy of diverged data, which pg_rewind would delete",
            ));
        }
        if self.data().contains_stranded_wal()? {
            return Err(Error::needs_clone(
                "it contains unarchived WAL, which pg_rewind would delete",
            ));
        }
        if self.data().contains_side_copy() {
            return Err(Error::needs_clone(
                "it contains a sandbox or a test restore, which pg_rewind would delete",
            ));
        }
        if !control.is_clean() {
            return Err(Error::needs_clone(format!(
                "the server was not shut down cleanly (state `{}`)",
                control.state
            )));
        }
        if !control.has_checksums && !control.wal_log_hints {
            return Err(Error::needs_clone(
                "neither data checksums nor wal_log_hints are enabled",
            ));
        }
        self.config().write_passfile()?;
        // A missing privilege that pg_rewind discovers midway would force a clone.
        let conninfo = self.remote().check_rewind_login(source).await?;
        self.volumes().require_copyable().await?;
        self.remote().source_tablespaces(&conninfo).await?;
        self.data().block_starts();
        if !mutants::is_on(Mutant::RewindWithoutMarker) {
            self.state_dir()
                .set_marker(Marker::Rewind, &source.member.to_string())?;
        }
        let args = vec![
            format!("--target-pgdata={}", self.options().data_dir.display()),
            format!("--source-server={conninfo}"),
            "--no-ensure-shutdown".to_owned(),
            "--progress".to_owned(),
        ];
        match self.tools().run("pg_rewind", args, None).await {
            Ok(output) if output.contains("no rewind required") => {
                // Nothing was changed although the ledger shows a divergence: two different
                // histories share one timeline number.
                self.data().write_standby_signal()?;
                self.state_dir().clear_marker(Marker::Rewind)?;
                Err(Error::needs_clone(
                    "pg_rewind found no divergence, but the cluster's timeline history shows \
                     one",
                ))
            }
            Ok(_) => {
                self.wal().remove_placeholders()?;
                // pg_rewind keeps the divergent records in the segment of the fork. Without the new
                // timeline's copy of it, recovery would replay them over the source's pages.
                for timeline in abandoned {
                    self.wal()
                        .truncate_at(*timeline, fork, control.wal_segment_bytes)?;
                }
                self.data().write_standby_signal()?;
                self.control().read().await?;
                self.set_rewind_flag(&source.member.to_string())?;
                self.state_dir().clear_marker(Marker::Rewind)?;
                Ok(outcome)
            }
            Err(error) => self.classify_rewind_failure(error),
        }
    }

    /// Classifies a failure: either nothing was modified, or a clone is needed.
    fn classify_rewind_failure(&self, error: Error) -> Result<RewindOutcome, Error> {
        let Error::ToolFailed { output, exit, .. } = &error else {
            return Err(error); // killed or unknown: keep the marker
        };
        let log =
            durable_file::read_lossy(&self.state_dir().join("pg_rewind.log"))?.unwrap_or_default();
        // Missing output proves nothing: the log's volume may be full.
        let has_reported = matches!(exit, ToolExit::Code(_))
            && ["error: ", "fatal: "].iter().any(|word| log.contains(word));
        if has_reported && !log.contains("connected to server") {
            self.data().write_standby_signal()?;
            self.state_dir().clear_marker(Marker::Rewind)?;
            return Err(Error::source_unreachable(output.clone()));
        }
        Err(Error::needs_clone(output.clone()))
    }
}

impl DataDir {
    /// Saves the segments with WAL after the fork, unless that would exceed the size limit.
    fn save_divergent_wal(
        &self,
        abandoned: &[TimelineId],
        fork: Lsn,
        segment_bytes: u64,
    ) -> Result<RewindOutcome, Error> {
        let wal = self.wal.path();
        let at_fork = |timeline: &TimelineId| SegmentName::at(*timeline, fork, segment_bytes);
        let mut names = Vec::new();
        for timeline in abandoned {
            names.append(&mut self.wal.segments_from(at_fork(timeline))?);
        }
        // Recycled segments contain no WAL of this timeline yet.
        names.retain(|name| {
            let file = fs::File::open(name.path_in(&wal));
            file.and_then(|file| is_written(&file, *name, segment_bytes))
                .unwrap_or(false)
        });
        let root = self.state_dir.join("divergent-wal");
        durable_file::make_directory(&root, self.owner)?;
        let needed = names.len() as u64 * segment_bytes;
        let kept = files::bytes_below(&root);
        if kept + needed > self.options.divergent_wal_cap_bytes {
            tracing::warn!(
                needed,
                kept,
                "not saving divergent WAL: it would exceed the size limit"
            );
            return Ok(RewindOutcome {
                divergent_wal: None,
                saved_bytes: 0,
            });
        }
        let directory = root.join(match abandoned.first() {
            Some(newest) => format!("timeline-{newest}-from-{}", at_fork(newest)),
            None => format!("from-{:016X}", fork.0),
        });
        durable_file::make_directory(&directory, self.owner)?;
        for name in &names {
            let target = name.path_in(&directory);
            fs::copy(name.path_in(&wal), &target).map_err(Error::file("copy", &target))?;
            self.owner
                .chown(&target)
                .map_err(Error::file("change the owner of", &target))?;
            durable_file::sync(&target)?;
        }
        durable_file::sync(&directory)?;
        Ok(RewindOutcome {
            divergent_wal: Some(directory),
            saved_bytes: needed,
        })
    }
}
