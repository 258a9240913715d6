//! Adapts a former primary's slots to a standby, and drops unusable copies before a promotion.
//!
//! The core decides which slots that concerns. This module marks them in the state directory, where the
//! decision survives a daemon restart.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_core::features::slots::state::SlotRecords;
use cluster_host::files;
use tokio::time::{Instant, sleep};

use super::state_file::StateFile;
use crate::{Error, Slots, durable_file, limits, sql};

/// The subdirectory of the state directory with the marker files.
const MARKERS: &str = "logical-slots";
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

    pub(super) fn slot_directory(&self, name: &str) -> PathBuf {
        self.data.join("pg_replslot").join(name)
    }

    /// Replaces the markers: `to_convert` at the next start, and `unfinished` to drop before a promotion.
    ///
    /// # Errors
    /// A file could not be written.
    pub fn mark_copies(&self, to_convert: &[String], unfinished: &[String]) -> Result<(), Error> {
        let directory = self.state_dir.join(MARKERS);
        let unfinished = unfinished.iter().map(|name| format!("{name}{UNFINISHED}"));
        let to_convert = to_convert.iter().map(|name| format!("{name}{CONVERT}"));
        let wanted: Vec<String> = to_convert.chain(unfinished).collect();
        let existing = self.markers();
        for name in existing.iter().filter(|name| !wanted.contains(name)) {
            durable_file::remove(&directory.join(name))?;
        }
        for name in wanted.iter().filter(|name| !existing.contains(name)) {
            durable_file::make_directory(&directory, self.owner)?;
            durable_file::write(&directory.join(name), b"", self.owner)?;
        }
        Ok(())
    }

    pub(super) fn unmark_unfinished(&self, name: &str) -> Result<(), Error> {
        let directory = self.state_dir.join(MARKERS);
        durable_file::remove(&directory.join(format!("{name}{UNFINISHED}")))
    }

    fn markers(&self) -> Vec<String> {
        files::names(&self.state_dir.join(MARKERS)).unwrap_or_default()
    }

    /// The names of all slots, including temporary ones and those that are being created.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn slots_on_disk(&self) -> Result<Vec<String>, Error> {
        let directory = self.data.join("pg_replslot");
        files::names(&directory).map_err(Error::file("list", &directory))
    }

    /// Converts the marked failover slots, and clears the feedback in the physical slots. Their
    /// consumers move to the new primary, where it would hold back vacuum forever.
    /// SQL could only recreate such a slot, which releases its WAL.
    pub(crate) fn prepare_for_standby(&self) -> Result<(), Error> {
        let marked = self.markers();
        for name in self.slots_on_disk()? {
            let path = self.slot_directory(&name).join("state");
            let before =
                files::if_exists(std::fs::read(&path)).map_err(Error::file("read", &path))?;
            let Some(mut state) = before.clone().and_then(StateFile::parse) else {
                continue;
            };
            state.clear_feedback();
            if marked.contains(&format!("{name}{CONVERT}")) {
                state.set_synchronized(true);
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
        let noted = self.markers();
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

    /// Drops the copies of another site's logical slots. PostgreSQL allows that for those that it has
    /// synchronized only after the promotion.
    ///
    /// # Errors
    /// The server could not list or drop a slot.
    pub async fn drop_copies(&self, known: &SlotRecords) -> Result<(), Error> {
        for slot in self.list().await? {
            if slot.is_copy || slot.logical.is_some() && known.contains_key(&slot.name) {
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
