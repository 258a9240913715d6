//! Turns the changes of primary into entries of the report.

use cluster_core::features::history::entry::HistoryEntry;
use cluster_core::features::history::reader::primary_changes;
use cluster_core::{ChangeKind, Epoch, Estimate, PrimaryChange};
use cluster_proto::json::embedded;
use cluster_proto::v1;

use super::model::{Entry, Objectives, Occurrence, Verdict};
use crate::features::drills::records::Records;
use crate::units::format_timestamp;

/// The actor of an automatic action.
const CLUSTER: &str = "cluster";

/// The entries found in the history, oldest first.
#[derive(Default)]
pub(super) struct Changes {
    pub failovers: Vec<Entry>,
    pub site_operations: Vec<Entry>,
}

/// Works from the events, which members of every release send.
pub(super) fn find(records: &Records, objectives: Objectives, now_unix_ms: u64) -> Changes {
    use ChangeKind::*;
    let history: Vec<HistoryEntry> = records.events.iter().map(history_entry).collect();
    let mut members = records.status.members.iter();
    let has_overrides = members.any(|member| !member.commit_overrides.is_empty());
    let is_standby_cluster = records.status.standby_cluster.is_some();
    let mut found = Changes::default();
    for mut change in primary_changes(&history, has_overrides, is_standby_cluster) {
        let list = match change.kind {
            Bootstrap | Switchover | Restart | Restore | Upgrade | Shutdown => continue,
            // A drill has its own entry.
            Failover | UnplannedRestart if change.drill.is_some() => continue,
            Failover | UnplannedRestart => &mut found.failovers,
            SiteSwitchover | Demotion | Promotion | Handoff | QuorumRecovery => {
                &mut found.site_operations
            }
        };
        let mut outage = change.outage_at(now_unix_ms);
        if let Some((last_commit, promoted)) = handoff_times(records, &change) {
            let time = format_timestamp(last_commit);
            change.notes.push(format!("commits until {time} survived"));
            // The lost site was still working at its last surviving commit.
            if outage.measurement().is_none()
                && Verdict::of(outage, objectives.rto_ms) != Verdict::Missed
            {
                outage = promoted
                    .checked_sub(last_commit)
                    .map_or(outage, Estimate::AtMost);
            }
        }
        let what = Occurrence {
            kind: change.kind.to_string(),
            at_unix_ms: change.began_unix_ms,
            outcome: change.progress.to_string(),
            detail: change.describe(),
            by: change.by.unwrap_or_else(|| CLUSTER.to_owned()),
        };
        list.push(what.judge(outage, change.loss, objectives));
    }
    found
}

pub(super) fn history_entry(event: &v1::Event) -> HistoryEntry {
    HistoryEntry {
        index: event.index,
        at_unix_ms: event.at_unix_ms,
        epoch: Epoch(event.epoch),
        what: event.what.as_str().into(),
        member: event.member.parse().ok(),
        timeline: None,
        lsn: None,
        reason: event.reason.clone(),
        by: (event.who != CLUSTER).then(|| event.who.clone()),
        outage_ms: event.outage_ms,
        detail: embedded(&event.detail),
    }
}

/// The times of the last surviving commit and of the promotion, if `change` is the latest handoff.
fn handoff_times(records: &Records, change: &PrimaryChange) -> Option<(u64, u64)> {
    let handoff = &records.handoff;
    let promotion = handoff.steps.iter().find(|it| it.step == "promotion")?;
    let promoted = change.activation?.at_unix_ms;
    (promotion.at_unix_ms == Some(promoted)).then_some((handoff.last_commit_unix_ms?, promoted))
}
