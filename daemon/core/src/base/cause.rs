//! Why an epoch ended or was granted.

use serde::{Deserialize, Serialize};

/// The cause of a change of primary. It is stored and displayed as its reason code.
#[derive(
    Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::EnumString,
)]
#[serde(from = "String", into = "String")]
#[strum(serialize_all = "kebab-case")]
pub enum Cause {
    /// The cluster was bootstrapped.
    FirstPrimary,
    /// A switchover was requested.
    Switchover,
    /// An operator forced a failover.
    #[strum(serialize = "failover")]
    ManualFailover,
    /// A restart of the primary was requested.
    Restart,
    /// An in-place restore, or its undo.
    Restore,
    /// A major upgrade, or its undo.
    Upgrade,
    /// The site is becoming a standby cluster.
    DemoteCluster,
    /// The standby cluster was promoted.
    PromoteCluster,
    /// The survivors of a lost Raft majority formed a new group.
    QuorumRecovery,
    /// The primary stopped renewing its lease.
    PrimarySilent,
    /// The primary was stopped only because its lease expired.
    LeaseExpired,
    /// The primary lost replication to standbys that the Raft leader can reach.
    ReplicationLost,
    /// The holder was not promoted in time.
    PromotionStalled,
    /// PostgreSQL exited without a shutdown checkpoint.
    PostgresCrashed,
    /// PostgreSQL was shut down without a switchover.
    PostgresStopped,
    /// The whole cluster was stopped on purpose.
    Shutdown,
    /// The same, and the primary has unlogged tables that another member would lack.
    AllStopped,
    /// PostgreSQL stopped answering.
    PostgresWedged,
    /// A failure that is stored as a phrase, or a code of a later version.
    #[strum(default)]
    Other(String),
}

impl Cause {
    /// The cause that is stored as `text`.
    pub fn from_text(text: &str) -> Cause {
        text.parse()
            .unwrap_or_else(|_| Cause::Other(text.to_owned()))
    }

    /// Whether a request for a new epoch at this site ended the old one.
    pub fn is_requested(&self) -> bool {
        matches!(
            self,
            Cause::Switchover
                | Cause::ManualFailover
                | Cause::Restart
                | Cause::Restore
                | Cause::Upgrade
        )
    }

    /// Whether the epoch was ended on purpose: by a request, or for a demotion.
    pub fn is_deliberate(&self) -> bool {
        self.is_requested() || *self == Cause::DemoteCluster
    }

    /// Whether the whole cluster was stopped on purpose, at once or member by member.
    pub fn is_shutdown(&self) -> bool {
        matches!(self, Cause::Shutdown | Cause::AllStopped)
    }

    /// Whether nothing has failed.
    pub fn is_planned(&self) -> bool {
        self.is_deliberate() || self.is_shutdown()
    }

    /// The cause as a phrase for people.
    pub fn describe(&self) -> &str {
        match self {
            Cause::FirstPrimary => "the cluster was bootstrapped",
            Cause::Switchover => "switchover requested",
            Cause::ManualFailover => "manual failover requested",
            Cause::Restart => "restart requested",
            Cause::Restore => "restore requested",
            Cause::Upgrade => "major upgrade",
            Cause::DemoteCluster => "demotion of the site",
            Cause::PromoteCluster => "promotion of the site",
            Cause::QuorumRecovery => "the Raft majority was lost",
            Cause::PrimarySilent => "the primary stopped responding",
            Cause::LeaseExpired => "the primary's lease expired",
            Cause::ReplicationLost => "the primary lost its synchronous standbys",
            Cause::PromotionStalled => "the promotion did not finish in time",
            Cause::PostgresCrashed => "PostgreSQL crashed",
            Cause::PostgresStopped => "PostgreSQL stopped",
            Cause::Shutdown | Cause::AllStopped => "the cluster was stopped on purpose",
            Cause::PostgresWedged => "PostgreSQL stopped responding",
            Cause::Other(text) => text,
        }
    }
}

impl From<String> for Cause {
    fn from(text: String) -> Cause {
        Cause::from_text(&text)
    }
}

impl From<Cause> for String {
    fn from(cause: Cause) -> String {
        cause.to_string()
    }
}
