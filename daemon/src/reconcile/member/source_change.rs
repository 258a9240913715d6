//! Moves a standby leader to the new hosts, port or slot when `standby_cluster` changes.
//!
//! The observed status names only the upstream member, so the configuration is compared here.

use cluster_core::decide::{Action, MemberVerdict, Reason, WalFrom};
use cluster_core::model::ClusterState;
use cluster_core::model::replication::standby_cluster::REMOTE;

use super::MemberLoop;

impl MemberLoop {
    /// The verdict that replaces "following" while PostgreSQL is configured for an outdated source.
    pub(super) fn leave_outdated_source(
        &self,
        state: &ClusterState,
        verdict: &MemberVerdict,
    ) -> Option<MemberVerdict> {
        let (Action::Idle, Reason::Following(to, epoch)) = (&verdict.action, &verdict.reason)
        else {
            return None;
        };
        if to.as_str() != REMOTE {
            return None;
        }
        let (executor, epoch) = (self.executor.as_ref()?, *epoch);
        let wanted = executor.upstream(to, epoch, state).ok()?;
        let inputs = executor.postgres.inputs();
        let used = inputs.upstream?;
        if (used.host, used.port, used.slot) == (wanted.host, wanted.port, wanted.slot) {
            return None;
        }
        // The histories are compared before the next attach. Detaching from an archive would restart
        // the server, so that case attaches directly.
        let action = match inputs.restore_command {
            None => Action::Detach { epoch },
            Some(_) => Action::Attach {
                to: to.clone(),
                epoch,
                from: WalFrom::Both,
            },
        };
        let reason = Reason::Follow(to.clone(), epoch);
        Some(MemberVerdict { action, reason })
    }
}
