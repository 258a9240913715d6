//! Invariants of the cluster state, checked after every command, also in production.

use super::state::ClusterState;
use crate::base::Phase;
use crate::features::sites::state::DemotionStage;

/// Returns one message for each violated invariant.
pub fn check(state: &ClusterState) -> Vec<String> {
    let mut violations = Vec::new();
    let entries = &state.ledger.entries;
    for pair in entries.windows(2) {
        // A quorum recovery skips the epochs that the lost majority may have used.
        let is_skip = state.quorum_recovery.is_some() && pair[1].epoch > pair[0].epoch;
        if pair[1].epoch.0 != pair[0].epoch.0 + 1 && !is_skip {
            violations.push(format!(
                "epoch {} follows epoch {}",
                pair[1].epoch, pair[0].epoch
            ));
        }
    }
    for (older, newer) in state.ledger.forks().zip(state.ledger.forks().skip(1)) {
        if newer.timeline <= older.timeline {
            violations.push(format!("timeline {} was allocated twice", newer.timeline));
        }
    }
    // A standby cluster resets its ledger when it starts to follow a remote primary.
    let is_ledger_reset = entries.is_empty() && state.standby_leader.is_some();
    if !is_ledger_reset
        && entries.last().map(|entry| entry.epoch)
            != state
                .latest_epoch
                .as_ref()
                .map(|epoch_state| epoch_state.epoch)
    {
        violations.push("the latest epoch does not match the latest ledger entry".to_owned());
    }
    if !is_ledger_reset && state.latest_epoch.is_some() && state.live_quorums.is_empty() {
        violations.push("no synchronous quorum is live".to_owned());
    }
    for pair in state.live_quorums.windows(2) {
        if pair[1].id <= pair[0].id || pair[1].epoch < pair[0].epoch {
            violations.push(format!(
                "synchronous quorum {} is listed after quorum {}",
                pair[1].id, pair[0].id
            ));
        }
    }
    if let Some(epoch_state) = &state.latest_epoch {
        if epoch_state.is_activated && epoch_state.fork.is_none() {
            violations.push(format!(
                "epoch {} is activated but not promoted",
                epoch_state.epoch
            ));
        }
        // After a restore is undone, the pre-restore sync quorums are live again until the next
        // grant.
        if epoch_state.is_activated
            && !state.is_new_generation()
            && let Some(old) = state
                .live_quorums
                .iter()
                .find(|rule| rule.epoch != epoch_state.epoch)
        {
            violations.push(format!(
                "epoch {} is activated but {old} of epoch {} is still live",
                epoch_state.epoch, old.epoch
            ));
        }
        if epoch_state.phase != Phase::Granted && epoch_state.ended_because.is_none() {
            violations.push(format!(
                "epoch {} ended without a reason",
                epoch_state.epoch
            ));
        }
        let recovery = state.quorum_recovery.as_ref();
        let may_be_lost = recovery.is_some_and(|recovery| recovery.epoch == epoch_state.epoch);
        if !may_be_lost && !state.members.contains_key(&epoch_state.holder) {
            violations.push(format!(
                "lease holder {} is not a member",
                epoch_state.holder
            ));
        }
    }
    for (index, schedule) in state.schedules.iter().enumerate() {
        let slot = schedule.work.slot();
        if state.schedules[..index]
            .iter()
            .any(|earlier| earlier.work.slot() == slot)
        {
            violations.push(format!("{} is scheduled twice", schedule.work));
        }
    }
    let mut nodes: Vec<u64> = state.members.values().map(|member| member.node.0).collect();
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.len() != state.members.len() {
        violations.push("two members have the same Raft node id".to_owned());
    }
    violations.extend(check_site(state).map(str::to_owned));
    violations
}

fn check_site(state: &ClusterState) -> Option<&'static str> {
    let (site, has_primary) = (&state.site, state.granted().is_some());
    let (is_paired, is_passive) = (
        site.pairing.is_some(),
        state.settings.standby_cluster.is_some(),
    );
    let fits_demotion = match site.open_demotion().map(|demotion| &demotion.stage) {
        None => true,
        Some(DemotionStage::Offered { .. }) => is_passive && !has_primary,
        Some(DemotionStage::Stopped { .. }) => !is_passive && !has_primary,
        Some(_) => !is_passive,
    };
    if !fits_demotion {
        Some("the role of the site does not match the stage of its demotion")
    } else if is_paired && !is_passive && !site.owns_term() {
        Some("the site is active in a term of the other site")
    } else if is_paired && site.is_fenced && (has_primary || !is_passive) {
        Some("the site is recorded as fenced but may have a primary")
    } else if is_passive && site.promotion.is_some() {
        Some("the site is being promoted but is a standby cluster")
    } else {
        None
    }
}
