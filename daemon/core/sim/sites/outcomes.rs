//! What the default schedules must reach, so that no property holds only because nothing happened.

/// An operation that has taken effect, or a hazard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumIter)]
pub enum Outcome {
    SwitchedToFirst,
    SwitchedToSecond,
    Demoted,
    DemotedByForce,
    AbortedAfterStop,
    OfferReclaimed,
    HandedOff,
    /// The leader started the promotion of a handoff.
    HandoffContinued,
    HandoffRestarted,
    HandoffCancelled,
    Protected,
    PromotedByForce,
    ConfirmedActive,
    Superseded,
    Rejoined,
    FastForwardInPromotion,
    TwoPrimariesAfterForce,
    MemberReplaced,
    PairingUpdated,
    DivergedReplaced,
    /// Only a kept copy or a discard allowed a member's data to be replaced.
    LastCopyKept,
    Discarded,

    RecoveredAlone,
    RecoveredActiveSite,
    RecoveredPassiveSite,
    RecoveredWithoutLoss,
    UnknownTimelineReplayed,
    ArchiveLossAccepted,
    PairedLossAccepted,
    FirstPrimaryForced,
    RecoveryResumed,
    RacingPlanRefused,
    StrictBlockedWrites,
    RequestCancelled,
    /// The lost hosts chose a primary behind a partition.
    LostHostsGranted,
}

/// The reason codes for which a leader must have waited.
pub const WAITS: [&str; 4] = [
    "site-unconfirmed",
    "site-fencing",
    "site-lacks-wal",
    "site-offer-in-doubt",
];
