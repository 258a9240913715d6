//! Changes slot files before a start: installs the primary's logical slots before PostgreSQL 17, and
//! adapts a former primary's slots to a standby.
//!
//! The core decides which copies are needed and which are usable. This module stages them in the
//! state directory, where they survive a daemon restart.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_core::model::cluster::parameters::PendingRestart;
use cluster_core::model::replication::slots::{MEMBER_SLOT_PREFIX, name_problem, pending_name};
use cluster_host::files;
use tokio::time::{Instant, sleep};

use super::state_file::StateFile;
use super::{MAX_SLOTS, configured_limit, logical_slot_problem_with};
use crate::{Error, Slots, durable_file, limits, sql};

/// The subdirectory of the state directory with one file per staged slot.
const STAGING_DIR: &str = "logical-slots";
/// The suffix of an empty marker file: the slot exists here, but its consumer would miss changes.
const UNFINISHED: &str = ".unfinished";
/// The suffix of an empty marker file: the slot becomes a synchronized copy at the next start.
const CONVERT: &str = ".convert";
/// How long to wait for a terminated session to release a slot. Short, because it delays a
/// promotion.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);

impl Slots {
    /// The slot's state file, in Base64. PostgreSQL replaces the file atomically.
    pub(crate) fn state_of_slot(&self, name: &str) -> Option<String> {
        if self.binaries.major().has_failover_slots() {
            return None;
        }
        let bytes = std::fs::read(self.slot_directory(name).join("state")).ok()?;
        Some(BASE64_STANDARD.encode(bytes))
    }

    fn slot_directory(&self, name: &str) -> PathBuf {
        self.data.join("pg_replslot").join(name)
    }

    /// Replaces the staged slots: `to_install` and `to_convert` at the next start, and `unfinished` to
    /// drop before a promotion. Returns whether the pending restarts have changed.
    ///
    /// # Errors
    /// A file could not be written.
    pub fn stage_copies(
        &self,
        to_install: &BTreeMap<String, String>,
        to_convert: &[String],
        unfinished: &[String],
    ) -> Result<bool, Error> {
        let has_changed = !self.staged_slots().iter().eq(to_install.keys());
        let directory = self.state_dir.join(STAGING_DIR);
        let unfinished = unfinished
            .iter()
            .map(|name| (format!("{name}{UNFINISHED}"), ""));
        let to_install = to_install
            .iter()
            .map(|(name, state)| (name.clone(), state.as_str()));
        let to_convert = to_convert
            .iter()
            .map(|name| (format!("{name}{CONVERT}"), ""));
        let wanted: BTreeMap<String, &str> =
            to_install.chain(to_convert).chain(unfinished).collect();
        let existing = self.staged_slot_files();
        for name in existing.iter().filter(|name| !wanted.contains_key(*name)) {
            durable_file::remove(&directory.join(name))?;
        }
        if wanted.is_empty() {
            return Ok(has_changed);
        }
        durable_file::make_directory(&directory, self.owner)?;
        for (name, text) in wanted {
            let path = directory.join(name);
            if durable_file::read(&path)?.as_deref() != Some(text) {
                durable_file::write(&path, text.as_bytes(), self.owner)?;
            }
        }
        Ok(has_changed)
    }

    fn staged_slot_files(&self) -> Vec<String> {
        files::names(&self.state_dir.join(STAGING_DIR)).unwrap_or_default()
    }

    /// The sorted names of the slots to install. Markers, and temporary files left by a crash, do not
    /// have a valid slot name.
    fn staged_slots(&self) -> Vec<String> {
        let mut names = self.staged_slot_files();
        names.retain(|name| name_problem(name).is_none());
        names.sort();
        names
    }

    /// The staged slots, as changes that wait for a restart.
    pub(crate) fn pending_restart(&self) -> Vec<PendingRestart> {
        let waiting = self.staged_slots().into_iter().map(|name| PendingRestart {
            name: pending_name(&name),
            from: "missing".to_owned(),
            to: "copied from the primary".to_owned(),
            is_held: false,
        });
        waiting.collect()
    }

    /// Installs the staged slots in `pg_replslot` before a start. Existing slots are kept.
    pub(crate) fn install_copies(
        &self,
        parameters: &BTreeMap<String, String>,
    ) -> Result<(), Error> {
        for name in self.staged_slots() {
            let directory = self.slot_directory(&name);
            if directory.exists() {
                continue;
            }
            // With a lower `wal_level` or without room, the slot would prevent the server from starting.
            if logical_slot_problem_with(parameters).is_some()
                || self.slots_on_disk()?.len() >= configured_limit(parameters, MAX_SLOTS)
            {
                return Ok(());
            }
            let staged_file = self.state_dir.join(STAGING_DIR).join(&name);
            let text = durable_file::read_lossy(&staged_file)?.unwrap_or_default();
            let Some(state) = BASE64_STANDARD.decode(text).ok().and_then(StateFile::parse) else {
                tracing::warn!(slot = name, "discarding a damaged copy of a logical slot");
                durable_file::remove(&staged_file)?;
                continue;
            };
            let marker = self
                .state_dir
                .join(STAGING_DIR)
                .join(format!("{name}{UNFINISHED}"));
            durable_file::write(&marker, b"", self.owner)?;
            // A slot directory without a state file prevents startup, but PostgreSQL removes one
            // whose name ends in `.tmp`.
            let temporary = self.slot_directory(&format!("{name}.tmp"));
            durable_file::make_directory(&temporary, self.owner)?;
            durable_file::write(&temporary.join("state"), &state.into_bytes(), self.owner)?;
            let renamed = std::fs::rename(&temporary, &directory)
                .and_then(|()| files::sync(&self.data.join("pg_replslot")));
            renamed.map_err(Error::file("install", &directory))?;
            durable_file::remove(&staged_file)?;
            tracing::info!(
                slot = name,
                "installed a copy of the primary's logical slot"
            );
        }
        Ok(())
    }

    fn slots_on_disk(&self) -> Result<Vec<String>, Error> {
        let directory = self.data.join("pg_replslot");
        files::names(&directory).map_err(Error::file("list", &directory))
    }

    /// Converts the staged failover slots, and clears the feedback in the physical slots that we
    /// manage. Their consumers move to the new primary, where it would hold back vacuum forever.
    /// SQL could only recreate such a slot, which releases its WAL.
    pub(crate) fn prepare_for_standby(&self, permanent: &[String]) -> Result<(), Error> {
        let staged = self.staged_slot_files();
        for name in self.slots_on_disk()? {
            let path = self.slot_directory(&name).join("state");
            let before =
                files::if_exists(std::fs::read(&path)).map_err(Error::file("read", &path))?;
            let Some(mut state) = before.clone().and_then(StateFile::parse) else {
                continue;
            };
            if name.starts_with(MEMBER_SLOT_PREFIX) || permanent.contains(&name) {
                state.clear_feedback();
            }
            if staged.contains(&format!("{name}{CONVERT}")) {
                state.mark_synchronized();
            }
            let after = state.into_bytes();
            if before.as_ref() != Some(&after) {
                durable_file::write(&path, &after, self.owner)?;
            }
        }
        Ok(())
    }

    /// Drops incomplete slot copies before a promotion. A consumer notices a missing slot and
    /// resynchronizes, but would silently miss changes with an incomplete one.
    ///
    /// # Errors
    /// The server could not drop a slot.
    pub async fn drop_unfinished(&self) -> Result<(), Error> {
        let noted = self.staged_slot_files();
        for name in noted
            .iter()
            .filter_map(|name| name.strip_suffix(UNFINISHED))
        {
            tracing::warn!(
                slot = name,
                "dropping incomplete logical slot before the promotion: its consumer would \
                 miss changes"
            );
            self.force_drop_slot(name).await?;
        }
        Ok(())
    }

    /// Drops the slots that PostgreSQL synchronized, which it allows only after the promotion.
    ///
    /// # Errors
    /// The server could not list or drop a slot.
    pub async fn drop_synchronized(&self) -> Result<(), Error> {
        for slot in self.list().await? {
            if slot.is_copy {
                tracing::warn!(
                    slot = slot.name.as_str(),
                    "dropping a logical slot of the replaced site: its consumer could miss changes"
                );
                self.force_drop_slot(&slot.name).await?;
            }
        }
        Ok(())
    }

    /// Terminates the slot's user first. That can only be clusterd, which may be advancing the
    /// slot.
    async fn force_drop_slot(&self, name: &str) -> Result<(), Error> {
        let session = self.sessions.shared().await?;
        let limit = limits::STATEMENT;
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            session
                .query(limit, sql::TERMINATE_SLOT_USER, &[&name])
                .await?;
            let dropped = session
                .query(limit, sql::DROP_SLOT_IF_EXISTS, &[&name])
                .await;
            match dropped {
                Err(_) if Instant::now() < deadline => sleep(RELEASE_TIMEOUT / 50).await,
                other => return other.map(drop),
            }
        }
    }
}
