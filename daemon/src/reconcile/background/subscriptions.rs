//! Reports subscriptions that are disabled, or whose rows a failover could lose. A publisher never
//! resends what a subscriber has confirmed, and subscriptions default to `synchronous_commit = off`.
//!
//! They are not altered: the option is part of the user's schema, and limits their throughput.

use cluster_core::decide::member::slot_checks::combine;
use cluster_core::decide::member::slots::SlotsView;
use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::finding::Code;
use cluster_core::model::settings::{Mode, Role};
use cluster_host::shell::quote;
use cluster_postgres::UnsafeSubscription;

use super::BackgroundTasks;

const DISABLED_REMEDY: &str = "if a restore or an undone upgrade disabled it, empty its tables and \
    create it again, because it lacks changes; on a copy, first run `ALTER SUBSCRIPTION name SET \
    (slot_name = NONE)`, which also ends this warning";

impl BackgroundTasks {
    pub(super) async fn check_subscriptions(&self, view: &SlotsView<'_>) {
        self.check_durability(view).await;
        let result = match view.role {
            Role::Primary => self.find_disabled().await,
            _ => None,
        };
        self.findings.set_check(Code::DisabledSubscriptions, result);
    }

    /// A restore disables subscriptions, and so can an error. Their tables then silently go stale.
    async fn find_disabled(&self) -> Option<CheckResult> {
        let describe = |name: &String| {
            let effect = "receives no changes, while its publisher retains WAL";
            (
                format!("subscription {name} {effect}"),
                DISABLED_REMEDY.to_owned(),
            )
        };
        match self.postgres.slots().disabled_subscriptions().await {
            Ok(found) => (!found.is_empty()).then(|| combine(found.iter().map(describe))),
            Err(error) => Some(unreadable(&error)),
        }
    }

    /// Applies only where a failover is possible and promises to lose nothing.
    async fn check_durability(&self, view: &SlotsView<'_>) {
        let applies = view.role == Role::Primary
            && view.state.settings.mode != Mode::Async
            && view.successors().next().is_some();
        if !applies {
            self.findings.set_check(Code::SubscriptionDurability, None);
            return;
        }
        let result = match self.postgres.slots().unsafe_subscriptions().await {
            Ok(found) => combine(found.iter().map(|it| describe(it, view.me.as_str()))),
            Err(error) => unreadable(&error),
        };
        self.findings
            .set_check(Code::SubscriptionDurability, Some(result));
    }
}

fn unreadable(error: &cluster_postgres::Error) -> CheckResult {
    CheckResult::failed(
        format!("could not read pg_subscription: {}", error.short_message()),
        "check the server log",
    )
}

fn describe(subscription: &UnsafeSubscription, primary: &str) -> (String, String) {
    let UnsafeSubscription {
        name,
        database,
        level,
    } = subscription;
    let alter = format!("ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)");
    (
        format!(
            "subscription {name} in database {database} has synchronous_commit = {level}, so a \
             failover can lose rows that its publisher will not resend"
        ),
        format!(
            "run `clusterctl query --dbname={} -c {}` as root on {primary}",
            quote(database),
            quote(&alter)
        ),
    )
}
