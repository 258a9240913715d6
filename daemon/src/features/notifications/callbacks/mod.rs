//! Runs operator-defined commands when the state of this member's PostgreSQL changes.
//!
//! Callbacks can be configured only in the member's own configuration file, and run as the
//! PostgreSQL user, like the daemon. `transitions` derives the calls from the member loop's
//! observations. Each kind of callback has its own thread (`worker`) that runs one command at a
//! time, so a hung command or disk cannot block the loop, the lease or other callbacks.
//!
//! Three callbacks are waited for, up to their time limits: [`Callbacks::before_stop`] before a
//! planned stop, [`Callbacks::pre_promote`], which can veto a promotion, and
//! [`Callbacks::on_handoff`], which can fail a step of a handoff.

mod transitions;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use cluster_core::base::check::CheckResult;
use cluster_core::base::lease::BootTime;
use cluster_core::{ClusterName, Epoch, MemberName, TimelineId};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use cluster_core::features::notifications::callback::{CallbackResult, CallbackStats, Kind};
pub use transitions::{ServerObservation, ServerState};

use crate::config::CallbackCommand;
use crate::sys::tasks::auxiliary;
use transitions::TransitionTracker;
use worker::{CallbackQueue, Worker};

/// The role passed to a callback, using Patroni's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    /// The server is the primary, or was when it stopped.
    Primary,
    /// The server is a standby, or was when it stopped.
    Replica,
    /// The server was the primary and has not rejoined yet.
    Demoted,
}

impl Role {
    /// Returns Patroni's name for the role.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// One invocation of a callback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The triggering event.
    pub kind: Kind,
    /// The server's role.
    pub role: Role,
    /// The latest epoch known to this member.
    pub epoch: Epoch,
    /// PostgreSQL's timeline, if known.
    pub timeline: Option<TimelineId>,
}

/// Context shared by all callbacks.
#[derive(Clone, Debug)]
pub struct CallbackContext {
    /// The cluster name (Patroni's scope).
    pub cluster: ClusterName,
    /// This member's name.
    pub me: MemberName,
    /// The monotonic clock.
    pub clock: fn() -> BootTime,
}

/// A handle for triggering callbacks; cheap to clone. The default has none configured and does
/// nothing.
#[derive(Clone, Debug, Default)]
pub struct Callbacks {
    shared: Option<Arc<Shared>>,
}

#[derive(Debug)]
struct Shared {
    tracker: Mutex<TransitionTracker>,
    slots: BTreeMap<Kind, Arc<CallbackQueue>>,
}

impl Callbacks {
    /// Starts a worker thread for each configured callback.
    ///
    /// # Errors
    /// A thread or its runtime could not be created.
    pub fn start(
        context: &CallbackContext,
        programs: BTreeMap<Kind, CallbackCommand>,
        shutdown: &watch::Receiver<bool>,
    ) -> anyhow::Result<Callbacks> {
        if programs.is_empty() {
            return Ok(Callbacks::default());
        }
        let mut slots = BTreeMap::new();
        for (kind, program) in programs {
            let slot = Arc::new(CallbackQueue::new(kind, program.time_limit));
            let worker = Worker {
                context: context.clone(),
                program,
                queue: Arc::clone(&slot),
            };
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .context("could not create the runtime for a callback worker")?;
            let shutdown = shutdown.clone();
            std::thread::Builder::new()
                .name("clusterd-call".to_owned())
                .spawn(move || {
                    runtime.block_on(auxiliary("callbacks", (worker, shutdown), |(it, stop)| {
                        it.run(stop)
                    }))
                })
                .context("could not start a callback worker thread")?;
            slots.insert(kind, slot);
        }
        Ok(Callbacks {
            shared: Some(Arc::new(Shared {
                tracker: Mutex::default(),
                slots,
            })),
        })
    }

    /// Whether any callback is configured.
    pub fn is_enabled(&self) -> bool {
        self.shared.is_some()
    }

    /// Queues the callbacks that an observation triggers. Does not block.
    pub fn observe(&self, observation: &ServerObservation) {
        let Some(shared) = &self.shared else { return };
        for call in shared.tracker.lock().observe(observation) {
            shared.queue(call);
        }
    }

    /// The check `callback-failed`, if a failure has been neither repaired nor acknowledged.
    pub fn check(&self) -> Option<CheckResult> {
        const REMEDY: &str = "fix the command, and run it manually if its effect is still needed; then run `clusterctl reload`";
        let slots = self.shared.as_ref()?.slots.values();
        let failures: Vec<String> = slots
            .filter_map(|slot| slot.failure.lock().clone())
            .collect();
        (!failures.is_empty()).then(|| CheckResult::failed(failures.join("; "), REMEDY))
    }

    /// Forgets failures and queues `on_reload` after a requested reload. Does not block.
    pub fn reloaded(&self) {
        let Some(shared) = &self.shared else { return };
        for slot in shared.slots.values() {
            *slot.failure.lock() = None;
        }
        let call = shared.tracker.lock().call_for_current(Kind::OnReload);
        if let Some(call) = call {
            shared.queue(call);
        }
    }

    /// Runs `before_stop` until it exits or is killed at its time limit, ignoring the result.
    /// Dropping the future kills the command.
    pub async fn before_stop(&self) {
        let Some(shared) = &self.shared else { return };
        let Some(slot) = shared.slots.get(&Kind::BeforeStop) else {
            return;
        };
        let call = shared.tracker.lock().call_for_current(Kind::BeforeStop);
        if let Some(call) = call {
            slot.run(call).await;
        }
    }

    /// Runs `pre_promote` and returns whether the promotion may proceed. A command that fails,
    /// times out or cannot be started vetoes it. Dropping the future kills the command.
    pub async fn pre_promote(&self) -> bool {
        let slots = self.shared.as_ref().map(|shared| &shared.slots);
        let Some(slot) = slots.and_then(|slots| slots.get(&Kind::PrePromote)) else {
            return true;
        };
        let call = {
            let shared = self.shared.iter();
            let mut changes = shared.map(|shared| shared.tracker.lock());
            changes.find_map(|changes| changes.call_for_current(Kind::PrePromote))
        };
        match call {
            Some(call) => slot.run(call).await,
            None => false,
        }
    }

    /// Runs `on_handoff` on the primary, and describes its failure. `None` if it is not configured.
    /// Dropping the future kills the command.
    pub async fn on_handoff(
        &self,
        epoch: Epoch,
        timeline: TimelineId,
    ) -> Option<Result<(), String>> {
        let slot = self.shared.as_ref()?.slots.get(&Kind::OnHandoff)?;
        let call = Call {
            kind: Kind::OnHandoff,
            role: Role::Primary,
            epoch,
            timeline: Some(timeline),
        };
        if slot.run(call).await {
            return Some(Ok(()));
        }
        let stats = slot.stats();
        let last = stats.last.filter(|_| !stats.is_running);
        let cause = last.map_or_else(|| "it did not end".to_owned(), |last| last.text);
        Some(Err(cause))
    }

    /// Returns the statistics of the configured callbacks, in the order of [`Kind::ALL`].
    pub fn stats(&self) -> Vec<CallbackStats> {
        let slots = self.shared.iter().flat_map(|shared| shared.slots.values());
        slots.map(|slot| slot.stats()).collect()
    }

    /// Waits for the workers to exit after shutdown has been signalled.
    pub async fn join(&self) {
        for slot in self.shared.iter().flat_map(|shared| shared.slots.values()) {
            slot.join().await;
        }
    }
}

impl Shared {
    fn queue(&self, call: Call) {
        if let Some(slot) = self.slots.get(&call.kind) {
            slot.queue(call);
        }
    }
}
