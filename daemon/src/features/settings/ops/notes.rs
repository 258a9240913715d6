//! The consequences of a settings change that its author may not expect.

use cluster_core::Settings;
use cluster_core::base::durability::Mode;
use cluster_core::base::lease::BootTime;
use cluster_core::features::replication::sync_status;

use crate::reconcile::local_status::LocalStatus;

pub(super) fn notes(local_status: &LocalStatus, now: BootTime, next: &Settings) -> Vec<String> {
    let before = &local_status.state.settings;
    let mut notes = Vec::new();
    if local_status.state.identity.is_none() {
        notes.push("the cluster has not formed yet".to_owned());
    }
    if next.preset > before.preset {
        let text = "the lease duration and renewal interval change immediately; the Raft timers change \
         when each clusterd is next restarted";
        notes.push(text.to_owned());
    }
    for name in before
        .slots
        .keys()
        .filter(|name| !next.slots.contains_key(*name))
    {
        notes.push(format!(
            "slot {name} will be dropped on every member once it is inactive, and its \
             position will be lost"
        ));
    }
    let sync_overrides = |settings: &Settings| -> Vec<_> {
        let members = settings.members.iter();
        members
            .map(|(name, overrides)| (name.clone(), overrides.nosync, overrides.sync_priority))
            .filter(|(_, nosync, priority)| nosync.is_some() || priority.is_some())
            .collect()
    };
    let affects_durability =
        next.durability() != before.durability() || sync_overrides(next) != sync_overrides(before);
    if !affects_durability {
        return notes;
    }
    let available = count_sync_candidates(local_status, now, next);
    let wanted = u64::from(next.wanted_k());
    if available < wanted {
        let consequence = match next.mode {
            Mode::Strict if available < u64::from(next.k_min) => {
                "writes will block until more are available"
            }
            Mode::Strict | Mode::Sync | Mode::Async => "the available ones will be used for now",
        };
        notes.push(format!(
            "{wanted} synchronous standbys requested, {available} currently available: {consequence}"
        ));
    }
    notes.push(
        "the synchronous quorum changes in steps; `clusterctl status` shows the progress"
            .to_owned(),
    );
    notes
}

/// Counts the reachable standbys that may be synchronous under `next`.
fn count_sync_candidates(local_status: &LocalStatus, now: BootTime, next: &Settings) -> u64 {
    let holder = local_status
        .state
        .granted()
        .map(|epoch_state| &epoch_state.holder);
    let is_eligible = |name: &cluster_core::MemberName| {
        let member = local_status.state.members.get(name);
        member.is_some_and(|member| match next.members.get(name) {
            Some(overrides) => overrides.effective_tags(&member.tags).sync_priority() > 0,
            None => member.tags.sync_priority() > 0,
        })
    };
    let reachable = local_status.with_view(now, |view| {
        let standbys = sync_status::sync_status(view).standbys.into_iter();
        let reachable = standbys.filter(|standby| view.fresh(&standby.member).is_some());
        reachable.map(|standby| standby.member).collect::<Vec<_>>()
    });
    reachable
        .iter()
        .filter(|name| Some(*name) != holder && is_eligible(name))
        .count() as u64
}
