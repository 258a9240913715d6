//! The latest report from each member, from which the leader builds the merged view.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_core::base::lease::BootTime;
use cluster_core::cluster::pacing::is_significant_change;
use cluster_core::{MemberName, MemberReport, ReceivedReport};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::fencing::host_clock::now;

/// The latest report that this process has received from each member. Kept after losing leadership,
/// until another leader has a newer one, because a lost primary's stale report still shows its last position.
#[derive(Default)]
pub struct Reports {
    latest: Mutex<BTreeMap<MemberName, (Arc<MemberReport>, BootTime)>>,
    changed: Notify,
}

impl Reports {
    /// Stores a report, and wakes the leader loop if it has changed significantly.
    pub fn insert(&self, report: MemberReport) {
        let mut latest = self.latest.lock();
        let is_news = latest
            .get(&report.member)
            .is_none_or(|(before, _)| is_significant_change(before, &report));
        latest.insert(report.member.clone(), (Arc::new(report), now()));
        drop(latest);
        if is_news {
            self.changed.notify_one();
        }
    }

    /// Forgets the reports of which the leader has a newer one. If this process leads again, their age
    /// would pass for the time since the member was last seen. `asked_at` precedes the leader's answer.
    pub fn forget_superseded(
        &self,
        of_leader: &BTreeMap<MemberName, ReceivedReport>,
        asked_at: BootTime,
    ) {
        let mut latest = self.latest.lock();
        latest.retain(|name, (_, at)| {
            let other = of_leader.get(name);
            other.is_none_or(|seen| asked_at.before(seen.age) <= *at)
        });
    }

    /// Every report with its age.
    pub fn with_ages(&self) -> BTreeMap<MemberName, ReceivedReport> {
        let now = now();
        let latest = self.latest.lock();
        latest
            .iter()
            .map(|(name, (report, at))| {
                (
                    name.clone(),
                    ReceivedReport::new(Arc::clone(report), now.since(*at)),
                )
            })
            .collect()
    }

    /// Resolves when a report has changed significantly.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}
