//! Publishes the leader's verdict and its failover statistics.

use std::time::Duration;

use cluster_core::decide::RuleVerdict;
use cluster_core::model::backup::restore::Restore;
use cluster_core::model::{ClusterState, Epoch, RequestKind};
use cluster_host::clock::millis;

use crate::fencing::lease::now;
use crate::status::model::VerdictLine;

use super::LeaderLoop;
use super::memory::LeaderMemory;

impl LeaderLoop {
    /// Publishes a verdict, and logs it if it has changed.
    pub(super) fn publish_verdict(&self, memory: &mut LeaderMemory, verdict: &RuleVerdict) {
        let reason = verdict.reason();
        let (code, text) = (reason.code(), reason.to_string());
        let is_same = memory
            .verdict
            .as_ref()
            .is_some_and(|line| line.code == code && line.rule == verdict.rule);
        let since = match &memory.verdict {
            Some(line) if is_same => line.since,
            _ => now(),
        };
        if !is_same {
            tracing::info!(rule = verdict.rule, reason = code, "{text}");
            memory.logged_verdict = Some(text.clone());
        }
        let line = VerdictLine {
            rule: verdict.rule.to_owned(),
            code: code.to_owned(),
            text,
            since,
        };
        memory.verdict = Some(line.clone());
        let mut status = self.backend.lock_leader_status();
        status.verdicts = vec![line];
        // Withdraw the request to take over leadership; the chosen member limits its own election
        // rate.
        if memory
            .elect_asked
            .as_ref()
            .is_some_and(|(_, at)| now().since(*at) > Duration::from_secs(1))
        {
            status.asked_to_lead = None;
        }
    }

    /// Logs and times each change of primary, from `Revoke` or `Release` to `Activate`, as seen by
    /// this leader.
    pub(super) fn track_failover(&self, memory: &mut LeaderMemory, state: &ClusterState) {
        let is_open = state
            .granted()
            .is_some_and(|epoch_state| epoch_state.is_activated);
        let is_first = state
            .reign
            .as_ref()
            .is_none_or(|epoch_state| epoch_state.epoch <= Epoch(1));
        match (memory.failover_began, is_open) {
            (None, false) if !is_first || state.reign.is_some() => {
                memory.failover_began = Some(now());
                let cause = change_cause(state);
                tracing::info!(reason = cause, "{} started", change_name(cause));
            }
            (Some(began), true) => {
                memory.failover_began = None;
                let took = now().since(began);
                let reason = state
                    .reign
                    .as_ref()
                    .map(|epoch_state| epoch_state.reason.clone());
                let cause = change_cause(state);
                tracing::info!(
                    primary = state.granted().map(|granted| granted.holder.as_str()),
                    took_ms = millis(took),
                    reason = cause,
                    "{} completed",
                    change_name(cause)
                );
                let mut status = self.backend.lock_leader_status();
                status.last_failover = Some(took);
                *status
                    .failovers
                    .entry(reason.unwrap_or_default())
                    .or_default() += 1;
            }
            (None, _) | (Some(_), false) => {}
        }
    }
}

/// The reason code for the current change of primary: why the latest epoch ended, or else why it
/// was granted.
fn change_cause(state: &ClusterState) -> &str {
    state.reign.as_ref().map_or("", |latest| {
        latest.ended_because.as_deref().unwrap_or(&latest.reason)
    })
}

/// What to call a change of primary in the log. Every unplanned change is a failover.
fn change_name(cause: &str) -> &'static str {
    match cause {
        "first-primary" => "promotion of the first primary",
        "promote-cluster" => "promotion of the standby cluster",
        "switchover" => "switchover",
        Restore::VERB => "change of primary for a restore",
        _ if cause.starts_with(RequestKind::RESTART) => "primary restart",
        _ => "failover",
    }
}
