//! Replication slots: reconciles the members' slots, and executes the steps that the core decides
//! for permanent slots.
//!
//! Every promotable member keeps a slot for each other member and advances it to the position that
//! the primary sees, so that no standby lacks WAL after a failover.

mod copies;
mod failover_option;
mod handover;
pub(crate) mod parameters;
mod remote;
mod staged;
mod state_file;

pub use staged::{Staging, StagingInputs};

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cluster_core::Lsn;
use cluster_core::base::slot::{MEMBER_SLOT_PREFIX, SlotReport};
use cluster_core::features::slots::member::SlotStep;
use cluster_core::features::slots::state::{ObservedSlot, PermanentSlot, ReplicationCapacity};
use parking_lot::Mutex;
use tokio_postgres::error::SqlState;

use crate::options::ConfigInputs;
use crate::parameters::host::is_true;
use crate::session::Text;
use crate::{Binaries, ConfigFiles, DataDir, Error, Owner, Sessions, StateDir, limits, sql};

/// Creating a logical slot waits for all running transactions. Longer ones are rare, and creation
/// is retried.
const LOGICAL_LIMIT: Duration = Duration::from_secs(60);

const MAX_SLOTS: &str = "max_replication_slots";

/// A slot that should exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedSlot {
    /// Its name; see `MemberName::slot_name`.
    pub name: String,
    /// The position before which its member needs no WAL, if known. An active slot is advanced only
    /// by its consumer.
    pub reached: Option<Lsn>,
    /// Its member is the primary.
    pub is_for_primary: bool,
}

impl WantedSlot {
    /// The oldest WAL that the member may need from a server whose last restartpoint began at
    /// `redo`. A rewound primary replays from the last common checkpoint, which is no older.
    fn needs_wal_from(&self, redo: Lsn) -> Option<Lsn> {
        let reached = self.reached?;
        Some(if self.is_for_primary {
            reached.min(redo)
        } else {
            reached
        })
    }
}

/// Maintains the server's replication slots.
#[derive(Clone)]
pub struct Slots {
    binaries: Binaries,
    owner: Owner,
    state_dir: StateDir,
    data: DataDir,
    sessions: Sessions,
    /// Serializes the reconciliation of slots.
    lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while a logical slot is advanced, which only one session can do.
    decoding: Arc<tokio::sync::Mutex<()>>,
    has_staged: Arc<AtomicBool>,
    final_slots: Arc<Mutex<Option<Vec<SlotReport>>>>,
}

impl Slots {
    pub(crate) fn new(
        binaries: &Binaries,
        owner: Owner,
        state_dir: &StateDir,
        data: &DataDir,
        sessions: &Sessions,
    ) -> Self {
        Self {
            binaries: binaries.clone(),
            owner,
            state_dir: state_dir.clone(),
            data: data.clone(),
            sessions: sessions.clone(),
            lock: Arc::default(),
            decoding: Arc::default(),
            has_staged: Arc::default(),
            final_slots: Arc::default(),
        }
    }

    /// Creates missing member slots, drops obsolete ones and advances idle ones.
    pub async fn apply(&self, wanted: &[WantedSlot]) -> Result<(), Error> {
        // The member loop and the background tasks both call this, and could create the same slot
        // twice.
        let _lock = self.lock.lock().await;
        let limit = limits::STATEMENT;
        let session = self.sessions.shared().await?;
        let mut missing: Vec<_> = wanted.iter().map(|slot| &slot.name).collect();
        let mut behind = Vec::new();
        for row in session.query(limit, sql::SLOTS, &[]).await? {
            let name: String = row.get("slot_name");
            let lsn = |value: i64| Lsn(value.unsigned_abs());
            let restart = row.get::<_, Option<i64>>("restart").map(lsn);
            let redo = lsn(row.get("redo"));
            let slot = wanted.iter().find(|slot| slot.name == name);
            let needed = slot.and_then(|slot| slot.needs_wal_from(redo));
            // Two kinds of slots are recreated. A lost slot can never be used again. An idle slot
            // on a standby that still has an xmin from a former cascading standby would hold back vacuum
            // on the primary forever. It stays while its member needs WAL that a new slot would release.
            let loses_nothing =
                slot.is_some_and(|slot| slot.is_for_primary) || restart.max(needed) >= Some(redo);
            let is_unusable = row.get::<_, Option<&str>>("wal_status") == Some("lost")
                || (row.get("has_stale_xmin") && loses_nothing);
            let is_idle = !row.get::<_, bool>("active");
            if is_idle && name.starts_with(MEMBER_SLOT_PREFIX) && (slot.is_none() || is_unusable) {
                session.query(limit, sql::DROP_SLOT, &[&name]).await?;
                continue;
            }
            missing.retain(|other| **other != name);
            if let Some((needed, restart)) = needed.zip(restart)
                && is_idle
                && needed > restart
            {
                behind.push((name, needed.to_string()));
            }
        }
        for name in missing {
            // A lack of room is reported by a check, and must not hold up a promotion.
            if let Err(error) = session
                .query(limit, sql::CREATE_PHYSICAL_SLOT, &[name])
                .await
                && error.sql_state() != Some(&SqlState::CONFIGURATION_LIMIT_EXCEEDED)
            {
                return Err(error);
            }
        }
        for (name, to) in &behind {
            session.query(limit, sql::ADVANCE_SLOT, &[name, to]).await?;
        }
        Ok(())
    }

    /// All slots except the temporary ones of sessions.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn list(&self) -> Result<Vec<ObservedSlot>, Error> {
        let rows = self
            .sessions
            .query(limits::STATEMENT, sql::ALL_SLOTS, &[])
            .await?;
        let number = |value: Option<i64>| value.and_then(|value| u64::try_from(value).ok());
        let found = rows.iter().map(|row| {
            let logical: (Option<Text>, Option<String>) = (row.get("database"), row.get("plugin"));
            ObservedSlot {
                name: row.get("name"),
                logical: logical.0.map(|name| name.0).zip(logical.1),
                is_two_phase: row.get("two_phase"),
                is_active: row.get("active"),
                restart: number(row.get("restart")).map(Lsn),
                kept_bytes: number(row.get("kept")).unwrap_or(0),
                is_lost: row.get("lost"),
                has_failover: row.get("failover"),
                is_copy: row.get("synced"),
                is_unfinished: row.get("temporary"),
                confirmed: number(row.get("confirmed")).map(Lsn),
                catalog_xmin: row
                    .get::<_, Option<String>>("catalog_xmin")
                    .and_then(|xid| xid.parse().ok()),
                has_snapshot: row.get("has_snapshot"),
                lacks_wal: row.get("lacks_wal"),
                state: if row.get::<_, bool>("in_recovery") {
                    None
                } else {
                    self.state_of_slot(row.get("name"))
                },
            }
        });
        // A synchronized copy is a temporary slot until it is complete.
        Ok(found
            .filter(|slot: &ObservedSlot| slot.is_copy || !slot.is_unfinished)
            // A logical slot has no confirmed position while it is being created, which may still fail.
            .filter(|slot| {
                slot.logical.is_none() || slot.confirmed.is_some() || slot.is_lost || slot.is_copy
            })
            .collect())
    }

    /// The limits for slots and WAL senders, and their use.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn capacity(&self, config: &ConfigFiles) -> Result<ReplicationCapacity, Error> {
        let row = self
            .sessions
            .query_one(limits::STATEMENT, sql::REPLICATION_CAPACITY, &[])
            .await?;
        let parameters = config.current_parameters();
        let count = |column: &str| row.get::<_, i32>(column).unsigned_abs() as usize;
        let limit = |name: &str| count(name).min(configured_limit(&parameters, name));
        Ok(ReplicationCapacity {
            max_slots: limit(MAX_SLOTS),
            slots: count("slots"),
            max_senders: limit("max_wal_senders"),
            client_senders: count("client_senders"),
        })
    }

    /// The name and database of each disabled subscription that still has a slot on its publisher.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn disabled_subscriptions(&self) -> Result<Vec<String>, Error> {
        let query = sql::DISABLED_SUBSCRIPTIONS;
        let rows = self.sessions.query(limits::STATEMENT, query, &[]).await?;
        Ok(rows.iter().map(|row| row.get::<_, Text>(0).0).collect())
    }

    /// Executes one step. Those that run a client program are left to [`crate::Postgres`].
    ///
    /// # Errors
    /// The server refused or did not respond.
    pub async fn apply_step(&self, step: &SlotStep) -> Result<(), Error> {
        self.apply_step_within(step, LOGICAL_LIMIT).await
    }

    /// Like [`Slots::apply_step`], with a time limit for advancing a logical slot.
    ///
    /// # Errors
    /// The server refused or did not respond.
    pub async fn apply_step_within(
        &self,
        step: &SlotStep,
        decoding: Duration,
    ) -> Result<(), Error> {
        let limit = limits::STATEMENT;
        let result = async {
            match step {
                SlotStep::Create(name, PermanentSlot::Logical { database, plugin }) => {
                    let session = self.sessions.connect_to(database, LOGICAL_LIMIT).await?;
                    // Creation waits for the lock of every running transaction.
                    session.batch(limit, "SET lock_timeout = 0").await?;
                    let create = if self.binaries.major().has_failover_slots() {
                        sql::CREATE_LOGICAL_SLOT
                    } else {
                        sql::CREATE_LOCAL_LOGICAL_SLOT
                    };
                    session.query(LOGICAL_LIMIT, create, &[name, plugin]).await
                }
                SlotStep::Create(name, PermanentSlot::Physical) => {
                    let create = sql::CREATE_PHYSICAL_SLOT;
                    self.sessions.query(limit, create, &[name]).await
                }
                SlotStep::Advance(name, to) => {
                    let to = to.to_string();
                    self.sessions
                        .query(limit, sql::ADVANCE_SLOT, &[name, &to])
                        .await
                }
                SlotStep::Decode(name, database, to) => {
                    let _lock = self.decoding.lock().await;
                    let session = self.sessions.connect_to(database, decoding).await?;
                    let to = to.to_string();
                    let advance = sql::ADVANCE_SLOT;
                    session.query(decoding, advance, &[name, &to]).await
                }
                SlotStep::Drop(name) => self.sessions.query(limit, sql::DROP_SLOT, &[name]).await,
                SlotStep::Stage { .. } | SlotStep::EnableFailover(..) => Ok(Vec::new()),
            }
        };
        result.await.map(drop)
    }
}

impl ConfigFiles {
    /// Why a server configured with `wanted` cannot have logical slots that survive a failover, if
    /// it cannot.
    pub fn logical_slot_problem(&self, wanted: &ConfigInputs) -> Option<String> {
        logical_slot_problem_with(&self.wanted_parameters(wanted))
    }

    /// Whether a server that starts now can have logical slots.
    pub fn has_logical_wal(&self) -> bool {
        has_logical_wal(&self.current_parameters())
    }

    /// Whether PostgreSQL's slot synchronization is enabled for a standby that starts now.
    pub(crate) fn copies_logical_slots(&self) -> bool {
        let parameters = self.current_parameters();
        self.binaries.major().has_failover_slots()
            && logical_slot_problem_with(&parameters).is_none()
    }
}

fn has_logical_wal(parameters: &BTreeMap<String, String>) -> bool {
    let level = parameters.get("wal_level");
    level.is_some_and(|level| level.eq_ignore_ascii_case("logical"))
}

pub(crate) fn logical_slot_problem_with(parameters: &BTreeMap<String, String>) -> Option<String> {
    let value_of = |name: &str| parameters.get(name).map(String::as_str);
    if !has_logical_wal(parameters) {
        let text = "requires wal_level = logical (set parameters.wal_level=logical, then run \
         `clusterctl restart --pending`)";
        return Some(text.to_owned());
    }
    let has_feedback = value_of("hot_standby_feedback").is_some_and(is_true);
    (!has_feedback).then(|| "requires hot_standby_feedback = on".to_owned())
}

/// The configured value of a limit, or no limit if it is not a decimal number.
fn configured_limit(parameters: &BTreeMap<String, String>, name: &str) -> usize {
    let value = parameters.get(name).and_then(|value| value.parse().ok());
    value.unwrap_or(usize::MAX)
}
