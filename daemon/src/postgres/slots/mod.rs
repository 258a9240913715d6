//! Replication slots. Those of the members: wanted against found; of the others single steps that somebody else
//! decides.
//!
//! Every member that may be promoted has a slot for every other one, and moves it along as the
//! primary's view of that member moves, so that a failover strands nobody (hazards D20).

mod copies;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::decide::slots::SlotStep;
use cluster_core::model::Lsn;
use cluster_core::model::slots::{FoundSlot, OF_MEMBERS, PermanentSlot};

use super::options::ConfigInputs;
use super::session::Text;
use super::{Error, Postgres, sql};

/// A logical slot begins where no transaction is open that was there when it was asked for. Judgement: longer
/// ones are rare, and it is tried again.
const LOGICAL_LIMIT: Duration = Duration::from_secs(60);

/// A slot that should exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedSlot {
    /// Its name; see `MemberName::slot_name`.
    pub name: String,
    /// How far its user has come, when known; a slot in use is moved by its user only.
    pub reached: Option<Lsn>,
}

impl Postgres {
    /// Creates the slots that are missing, drops ours that nobody wants, moves idle ones along.
    pub async fn apply_slots(&self, wanted: &[WantedSlot]) -> Result<(), Error> {
        // The loop and its chores both come here; two would make the same slot.
        let _turn = self.inner.slots.lock().await;
        let limit = self.limits().statement;
        let session = self.session().await?;
        let mut found = Vec::new();
        for row in session.query(limit, sql::SLOTS, &[]).await? {
            let name: String = row.get("slot_name");
            let restart = row
                .get::<_, Option<i64>>("restart")
                .and_then(|v| u64::try_from(v).ok());
            let status: Option<String> = row.get("wal_status");
            // A lost slot keeps nothing and can never be used again; one that keeps rows on a standby for somebody
            // who followed it as a primary keeps them on the primary, too, and for ever. Both are made anew.
            let is_lost = status.as_deref() == Some("lost") || row.get("holds_rows");
            found.push((
                name,
                row.get::<_, bool>("active"),
                restart.map(Lsn),
                is_lost,
            ));
        }
        for (name, active, _, is_lost) in &found {
            let is_wanted = wanted.iter().any(|slot| slot.name == *name);
            if name.starts_with(OF_MEMBERS) && !active && (!is_wanted || *is_lost) {
                session.query(limit, sql::DROP_SLOT, &[name]).await?;
            }
        }
        for slot in wanted {
            match found
                .iter()
                .find(|(name, _, _, is_lost)| *name == slot.name && !is_lost)
            {
                None => {
                    let create = sql::CREATE_PHYSICAL_SLOT;
                    session.query(limit, create, &[&slot.name]).await?;
                }
                Some((_, false, Some(restart), _)) => {
                    if let Some(reached) = slot.reached.filter(|reached| reached > restart) {
                        let reached = reached.to_string();
                        session
                            .query(limit, sql::ADVANCE_SLOT, &[&slot.name, &reached])
                            .await?;
                    }
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Every slot but those of sessions.
    ///
    /// # Errors
    /// The server does not answer.
    pub async fn found_slots(&self) -> Result<Vec<FoundSlot>, Error> {
        let session = self.session().await?;
        let rows = session
            .query(self.limits().statement, sql::ALL_SLOTS, &[])
            .await?;
        let number = |value: Option<i64>| value.and_then(|value| u64::try_from(value).ok());
        let found = rows.iter().map(|row| {
            let logical: (Option<Text>, Option<String>) = (row.get("database"), row.get("plugin"));
            FoundSlot {
                name: row.get("name"),
                logical: logical.0.map(|name| name.0).zip(logical.1),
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
                state: match row.get::<_, bool>("in_recovery") {
                    true => None,
                    false => self.state_of_slot(row.get("name")),
                },
            }
        });
        // A copy is a temporary slot until it is whole.
        Ok(found
            .filter(|slot: &FoundSlot| slot.is_copy || !slot.is_unfinished)
            // A logical slot has no confirmed position while it is being created, which may still fail.
            .filter(|slot| {
                slot.logical.is_none() || slot.confirmed.is_some() || slot.is_lost || slot.is_copy
            })
            .collect())
    }

    /// Carries out one step.
    ///
    /// # Errors
    /// The server refuses it; its words are worth telling.
    pub async fn take_slot_step(&self, step: &SlotStep) -> Result<(), String> {
        let limit = self.limits().statement;
        let done = async {
            match step {
                SlotStep::Create(name, PermanentSlot::Logical { database, plugin }) => {
                    let session = self.connect_to(database, LOGICAL_LIMIT).await?;
                    // Creation waits for the lock of every running transaction.
                    session.batch(limit, "SET lock_timeout = 0").await?;
                    let create = match self.copies_slots_itself() {
                        true => sql::CREATE_LOGICAL_SLOT,
                        false => sql::CREATE_LONELY_SLOT,
                    };
                    session.query(LOGICAL_LIMIT, create, &[name, plugin]).await
                }
                SlotStep::Create(name, PermanentSlot::Physical) => {
                    let session = self.session().await?;
                    let create = sql::CREATE_PHYSICAL_SLOT;
                    session.query(limit, create, &[name]).await
                }
                SlotStep::Advance(name, to) => {
                    let session = self.session().await?;
                    let to = to.to_string();
                    session.query(limit, sql::ADVANCE_SLOT, &[name, &to]).await
                }
                SlotStep::Decode(name, database, to) => {
                    let session = self.connect_to(database, LOGICAL_LIMIT).await?;
                    let to = to.to_string();
                    let advance = sql::ADVANCE_SLOT;
                    session.query(LOGICAL_LIMIT, advance, &[name, &to]).await
                }
                SlotStep::Drop(name) => {
                    let session = self.session().await?;
                    session.query(limit, sql::DROP_SLOT, &[name]).await
                }
            }
        };
        done.await.map(drop).map_err(|error: Error| error.said())
    }

    /// Why this server can make no logical slot that survives a failover; by what it is to have.
    pub fn cannot_decode(&self, wanted: &ConfigInputs) -> Option<String> {
        self.cannot_decode_with(&self.wanted_parameters(wanted))
    }

    pub(super) fn cannot_decode_with(
        &self,
        parameters: &BTreeMap<String, String>,
    ) -> Option<String> {
        let is = |name: &str| parameters.get(name).map(String::as_str);
        if is("wal_level") != Some("logical") {
            let text = "needs wal_level = logical (parameters.wal_level=logical, then `clusterctl restart \
                        --pending`)";
            return Some(text.to_owned());
        }
        let has_feedback = is("hot_standby_feedback").is_some_and(is_on);
        (!has_feedback).then(|| "needs hot_standby_feedback = on".to_owned())
    }

    /// Whether a standby that starts now copies the primary's logical slots.
    pub(super) fn copies_logical_slots(&self) -> bool {
        let parameters = self.user_parameters(&self.inputs());
        self.copies_slots_itself() && self.cannot_decode_with(&parameters).is_none()
    }

    /// Whether PostgreSQL does that, or clusterd has to.
    pub fn copies_slots_itself(&self) -> bool {
        self.major().has_failover_slots()
    }
}

/// As PostgreSQL reads a switch.
fn is_on(value: &str) -> bool {
    let value = value.trim().to_ascii_lowercase();
    ["on", "true", "yes", "1"].contains(&value.as_str())
}
