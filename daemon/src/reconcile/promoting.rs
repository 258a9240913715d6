//! Becoming the primary of an epoch, once: `used` durable, guard armed, promoted, prepared, told.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::decide::rule_setter::first_value;
use cluster_core::model::view::Durable;
use cluster_core::model::{ClusterState, Epoch, Lsn, MemberName, TimelineId};
use tokio::time::{sleep, timeout};

use crate::board::LeaseView;
use crate::lease::now;
use crate::postgres::ConfigInputs;
use crate::raft::AppliedState;

use super::act::{Actor, Context, Done, Error, STEP, doing};
use super::neighbours::wanted_slots;
use super::observe::process_set;

/// A server that another member takes over from starts again after this at the latest. Judgement: most hand-overs are
/// through, and nobody misses a standby for so short a time.
const TAKEOVER_PASSES: Duration = Duration::from_millis(250);

/// Clients come back to the new primary first, all at once. Judgement: a few attempts of each.
const CLIENTS_FIRST: Duration = Duration::from_millis(100);

/// The leader activates a new primary within this when nobody has to confirm its start, or who has to is there.
const ACTIVATED_SOON: Duration = Duration::from_millis(150);

/// What failed of `[bootstrap]` is tried again after this. Judgement: somebody has to correct it.
const BOOTSTRAP_AGAIN: Duration = Duration::from_secs(5);

/// A promotion that takes longer is given up: the epoch is used.
const PROMOTE_LIMIT: Duration = Duration::from_secs(30);

/// Why a grant is given back that the operator's own program did not want.
pub(super) const REFUSED: &str = "pre_promote refused it";

impl Actor {
    /// `used` durable, guard armed, promote; the order is the point.
    pub(super) async fn promote(
        &self,
        epoch: Epoch,
        timeline: TimelineId,
        start: Lsn,
        context: &Context,
    ) -> Result<Done, Error> {
        if takes_over(&self.me, &context.state, epoch) && !self.callbacks.pre_promote().await {
            return self.refuse(epoch).await;
        }
        let used = self.durable.change(move |kept| {
            kept.used = kept.used.max(epoch);
            kept.promoted = epoch;
            kept.line = kept.line.max(Some(epoch));
        });
        let newest = self.lease.newest_rule(epoch);
        let (rule, sync_names) = first_value(&context.state, epoch, newest);
        let inputs = ConfigInputs {
            rule,
            sync_names,
            ..self.inputs(&context.state)
        };
        let wanted = wanted_slots(&self.me, &context.state, &[], &BTreeMap::new());
        // Configuring a sealed standby promotes nothing: it need not wait for the disk. It can have slots, too.
        let (used, armed, configured, slots, dropped) = tokio::join!(
            used,
            self.wait_until_armed(epoch, context.times.renew * 4),
            self.postgres.apply_config(&inputs),
            self.postgres.apply_slots(&wanted),
            self.postgres.drop_unfinished_slots(),
        );
        used?;
        armed?;
        configured.map_err(doing("configure the promotion"))?;
        if !self
            .lease
            .holder()
            .may_promote(epoch, now(), &context.times)
        {
            return self
                .give_up(format!("the lease of epoch {epoch} is not fresh"))
                .await;
        }
        match self.postgres.promote(epoch, timeline, PROMOTE_LIMIT).await {
            Ok(promotion) if promotion.fork == start => {
                // The standby may have refused SQL. No consumer can connect before the gate opens.
                if dropped.is_err()
                    && let Err(error) = self.postgres.drop_unfinished_slots().await
                {
                    tracing::error!(%error, "a slot whose consumer misses changes could not be dropped");
                }
                let has_slots = slots.is_ok();
                // Each takes as long as the other, and everybody waits for both.
                let (ended, (done, is_told)) = tokio::join!(
                    self.postgres.end_standby_sessions(),
                    self.prepare_and_tell(epoch, start, has_slots, &context.state),
                );
                if let Err(source) = ended {
                    return self.failed(source).await;
                }
                if is_told {
                    self.open_when_activated(epoch).await;
                }
                Ok(done)
            }
            Ok(promotion) => {
                self.give_up(format!("it forked at {}, not at {start}", promotion.fork))
                    .await
            }
            Err(source) => self.failed(source).await,
        }
    }

    /// Not through another look: everybody waits for it. What fails here is done again by the loop, and `Promoted` is told
    /// by it then.
    async fn prepare_and_tell(
        &self,
        epoch: Epoch,
        start: Lsn,
        has_slots: bool,
        state: &ClusterState,
    ) -> (Done, bool) {
        let prepared = match has_slots && has_roles(state, epoch) {
            true => self.prepared(epoch, state),
            false => match self.prepare(epoch, state).await {
                Ok(prepared) => prepared,
                Err(_) => return (Done::Plain, false),
            },
        };
        let told = self.tell(Command::Promoted {
            epoch,
            member: self.me.clone(),
            fork: start,
        });
        let told = told.await;
        if let Err(error) = &told {
            tracing::debug!(%error, "the promotion is told again");
        }
        (prepared, told.is_ok())
    }

    /// Nobody knows what the server is now.
    async fn failed(&self, source: crate::postgres::Error) -> Result<Done, Error> {
        tracing::warn!(error = %source, "the promotion failed; the server is killed");
        let _ = self.postgres.kill("a promotion failed").await;
        Err(Error::Postgres {
            doing: "promote",
            source,
        })
    }

    /// A look in between would take as long as all the rest. What does not come soon, or fails, is left to the loop.
    async fn open_when_activated(&self, epoch: Epoch) {
        let mut applied = self.applied.clone();
        let is_activated = |applied: &Arc<AppliedState>| {
            let reign = applied.state.granted();
            reign.is_some_and(|reign| reign.epoch == epoch && reign.is_activated)
        };
        let activated = applied.wait_for(is_activated);
        if !matches!(timeout(ACTIVATED_SOON, activated).await, Ok(Ok(_))) {
            return;
        }
        // What a new cluster still needs may take long, and is an action of its own.
        if !matches!(self.postgres.has_steps_left().await, Ok(false)) {
            return;
        }
        if let Err(error) = self.postgres.open_gate().await {
            tracing::debug!(%error, "clients are let in by the next turn");
        }
    }

    /// While another member becomes the primary, it has the processors and the disks that hosts may share: a server
    /// that starts takes them for as long as the hand-over does.
    pub(super) async fn let_takeover_pass(&self) {
        let mut applied = self.applied.clone();
        let is_over = |applied: &Arc<AppliedState>| {
            applied
                .state
                .granted()
                .is_some_and(|reign| reign.is_activated)
        };
        let was_over = is_over(&applied.borrow());
        let passed = timeout(TAKEOVER_PASSES, applied.wait_for(is_over)).await;
        let has_passed = passed.is_ok_and(|passed| passed.is_ok());
        if has_passed && !was_over {
            sleep(CLIENTS_FIRST).await;
        }
    }

    /// Lets clients in, to a new cluster when it is complete.
    pub(super) async fn open(&self) -> Result<Done, Error> {
        if let Err(source) = self.postgres.take_first_steps().await {
            // It would fail again at once.
            sleep(BOOTSTRAP_AGAIN).await;
            let doing = "do what [bootstrap] asks for";
            return Err(Error::Postgres { doing, source });
        }
        let opened = self.postgres.open_gate().await;
        opened.map_err(doing("let clients in"))?;
        Ok(Done::Plain)
    }

    /// The epoch is used up before its PostgreSQL is killed: nobody is promoted in it any more.
    async fn refuse(&self, epoch: Epoch) -> Result<Done, Error> {
        tracing::warn!(%epoch, "pre_promote refuses the promotion; another member may do it");
        let used = move |kept: &mut Durable| kept.used = kept.used.max(epoch);
        self.durable.change(used).await?;
        let killed = self.postgres.kill(REFUSED).await;
        killed.map_err(doing("stop PostgreSQL"))?;
        Ok(Done::Refused(epoch))
    }

    async fn give_up(&self, why: String) -> Result<Done, Error> {
        let _ = self.postgres.kill(&why).await;
        Err(Error::Unknown(why))
    }

    /// The lease thread arms the guard with every confirmed renewal, before it tells anybody.
    async fn wait_until_armed(&self, epoch: Epoch, limit: Duration) -> Result<(), Error> {
        let mut lease = self.lease.watch();
        let armed = async {
            loop {
                let status = self.guard.fresh_status().await;
                if status.is_ok_and(|status| process_set(&status).armed == Some(epoch)) {
                    return;
                }
                let _ = timeout(STEP, lease.changed()).await;
            }
        };
        timeout(limit, armed).await.map_err(|_| Error::TimedOut {
            what: "arming the guard",
            limit,
        })
    }

    /// The first primary of a cluster makes the roles; every primary has a slot for every member.
    pub(super) async fn prepare(&self, epoch: Epoch, state: &ClusterState) -> Result<Done, Error> {
        if !has_roles(state, epoch) {
            self.postgres
                .create_roles()
                .await
                .map_err(doing("create the roles"))?;
        }
        let wanted = wanted_slots(&self.me, state, &[], &BTreeMap::new());
        self.postgres
            .apply_slots(&wanted)
            .await
            .map_err(doing("make the slots"))?;
        Ok(self.prepared(epoch, state))
    }

    fn prepared(&self, epoch: Epoch, state: &ClusterState) -> Done {
        if let Some(reign) = state.granted() {
            // Not waited for: it copies a segment. Whoever is fenced meanwhile leaves its files alone.
            let (postgres, timeline) = (self.postgres.clone(), reign.timeline);
            let applied = self.applied.clone();
            tokio::spawn(async move {
                sleep(CLIENTS_FIRST).await;
                let still = applied.borrow().state.granted().map(|reign| reign.timeline);
                if still == Some(timeline) {
                    let _ = postgres.keep_parent(timeline).await;
                }
            });
        }
        Done::Prepared(epoch)
    }
}

/// Another member was the primary before this epoch; a primary that starts again asks nobody.
fn takes_over(me: &MemberName, state: &ClusterState, epoch: Epoch) -> bool {
    let mut entries = state.ledger.entries.iter().rev();
    let before = entries.find(|entry| entry.epoch < epoch);
    before.is_some_and(|entry| entry.member != *me)
}

/// An earlier primary made them. Not "the first epoch": that one may have been lost before it did.
fn has_roles(state: &ClusterState, epoch: Epoch) -> bool {
    let mut entries = state.ledger.entries.iter();
    entries.any(|entry| entry.epoch < epoch && entry.fork.is_some())
}
