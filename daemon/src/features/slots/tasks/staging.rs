//! Keeps a standby's staged copies of logical slots current.

use cluster_core::PostgresStatus;
use cluster_core::base::units::show_bytes;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::{SlotPlan, SlotStep, SlotsView};
use cluster_postgres::{Staging, StagingInputs};

use crate::features::slots::source::primary_server;
use crate::reconcile::background::BackgroundTasks;

impl BackgroundTasks {
    /// Executes the plan's staging steps, and removes all other staged copies. Returns whether one will
    /// be complete after more checks.
    pub(super) async fn stage_slots(
        &self,
        view: &SlotsView<'_>,
        plan: &mut SlotPlan,
    ) -> Result<bool, cluster_postgres::Error> {
        let pending = self.postgres.slots().pending_restart();
        let (mut kept, mut is_unfinished) = (Vec::new(), false);
        for step in &plan.steps {
            let SlotStep::Stage {
                original,
                is_synchronized,
            } = step
            else {
                continue;
            };
            let received = match &*self.postgres_status.borrow() {
                PostgresStatus::Standby(standby) => Some(standby.end_of_wal()),
                _ => None,
            };
            let Some((source, received)) = primary_server(view.state).zip(received) else {
                kept.push(step.slot());
                continue;
            };
            let physical = view.found.iter().filter(|slot| slot.logical.is_none());
            let space = self.wal_volume_space().await;
            let inputs = StagingInputs {
                source: &source,
                received,
                retained: physical.filter_map(|slot| slot.restart).min(),
                room: space.map_or(0, |it| it.free.saturating_sub(it.reserve(Role::Standby))),
            };
            let staged = self
                .postgres
                .stage_slot(original, *is_synchronized, &inputs);
            let staged = Box::pin(staged).await;
            is_unfinished |= matches!(staged, Ok(Staging::Early | Staging::Fetching(_)));
            let trouble = match &staged {
                Ok(Staging::Complete) => None,
                Ok(Staging::Dropped) => {
                    plan.reports.retain(|slot| slot.name != original.name);
                    continue;
                }
                Ok(Staging::Early) => Some("is ahead of this standby's WAL".to_owned()),
                Ok(Staging::Fetching(bytes)) => Some(format!(
                    "needs {} more of the primary's older WAL",
                    show_bytes(*bytes)
                )),
                Ok(Staging::NoRoom(bytes)) => Some(format!(
                    "needs {} of older WAL, for which this standby lacks disk space",
                    show_bytes(*bytes)
                )),
                Err(error) => Some(format!("could not be copied: {}", error.short_message())),
            };
            let is_kept = !matches!(staged, Ok(Staging::NoRoom(_)));
            kept.extend(is_kept.then_some(step.slot()));
            if let Some(report) = plan.reports.iter_mut().find(|it| it.name == original.name) {
                report.needs_restart &= is_kept && staged.is_ok();
                report.trouble = trouble.or(report.trouble.take());
            }
        }
        self.postgres.retain_staged_slots(&kept).await?;
        if self.postgres.slots().pending_restart() != pending {
            self.findings.invalidate_pending();
        }
        Ok(is_unfinished)
    }
}
