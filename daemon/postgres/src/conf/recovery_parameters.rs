//! Lowers the parameters that recovery requires to be at least the primary's, such as
//! `max_connections`, with one run of `postgres --single`.
//!
//! Recovery also enforces the values recorded in older WAL. After a clean shutdown, recovery starts
//! after the record with the lower values, so they can be used. Otherwise the server must start
//! with its previous values.

use std::collections::BTreeMap;

use cluster_core::model::{Lsn, TimelineId};

use crate::datadir::control_data::{ControlData, RecoveryParameters, recovery_default};
use crate::datadir::state::STANDBY_SIGNAL;
use crate::options::{ConfigInputs, Gate};
use crate::{ConfigFiles, Error, Postgres, durable_file};

impl Postgres {
    /// Records in WAL the lower values that `inputs` give to the recovery parameters
    /// (`docs/internals/design.md`, section 5). Returns the new end of WAL.
    ///
    /// The caller must hold a valid grant, and this directory must have been the previous epoch's
    /// primary. On any other, the run would create a second history of the same timeline.
    ///
    /// Single-user mode refuses a directory with `standby.signal`, so the file is removed for the
    /// run, during which no connections are accepted. If the run is killed, the next start
    /// recreates the file.
    ///
    /// # Errors
    /// The server was not cleanly shut down as a primary, its WAL does not end at `start`, or
    /// PostgreSQL rejects the values. Rejected values are remembered, and the next start uses those
    /// of the last successful start.
    pub async fn lower_parameters(
        &self,
        inputs: &ConfigInputs,
        timeline: TimelineId,
        start: Lsn,
    ) -> Result<Lsn, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        self.state_dir().require_no_marker()?;
        let end = self.clean_end(timeline).await?;
        if end != start {
            let why = format!("its WAL ends at {end} instead of {start}");
            return Err(Error::Unusable { why });
        }
        let closed = ConfigInputs {
            gate: Gate::Closed,
            ..inputs.clone()
        };
        self.config().write(&closed)?;
        self.data().block_starts();
        durable_file::remove(&self.data().join(STANDBY_SIGNAL))?;
        // Uses the normal configuration: WAL also records `wal_level` and `track_commit_timestamp`,
        // and lowering those would lose logical slots and commit timestamps.
        let args = self.config().server_arguments(&RecoveryParameters::new());
        let result = self.tools().run_single_user(args).await;
        self.data().write_standby_signal()?;
        if let Err(Error::ToolFailed { output, .. }) = &result {
            self.config().note_refused(&closed, output)?;
        }
        result?;
        let end = self.clean_end(timeline).await?;
        // Recovery now starts after the new record, so older values no longer apply.
        self.config()
            .store_recovery_parameters(&RecoveryParameters::new())?;
        Ok(end)
    }

    /// The end of WAL of a primary that was shut down cleanly.
    async fn clean_end(&self, timeline: TimelineId) -> Result<Lsn, Error> {
        let control = self.control().read().await?;
        if control.state != "shut down" || control.checkpoint_timeline != timeline {
            let (state, actual_timeline) = (&control.state, control.checkpoint_timeline);
            let why = format!(
                "expected a cleanly shut down primary, but the state is `{state}` on timeline {actual_timeline}"
            );
            return Err(Error::Unusable { why });
        }
        self.end_of_wal_on_disk(control.checkpoint, timeline).await
    }
}

impl ConfigFiles {
    /// The minimum value of each recovery parameter for the next start.
    pub(crate) fn minimum_recovery_parameters(&self, control: &ControlData) -> RecoveryParameters {
        let mut minimum = control.recovery_parameters.clone();
        if !control.is_clean() {
            let previous = self.last_recovery_parameters();
            for (name, minimum) in &mut minimum {
                *minimum = (*minimum).max(previous.get(*name).copied().unwrap_or(0));
            }
        }
        minimum
    }

    /// The recovery parameters that are configured below their minimum, with the configured values.
    pub(crate) fn lowered_parameters(&self, minimum: &RecoveryParameters) -> RecoveryParameters {
        let wanted = self.current_parameters();
        let mut lowered = BTreeMap::new();
        for (name, minimum) in minimum {
            let configured = match wanted.get(*name) {
                Some(value) => value.parse::<u32>().ok(),
                // A parameter that is no longer set returns to its default.
                None => Some(recovery_default(name, self.binaries.major())),
            };
            if let Some(configured) = configured.filter(|configured| configured < minimum) {
                lowered.insert(*name, configured);
            }
        }
        lowered
    }
}
