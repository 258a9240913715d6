//! Delays the start of a server while another member is being promoted. The hosts may share CPUs
//! and disks, and a start, above all with crash recovery, would prolong the outage.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::{ClusterState, MemberName};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::raft::AppliedState;

/// The longest wait for a grant. The leader may be waiting for this very server.
const GRANT_WAIT: Duration = Duration::from_millis(250);

/// The longest wait for the activation of a primary that does not need this server.
const ACTIVATION_WAIT: Duration = Duration::from_secs(2);

/// Returns when this member's server should start.
pub(crate) async fn yield_to_promotion(
    me: &MemberName,
    mut applied: watch::Receiver<Arc<AppliedState>>,
) {
    let is_granted = |applied: &Arc<AppliedState>| applied.state.granted().is_some();
    let _ = timeout(GRANT_WAIT, applied.wait_for(is_granted)).await;
    let may_start = |applied: &Arc<AppliedState>| !is_activating_without(me, &applied.state);
    if may_start(&applied.borrow()) {
        return;
    }
    let _ = timeout(ACTIVATION_WAIT, applied.wait_for(may_start)).await;
    if applied.borrow().state.activated_quorum().is_some() {
        sleep(RECONNECT_GRACE).await;
    }
}

/// Whether a new primary awaits its activation, and has enough synchronous standbys without
/// `member`.
fn is_activating_without(member: &MemberName, state: &ClusterState) -> bool {
    let Some(granted) = state.granted() else {
        return false;
    };
    let mut quorums = state.live_quorums.iter();
    let newest = quorums.rfind(|quorum| quorum.epoch == granted.epoch);
    !granted.is_activated
        && granted.holder != *member
        && newest.is_some_and(|quorum| {
            let others = quorum.set.keys().filter(|name| *name != member);
            others.count() >= quorum.k as usize
        })
}

/// Time left to reconnecting clients before other work starts; enough for a few attempts each.
pub(super) const RECONNECT_GRACE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use cluster_core::{
        Epoch, EpochState, Incarnation, Lsn, Phase, SyncQuorum, SyncQuorumId, TimelineId,
    };

    use super::*;

    fn name(text: &str) -> MemberName {
        text.parse().expect("a member name")
    }

    /// Member `a` has been granted an epoch that needs `k` of `standbys`.
    fn granted(k: u32, standbys: &[&str]) -> ClusterState {
        let set = standbys.iter().map(|text| (name(text), Incarnation(1)));
        ClusterState {
            latest_epoch: Some(EpochState {
                epoch: Epoch(2),
                holder: name("a"),
                incarnation: Incarnation(1),
                timeline: TimelineId(2),
                start: Lsn(0),
                phase: Phase::Granted,
                fork: None,
                is_activated: false,
                reason: cluster_core::Cause::FirstPrimary,
                ended_because: None,
            }),
            live_quorums: vec![SyncQuorum {
                id: SyncQuorumId(1),
                epoch: Epoch(2),
                k,
                set: set.collect(),
            }],
            ..ClusterState::default()
        }
    }

    #[test]
    fn a_start_waits_only_for_an_activation_that_does_not_need_it() {
        let waits = |member, state: &ClusterState| is_activating_without(&name(member), state);
        assert!(waits("b", &granted(1, &["b", "c"])));
        assert!(waits("b", &granted(0, &[])));
        assert!(!waits("b", &granted(1, &["b"])));
        assert!(!waits("b", &granted(2, &["b", "c"])));
        assert!(!waits("a", &granted(1, &["b", "c"])));
        assert!(!waits("b", &ClusterState::default()));

        let mut activated = granted(1, &["b", "c"]);
        activated
            .latest_epoch
            .as_mut()
            .expect("an epoch")
            .is_activated = true;
        assert!(!waits("b", &activated));
    }
}
