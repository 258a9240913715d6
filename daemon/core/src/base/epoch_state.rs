//! The latest epoch: its primary, timeline and phase.

use serde::{Deserialize, Serialize};

use super::cause::Cause;
use super::epoch::Epoch;
use super::ids::{Incarnation, MemberName};
use super::wal::lsn::Lsn;
use super::wal::timeline::TimelineId;

/// The phase of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Phase {
    /// The leader confirms lease renewals.
    Granted,
    /// The leader refuses renewals. The lease may not have expired yet.
    Revoked,
    /// The holder's guard has verified that no PostgreSQL process is left.
    Released,
}

/// The state of the latest epoch: its primary, timeline and phase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EpochState {
    /// The epoch number.
    pub epoch: Epoch,
    /// The member that may be primary.
    pub holder: MemberName,
    /// The incarnation of the holder's data directory that the grant applies to.
    pub incarnation: Incarnation,
    /// The timeline allocated to the epoch.
    pub timeline: TimelineId,
    /// The holder's end of WAL at the time of the grant.
    pub start: Lsn,
    /// The epoch's phase.
    pub phase: Phase,
    /// The LSN at which the timeline forked, once the holder is promoted.
    pub fork: Option<Lsn>,
    /// Whether the primary may accept clients.
    pub is_activated: bool,
    /// The cause of the grant.
    pub reason: Cause,
    /// The cause of the revocation or release.
    pub ended_because: Option<Cause>,
}
