//! Messages that members exchange outside Raft, and the trait that answers them. Independent of the
//! transport.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::base::lease::BootTime;
use cluster_core::base::wal::tail::WalTail;
use cluster_core::{
    Command, Epoch, Incarnation, MemberName, MemberReport, ReceivedReport, Rejected, Settings,
    SyncQuorumId,
};

/// The leader's view of all members, returned in answer to each report.
#[derive(Clone, Debug, PartialEq)]
pub struct MergedView {
    /// The leader's name.
    pub leader: MemberName,
    /// The leader's Raft term.
    pub term: u64,
    /// Every member's latest report, with its age on the leader's clock at the time of sending.
    pub reports: BTreeMap<MemberName, ReceivedReport>,
    /// The leader's verdicts.
    pub verdicts: Vec<AgedVerdict>,
    /// Failovers seen by this leader, by reason code.
    pub failovers: BTreeMap<String, u64>,
    /// The leader's applied log index when it answered.
    pub applied_index: u64,
    /// The member that should take over Raft leadership by starting an election.
    pub asked_to_lead: Option<MemberName>,
    /// The time since a quorum last acknowledged the leader.
    pub quorum_age: Option<Duration>,
}

/// The latest outcome of one decision rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerdictLine {
    /// The rule's name (`failover`, `switchover`, …) or `member`.
    pub rule: String,
    /// Stable reason code.
    pub code: String,
    /// Human-readable explanation.
    pub text: String,
    /// When the outcome last changed.
    pub since: BootTime,
}

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// The state machine rejected the command; nothing changed.
    #[error("{0}")]
    Rejected(Rejected),
    /// The leader is unknown or unreachable; nothing was proposed.
    #[error("could not reach the Raft leader: {0}")]
    NoLeader(String),
    /// The command was proposed, but it is unknown whether it was committed.
    #[error("timed out; the change may or may not have been applied")]
    Unknown,
}

/// A [`VerdictLine`] in transit. It carries an age because the boot clocks of two hosts cannot be
/// compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgedVerdict {
    /// Name of the decision rule.
    pub rule: String,
    /// Stable reason code.
    pub code: String,
    /// Human-readable explanation.
    pub text: String,
    /// Time since the verdict last changed.
    pub age: Duration,
}

impl AgedVerdict {
    /// Converts `line` for sending at `now` on the sender's clock.
    pub fn of(line: &VerdictLine, now: BootTime) -> AgedVerdict {
        AgedVerdict {
            rule: line.rule.clone(),
            code: line.code.clone(),
            text: line.text.clone(),
            age: now.since(line.since),
        }
    }

    /// Converts a verdict received at `now` on the receiver's clock.
    pub fn into_line(self, now: BootTime) -> VerdictLine {
        VerdictLine {
            rule: self.rule,
            code: self.code,
            text: self.text,
            since: now.before(self.age),
        }
    }
}

/// The called member is not the Raft leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct NotLeader {
    /// The current leader, if known.
    pub leader: Option<MemberName>,
    /// Human-readable explanation.
    pub why: String,
}

/// A request from the lease holder to renew its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewRequest {
    /// The lease holder.
    pub member: MemberName,
    /// The epoch it holds.
    pub epoch: Epoch,
    /// Incarnation of the holder's data directory.
    pub incarnation: Incarnation,
    /// Unique id of this attempt (boot id, daemon start and counter), echoed in the answer.
    pub attempt: String,
}

/// The leader's answer to a renewal request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RenewAnswer {
    /// A quorum confirmed the leader after the request arrived.
    Confirmed {
        /// Lease duration. The holder counts it from just before it sent the request.
        lease: Duration,
        /// The id of the latest sync quorum.
        newest_quorum: SyncQuorumId,
    },
    /// The lease was not renewed.
    Refused {
        /// Why not.
        code: RefusalCode,
        /// The current epoch, if newer than the requested one.
        newer_epoch: Option<Epoch>,
        /// The current leader, if known.
        leader: Option<MemberName>,
    },
}

/// Why a lease was not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum RefusalCode {
    /// The member is not the Raft leader.
    NotLeader,
    /// The leader cannot decide yet.
    NotReady,
    /// The leader could not reach a quorum.
    NoQuorum,
    /// A confirmed leader knows that the caller does not hold the lease. Only this is final.
    Revoked,
}

/// Server side of the peer service, implemented on top of the cluster store.
#[async_trait]
pub trait PeerBackend: Send + Sync {
    /// Accepts a member's report and returns the merged view. Fails unless this member is the
    /// leader.
    async fn report(&self, report: MemberReport) -> Result<MergedView, NotLeader>;
    /// Proposes a forwarded command if this member is the leader; never forwards it again.
    async fn propose(&self, from: MemberName, command: Command) -> Result<(), ProposeError>;
    /// Confirms or refuses a renewal.
    async fn renew(&self, request: RenewRequest) -> RenewAnswer;
    /// Returns the problems that this member's PostgreSQL finds in `settings`; changes nothing.
    async fn try_parameters(&self, settings: Settings) -> Vec<String>;
    /// Returns the first bytes of `tail`, if the leader has directed `from` to fetch it from this member.
    async fn read_wal(&self, from: MemberName, tail: WalTail) -> Result<Vec<u8>, String>;
    /// Returns a part of the new catalogs of an upgrade, if `from` is to link its files to them.
    async fn read_upgrade_package(&self, from: MemberName, offset: u64) -> Result<Vec<u8>, String>;
    /// Answers one step of a comparison of relation files.
    async fn compare_files(&self, request: Vec<u8>) -> Result<Vec<u8>, String>;
}
