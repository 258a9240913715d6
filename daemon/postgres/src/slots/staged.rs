//! A standby's staged copies of the primary's logical slots: fetching them, and installing them
//! before a start.
//!
//! They are kept below `pg_wal`. Backups leave that out, and a rewind, a clone or a restore removes
//! them together with the history that they belong to.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::base::slot::{SlotReport, name_problem};
use cluster_core::features::settings::pending::PendingRestart;
use cluster_core::features::slots::state::pending_name;
use cluster_core::{Lsn, TimelineId};
use cluster_host::files;
use cluster_host::wal::segments_in;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::state_file::{StateFile, decode};
use super::{MAX_SLOTS, configured_limit, has_logical_wal};
use crate::options::Upstream;
use crate::{ControlData, Error, Postgres, Slots, durable_file};

const DIRECTORY: &str = "pg_wal/clusterd-slots";
const SUFFIX: &str = ".json";
/// WAL is fetched for this long at a time, so that the other slots stay current.
const FETCH_TIME: Duration = Duration::from_secs(2);

/// A slot's files as they were on the primary.
#[derive(Serialize, Deserialize)]
struct StagedCopy {
    /// Why they were fetched. They may be newer than this report.
    original: SlotReport,
    /// In Base64, like the snapshot.
    state: String,
    /// A new slot has none.
    snapshot: Option<String>,
    restart: Lsn,
    is_synchronized: bool,
}

/// What a standby has for staging a copy.
pub struct StagingInputs<'a> {
    /// The primary.
    pub source: &'a Upstream,
    /// The end of this standby's WAL.
    pub received: Lsn,
    /// From where its physical slots retain WAL, if they do.
    pub retained: Option<Lsn>,
    /// The bytes that may be used for older WAL.
    pub room: u64,
}

/// The state of a staged copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staging {
    /// A consumer could resume from it.
    Complete,
    /// The primary no longer has the slot.
    Dropped,
    /// This standby has not received or does not retain the WAL at the slot's position yet.
    Early,
    /// So many bytes of older WAL remain to be fetched.
    Fetching(u64),
    /// So many bytes of older WAL do not fit.
    NoRoom(u64),
}

fn segment_start(lsn: Lsn, segment_bytes: u64) -> Lsn {
    Lsn(lsn.0 - lsn.0 % segment_bytes)
}

/// Where each segment in a directory starts.
fn starts_in(directory: &Path, segment_bytes: u64) -> Result<BTreeSet<Lsn>, Error> {
    let names = files::if_exists(segments_in(directory)).map_err(Error::file("list", directory))?;
    let names = names.into_iter().flatten();
    Ok(names.filter_map(|name| name.start(segment_bytes)).collect())
}

/// The starts of the segments from the one that contains `from` to the one before that of `until`.
fn segments_between(from: Lsn, until: Lsn, segment_bytes: u64) -> impl Iterator<Item = Lsn> {
    (from.0 / segment_bytes..until.0 / segment_bytes).map(move |number| Lsn(number * segment_bytes))
}

impl Postgres {
    /// Stages a copy of the primary's slot `original`, or brings it up to date.
    ///
    /// # Errors
    /// The primary's files could not be read, or the copy could not be written.
    pub async fn stage_slot(
        &self,
        original: &SlotReport,
        is_synchronized: bool,
        inputs: &StagingInputs<'_>,
    ) -> Result<Staging, Error> {
        let (slots, name) = (self.slots(), &original.name);
        // The name becomes part of a query and of paths.
        if let Some(why) = name_problem(name) {
            return Err(Error::source_unreachable(why));
        }
        let mut copy = slots.staged_copy(name).filter(|copy| {
            copy.is_synchronized == is_synchronized && copy.original.can_stand_for(original)
        });
        if copy
            .as_ref()
            .is_none_or(|copy| copy.original.restart != original.restart)
        {
            let Some(files) = self.remote().slot_files(inputs.source, name).await? else {
                return Ok(Staging::Dropped);
            };
            let (restart, state) = (Lsn(files.restart), files.state.unwrap_or_default());
            let file = decode(&state).and_then(StateFile::parse);
            let positions = file.and_then(|file| file.positions());
            // Otherwise a failover could leave the copy beyond the end of WAL. An older one stays valid.
            if positions.is_some_and(|it| it.0 == restart && it.1 <= inputs.received) {
                let newer = StagedCopy {
                    original: original.clone(),
                    state,
                    snapshot: files.snapshot,
                    restart,
                    is_synchronized,
                };
                slots.store_copy(name, &newer)?;
                copy = Some(newer);
            }
        }
        match copy.zip(inputs.retained) {
            Some((copy, retained)) => self.fetch_older_wal(copy.restart, retained, inputs).await,
            None => Ok(Staging::Early),
        }
    }

    /// Fetches the WAL before `retained`, which a new clone lacks and a restartpoint may remove.
    async fn fetch_older_wal(
        &self,
        from: Lsn,
        retained: Lsn,
        inputs: &StagingInputs<'_>,
    ) -> Result<Staging, Error> {
        if from >= retained {
            return Ok(Staging::Complete);
        }
        let (size, directory) = (
            self.control().segment_bytes().await?,
            self.slots().staging_directory(),
        );
        let staged = starts_in(&directory, size)?;
        let missing = segments_between(from, retained, size).filter(|it| !staged.contains(it));
        let missing: Vec<Lsn> = missing.collect();
        let mut left = missing.len() as u64 * size;
        if left == 0 {
            return Ok(Staging::Complete);
        } else if left > inputs.room {
            return Ok(Staging::NoRoom(left));
        }
        let listed = self.remote().segments(inputs.source).await?;
        let (began, mut timeline) = (Instant::now(), None);
        for start in missing {
            if began.elapsed() > FETCH_TIME {
                return Ok(Staging::Fetching(left));
            }
            // PostgreSQL decodes a segment in which the timeline changes from the newer file.
            let name = listed.iter().rfind(|name| name.start(size) == Some(start));
            let removed =
                || Error::source_unreachable(format!("its WAL at {start} has been removed"));
            let name = *name.ok_or_else(removed)?;
            if timeline.replace(name.timeline) != Some(name.timeline) {
                self.fetch_histories(name.timeline, inputs.source).await?;
            }
            let content = self.remote().read_segment(inputs.source, name, size);
            let content = content.await?.ok_or_else(removed)?;
            let (path, owner) = (name.path_in(&directory), self.owner());
            durable_file::blocking(move || durable_file::write(&path, &content, owner)).await??;
            left -= size;
        }
        Ok(Staging::Complete)
    }

    /// Fetches the history files of this server's ancestors back to `oldest`, which a clone lacks. After a
    /// promotion it may archive their segments, and an archive is unusable without their history.
    async fn fetch_histories(&self, oldest: TimelineId, source: &Upstream) -> Result<(), Error> {
        let wal = self.wal();
        let Some(&first) = wal.real_timelines()?.first() else {
            return Ok(());
        };
        // Newest first, because a promotion fills any gap with a placeholder.
        let ancestors = wal.history_of(first)?.into_iter().rev().map(|it| it.parent);
        for timeline in ancestors.filter(|it| *it >= oldest && *it > TimelineId::FIRST) {
            let Some(content) = self.remote().read_history(source, timeline).await? else {
                break;
            };
            let (name, wal, owner) = (timeline.history_file(), wal.path(), self.owner());
            let write = move || {
                let done = wal.join(format!("archive_status/{name}.done"));
                durable_file::write(&done, b"", owner)?;
                durable_file::write(&wal.join(name), &content, owner)
            };
            durable_file::blocking(write).await??;
        }
        Ok(())
    }

    /// Removes the staged copies other than `wanted`, and the WAL that none of the rest needs.
    ///
    /// # Errors
    /// A file could not be removed.
    pub async fn retain_staged_slots(&self, wanted: &[&str]) -> Result<(), Error> {
        let slots = self.slots();
        for name in slots.staged_names() {
            if !wanted.contains(&name.as_str()) {
                durable_file::remove(&slots.staged_path(&name))?;
            }
        }
        let directory = slots.staging_directory();
        let Some(oldest) = slots.oldest_staged() else {
            return slots.clear_staged();
        };
        let size = self.control().segment_bytes().await?;
        for name in segments_in(&directory).map_err(Error::file("list", &directory))? {
            if name.start(size) < Some(segment_start(oldest, size)) {
                durable_file::remove(&name.path_in(&directory))?;
            }
        }
        Ok(())
    }

    /// Installs the staged copies in `pg_replslot`, while the server is stopped. They are used up in any
    /// case, so that a promotion waits for only one restart.
    pub(crate) fn install_staged_slots(&self, control: &ControlData) -> Result<(), Error> {
        let slots = self.slots();
        let installed = self.install_each_slot(control);
        slots.clear_staged().and(installed)
    }

    fn install_each_slot(&self, control: &ControlData) -> Result<(), Error> {
        let (slots, parameters) = (self.slots(), self.config().current_parameters());
        let names = slots.staged_names();
        // With a lower `wal_level`, a logical slot would prevent the server from starting.
        if names.is_empty() || !has_logical_wal(&parameters) {
            return Ok(());
        }
        let (size, wal) = (control.wal_segment_bytes, self.wal().path());
        slots.install_staged_wal(&wal)?;
        let present = starts_in(&wal, size)?;
        for name in names {
            let existing = slots.slots_on_disk()?;
            let fits = existing.contains(&name)
                || existing.len() < configured_limit(&parameters, MAX_SLOTS);
            let copy = slots.staged_copy(&name).filter(|copy| {
                let mut needed = segments_between(copy.restart, control.redo, size);
                fits && needed.all(|start| present.contains(&start))
            });
            let is_installed = match copy {
                Some(copy) => {
                    slots.install_copy(&name, &copy, self.config().copies_logical_slots())?
                }
                None => false,
            };
            if is_installed {
                tracing::info!(
                    slot = name,
                    "installed a copy of the primary's logical slot"
                );
            } else {
                tracing::warn!(slot = name, "discarding an unusable copy of a logical slot");
            }
        }
        Ok(())
    }
}

impl Slots {
    fn staging_directory(&self) -> PathBuf {
        self.data.join(DIRECTORY)
    }

    fn staged_path(&self, name: &str) -> PathBuf {
        self.staging_directory().join(format!("{name}{SUFFIX}"))
    }

    /// The sorted names of the staged copies.
    pub fn staged_names(&self) -> Vec<String> {
        let files = files::names(&self.staging_directory()).unwrap_or_default();
        let names = files.iter().filter_map(|name| name.strip_suffix(SUFFIX));
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        self.has_staged.store(!names.is_empty(), Ordering::Release);
        names
    }

    /// `None` also for a damaged copy, which is then fetched again.
    fn staged_copy(&self, name: &str) -> Option<StagedCopy> {
        serde_json::from_slice(&std::fs::read(self.staged_path(name)).ok()?).ok()
    }

    fn staged_copies(&self) -> impl Iterator<Item = StagedCopy> {
        let names = self.staged_names().into_iter();
        names.filter_map(|name| self.staged_copy(&name))
    }

    /// The position from which the staged copies need this standby to retain WAL.
    pub fn oldest_staged(&self) -> Option<Lsn> {
        self.staged_copies().map(|copy| copy.restart).min()
    }

    /// The staged copies that PostgreSQL will not replace, as changes that wait for a restart.
    pub fn pending_restart(&self) -> Vec<PendingRestart> {
        let waiting = self.staged_copies().filter(|copy| !copy.is_synchronized);
        let change = |copy: StagedCopy| PendingRestart {
            name: pending_name(&copy.original.name),
            from: "staged".to_owned(),
            to: "installed".to_owned(),
            is_held: false,
        };
        waiting.map(change).collect()
    }

    fn store_copy(&self, name: &str, copy: &StagedCopy) -> Result<(), Error> {
        // Not its parents: the data directory may have been moved away meanwhile.
        let directory = self.staging_directory();
        let wal = self.data.join("pg_wal");
        wal.metadata().map_err(Error::file("read", &wal))?;
        durable_file::make_directory(&directory, self.owner)?;
        let json = self.state_dir.encode(name, copy)?;
        durable_file::write(&self.staged_path(name), &json, self.owner)?;
        self.has_staged.store(true, Ordering::Release);
        Ok(())
    }

    /// Removes all staged copies.
    ///
    /// # Errors
    /// A file could not be removed.
    pub fn clear_staged(&self) -> Result<(), Error> {
        self.has_staged.store(false, Ordering::Release);
        let directory = self.staging_directory();
        files::remove_tree(&directory).map_err(Error::file("remove", &directory))
    }

    fn install_staged_wal(&self, wal: &Path) -> Result<(), Error> {
        let directory = self.staging_directory();
        for name in segments_in(&directory).map_err(Error::file("list", &directory))? {
            let path = name.path_in(wal);
            if path.exists() {
                continue;
            }
            // Archiving it is not this member's task, even as the primary.
            let done = wal.join(format!("archive_status/{name}.done"));
            durable_file::write(&done, b"", self.owner)?;
            let renamed = std::fs::rename(name.path_in(&directory), &path);
            renamed.map_err(Error::file("install", &path))?;
        }
        durable_file::sync(wal)
    }

    /// Replaces any slot of this name, which was not usable. Returns false if the copy is damaged.
    fn install_copy(
        &self,
        name: &str,
        copy: &StagedCopy,
        synchronizes: bool,
    ) -> Result<bool, Error> {
        let Some(mut state) = decode(&copy.state).and_then(StateFile::parse) else {
            return Ok(false);
        };
        state.set_synchronized(copy.is_synchronized && synchronizes);
        if let Some(snapshot) = &copy.snapshot {
            let Some(snapshot) = decode(snapshot) else {
                return Ok(false);
            };
            let (high, low) = (copy.restart.0 >> 32, copy.restart.0 & 0xFFFF_FFFF);
            let path = format!("pg_logical/snapshots/{high:X}-{low:X}.snap");
            durable_file::write(&self.data.join(&path), &snapshot, self.owner)?;
        }
        let directory = self.slot_directory(name);
        if directory.exists() {
            durable_file::write(&directory.join("state"), &state.into_bytes(), self.owner)?;
        } else {
            // A slot directory without a state file prevents startup, but PostgreSQL removes one
            // whose name ends in `.tmp`.
            let temporary = self.slot_directory(&format!("{name}.tmp"));
            durable_file::make_directory(&temporary, self.owner)?;
            durable_file::write(&temporary.join("state"), &state.into_bytes(), self.owner)?;
            let renamed = std::fs::rename(&temporary, &directory)
                .and_then(|()| files::sync_parent(&directory));
            renamed.map_err(Error::file("install", &directory))?;
        }
        self.unmark_unfinished(name)?;
        Ok(true)
    }
}
