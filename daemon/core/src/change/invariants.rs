//! Invariants of the cluster state, checked after every command, also in production.

use crate::model::{ClusterState, Phase};

/// Returns one message for each violated invariant.
pub fn check(state: &ClusterState) -> Vec<String> {
    let mut violations = Vec::new();
    let entries = &state.ledger.entries;
    for pair in entries.windows(2) {
        if pair[1].epoch.0 != pair[0].epoch.0 + 1 {
            violations.push(format!(
                "epoch {} follows epoch {}",
                pair[1].epoch, pair[0].epoch
            ));
        }
        if pair[1].timeline <= pair[0].timeline {
            violations.push(format!("timeline {} was allocated twice", pair[1].timeline));
        }
    }
    // A standby cluster resets its ledger when it starts to follow a remote primary.
    let is_ledger_reset = entries.is_empty() && state.standby_leader.is_some();
    if !is_ledger_reset
        && entries.last().map(|entry| entry.epoch)
            != state.reign.as_ref().map(|epoch_state| epoch_state.epoch)
    {
        violations.push("the latest epoch does not match the latest ledger entry".to_owned());
    }
    if !is_ledger_reset && state.reign.is_some() && state.live_rules.is_empty() {
        violations.push("no synchronous quorum is live".to_owned());
    }
    for pair in state.live_rules.windows(2) {
        if pair[1].id <= pair[0].id || pair[1].epoch < pair[0].epoch {
            violations.push(format!(
                "synchronous quorum {} is listed after quorum {}",
                pair[1].id, pair[0].id
            ));
        }
    }
    if let Some(epoch_state) = &state.reign {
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
                .live_rules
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
        if !state.members.contains_key(&epoch_state.holder) {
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
    violations
}
