//! Keeps a failover from losing the rows of a subscription, and reports the subscriptions and jobs that a
//! restore holds back.
//!
//! A publisher never resends what a subscriber has confirmed. With the default of
//! `synchronous_commit = off`, the apply worker confirms what is on the primary's disk alone. It
//! knows nothing about standbys, so only a commit that waits for them holds the confirmation back.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::durability::Mode;
use cluster_core::base::finding::Code;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::SlotsView;
use cluster_core::features::slots::member::checks::combine;
use cluster_postgres::Error;

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

/// A new subscription is unprotected for this long. It is PostgreSQL's `wal_writer_delay`, after
/// which the first asynchronous commit would be confirmed.
const PROTECT_INTERVAL: Duration = Duration::from_millis(200);

const DISABLED_REMEDY: &str = "if a restore or an undone upgrade disabled it, empty its tables and \
    create it again, because it lacks changes; on a copy, first run `ALTER SUBSCRIPTION name SET \
    (slot_name = NONE)`, which also ends this warning";
const UNSAFE_REMEDY: &str = "end any open transaction that has altered it, or run \
    `ALTER SUBSCRIPTION name SET (synchronous_commit = on)` in its database";

impl BackgroundTasks {
    /// Applies only where a failover is possible and promises to lose nothing, because synchronous
    /// commits limit a subscription's throughput.
    pub(super) async fn protect_subscriptions(self) {
        let (mut tick, mut was_unsafe) = (interval(PROTECT_INTERVAL), false);
        loop {
            tick.tick().await;
            let state = self.state.borrow().state.clone();
            let applies = state.settings.mode != Mode::Async
                && !state.settings.accept_subscription_loss
                && state.databases().count() > 1;
            let is_primary = matches!(*self.postgres_status.borrow(), PostgresStatus::Primary(_));
            if !applies || !is_primary {
                self.findings.set_check(Code::SubscriptionDurability, None);
                continue;
            }
            let result = match self.raise_synchronous_commit().await {
                Ok(left) => combine(left.iter().map(|it| describe_unsafe(it))),
                Err(error) => failed("make the subscriptions synchronous", &error),
            };
            // One failure is normal while the server stops, or while a subscription is altered.
            let is_unsafe = result.problem().is_some();
            if was_unsafe || !is_unsafe {
                self.findings
                    .set_check(Code::SubscriptionDurability, Some(result));
            }
            was_unsafe = is_unsafe;
        }
    }

    /// Returns the subscriptions that are still unsafe.
    async fn raise_synchronous_commit(&self) -> Result<Vec<String>, Error> {
        let sessions = self.postgres.sessions();
        let mut found = sessions.unsafe_subscriptions().await?;
        if found.is_empty() {
            return Ok(found);
        }
        for raised in sessions.make_subscriptions_safe().await? {
            tracing::info!(
                before = raised,
                "set synchronous_commit = on for a subscription, so that a failover loses none of \
                 its rows; the setting accept_subscription_loss turns this off"
            );
            found.retain(|it| *it != raised);
        }
        Ok(found)
    }

    /// The unsafe subscriptions that the operator has accepted, as overrides of `synchronous_commit`.
    /// The history of a failover then does not claim that nothing was lost.
    pub(super) async fn accepted_subscriptions(&self) -> Result<Vec<String>, Error> {
        if !self.state.borrow().state.settings.accept_subscription_loss {
            return Ok(Vec::new());
        }
        self.postgres.sessions().unsafe_subscriptions().await
    }

    /// A restore disables subscriptions, and so can an error. Their tables then silently go stale.
    pub(crate) async fn check_subscriptions(&self, view: &SlotsView<'_>) {
        let describe = |name: &String| {
            let effect = "receives no changes, while its publisher retains WAL";
            (
                format!("subscription {name} {effect}"),
                DISABLED_REMEDY.to_owned(),
            )
        };
        let mut result = None;
        if view.role == Role::Primary {
            result = match self.postgres.slots().disabled_subscriptions().await {
                Ok(found) => (!found.is_empty()).then(|| combine(found.iter().map(describe))),
                Err(error) => Some(failed("read pg_subscription", &error)),
            };
        }
        self.findings.set_check(Code::DisabledSubscriptions, result);
    }

    pub(crate) fn check_held_jobs(&self, role: Role) {
        let (config, inputs) = (self.postgres.config(), self.postgres.config().inputs());
        let held = (role == Role::Primary && inputs.holds_jobs).then(|| config.schedulers(&inputs));
        let result = held.filter(|names| !names.is_empty()).map(|names| {
            CheckResult::failed(
                format!("the jobs of {} do not run until the restore is confirmed", names.join(" and ")),
                "disable the jobs that must not run on this data, then run `clusterctl restore confirm`",
            )
        });
        self.findings.set_check(Code::HeldJobs, result);
    }
}

fn failed(action: &str, error: &Error) -> CheckResult {
    CheckResult::failed(
        format!("could not {action}: {}", error.short_message()),
        "check the server log",
    )
}

fn describe_unsafe(subscription: &str) -> (String, String) {
    (
        format!("{subscription}, so a failover can lose rows that its publisher will not resend"),
        UNSAFE_REMEDY.to_owned(),
    )
}
