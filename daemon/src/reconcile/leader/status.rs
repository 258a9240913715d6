//! Publishes the leader's verdict.

use std::time::Duration;

use cluster_core::RuleVerdict;

use super::LeaderLoop;
use super::memory::LoopState;
use crate::fencing::host_clock::now;
use crate::peer::messages::VerdictLine;

impl LeaderLoop {
    /// Publishes a verdict, and logs it if it has changed.
    pub(super) fn publish_verdict(&self, memory: &mut LoopState, verdict: &RuleVerdict) {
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
            .core
            .elect_asked
            .is_some_and(|at| now().since(at) > Duration::from_secs(1))
        {
            status.asked_to_lead = None;
        }
    }
}
