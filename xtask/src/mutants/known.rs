//! Known bugs of other cluster managers and plausible misreadings of the design, with the mutants
//! that reproduce them.

/// Pairs of a bug and the mutants that reproduce it.
pub const KNOWN: &[(&str, &[&str])] = &[
    (
        "sealing without waiting for the WAL receiver to exit",
        &[
            "SealedWithReceiver",
            "ReceiverSurvivesDetach",
            "SealsWithReceiver",
        ],
    ),
    (
        "reporting only the received LSN",
        &["EndNotProven", "LsnWithoutTimeline"],
    ),
    (
        "skipping the blocking check for one synchronous quorum",
        &["OldRuleNotBlocked", "NewRuleNotBlocked"],
    ),
    (
        "`synchronous_standby_names` empty by default",
        &["EmptyAtRest"],
    ),
    ("no replication slots", &["NamesWithoutSlots"]),
    ("static application names", &["NamesWithoutLife"]),
    (
        "lease counted from the time of the reply",
        &["CountedFromTheReply"],
    ),
    (
        "the leader's lease timer starts at 0 when its process starts",
        &["RestartedLeaderCountsFromZero", "NewLeaderDoesNotWait"],
    ),
    ("killing only the postmaster", &["PostmasterOnly"]),
    (
        "no parent-death signal",
        &["NoDeathSignal", "GuardNeverKills"],
    ),
    ("timeline not allocated", &["TimelineNotChosen"]),
    (
        "activation barrier skipped",
        &["NoActivationBarrier", "OpenBeforeActivation"],
    ),
    (
        "candidate chosen before the old primary has stopped or enough members are sealed",
        &[
            "RunningPrimarySeals",
            "LeaseReplacesBlocking",
            "GrantWithoutWaiting",
        ],
    ),
    (
        "a member whose Raft log was rolled back rejoins automatically (`allow_log_reversion`)",
        &["StorePutBackGoesOn"],
    ),
    ("rewind without a marker file", &["RewindWithoutMarker"]),
    ("archiving without an epoch", &["ArchivesWithoutEpoch"]),
    (
        "health endpoints served from a cached role",
        &["ServesByRole"],
    ),
    (
        "degrading the synchronous quorum without Raft",
        &["DegradesAlone"],
    ),
    ("`restart_after_crash` on", &["RestartsByItself"]),
    (
        "no joint quorum while the synchronous standbys change",
        &["NoJointRule"],
    ),
    (
        "standby counted as synchronous before its WAL history is verified",
        &["NameBeforeProvenance", "FollowsBeforeProof"],
    ),
    ("grant reused", &["GrantReused", "PromoteWithoutUsed"]),
    ("grant without an incarnation", &["GrantWithoutIncarnation"]),
    ("seal report reused for a later epoch", &["ReportReused"]),
    (
        "older synchronous quorum reapplied by a restarted daemon",
        &["OlderRuleApplied"],
    ),
    (
        "a merely proposed synchronous quorum supersedes the older ones",
        &["ProposalSupersedes"],
    ),
    (
        "live synchronous quorums dropped at the grant",
        &["LiveDroppedAtGrant"],
    ),
    (
        "lease shortened without honoring its previous length",
        &["ForgetsThePreviousLength", "ReadyForgetsALongerLease"],
    ),
    (
        "promotion on a grant without a lease renewal",
        &["PromotesWithoutARenewal"],
    ),
    (
        "leader ready after a restart in the same term",
        &["ReadyAfterARestart", "ReadyWithoutAnEntry"],
    ),
];

#[cfg(test)]
mod tests {
    use super::KNOWN;
    use crate::mutants::list::ROWS;

    #[test]
    fn every_known_mistake_has_a_mutant_that_exists() {
        assert_eq!(KNOWN.len(), 30);
        for (mistake, mutants) in KNOWN {
            assert!(!mutants.is_empty(), "{mistake}");
            for mutant in *mutants {
                let exists = ROWS.iter().any(|row| row.mutant == *mutant);
                assert!(exists, "{mistake}: there is no mutant {mutant}");
            }
        }
    }
}
