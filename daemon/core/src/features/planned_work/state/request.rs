//! Operator requests and their progress.

use serde::{Deserialize, Serialize};

use crate::base::{MemberName, RequestId};

/// The requested operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[derive(strum::EnumDiscriminants)]
#[strum_discriminants(name(RequestType), derive(Serialize, Deserialize, strum::EnumString))]
#[strum_discriminants(serde(rename_all = "kebab-case"), strum(serialize_all = "kebab-case"))]
#[strum_discriminants(doc = "A [`RequestKind`] without its arguments.")]
pub enum RequestKind {
    /// A planned switchover to the named standby, or to the best one.
    Switchover {
        /// The new primary; `None` lets the leader choose.
        to: Option<MemberName>,
    },
    /// Promote this member even if an automatic failover would not. Data loss is accepted and
    /// recorded.
    Failover {
        /// The new primary.
        to: MemberName,
    },
    /// Restart PostgreSQL on a member.
    Restart {
        /// The member to restart.
        member: MemberName,
    },
    /// Restart every member with a pending restart, one at a time.
    RestartPending,
    /// Regenerate and reload the PostgreSQL configuration on a member.
    Reload {
        /// The member to reload.
        member: MemberName,
    },
    /// Re-clone a standby.
    Reinit {
        /// The standby to re-clone.
        member: MemberName,
        /// Restore from the latest backup and the archive instead of cloning a server.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        from_backup: bool,
        /// Clone only from the primary.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        from_primary: bool,
        /// Abort any clone in progress on the member.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
}

impl RequestKind {
    /// The command name, for display.
    pub fn verb(&self) -> &'static str {
        match self {
            RequestKind::Switchover { .. } => "switchover",
            RequestKind::Failover { .. } => "failover",
            RequestKind::Restart { .. } => "restart",
            RequestKind::RestartPending => "restart --pending",
            RequestKind::Reload { .. } => "reload",
            RequestKind::Reinit { .. } => "reinit",
        }
    }

    /// The member that the request names, if any.
    pub fn named_member(&self) -> Option<&MemberName> {
        match self {
            RequestKind::Switchover { to } => to.as_ref(),
            RequestKind::Failover { to } => Some(to),
            _ => self.executor(),
        }
    }

    /// The member that executes the request, or `None` if the leader does.
    pub fn executor(&self) -> Option<&MemberName> {
        match self {
            RequestKind::Restart { member }
            | RequestKind::Reload { member }
            | RequestKind::Reinit { member, .. } => Some(member),
            RequestKind::Switchover { .. }
            | RequestKind::Failover { .. }
            | RequestKind::RestartPending => None,
        }
    }

    /// Whether the request changes the primary. Only one such request can be open at a time.
    pub fn moves_primary(&self) -> bool {
        matches!(
            self,
            RequestKind::Switchover { .. } | RequestKind::Failover { .. }
        )
    }
}

/// The progress of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Step {
    /// Recorded but not started.
    Accepted,
    /// Switchover: the target is chosen, and both it and the primary run a checkpoint.
    Prepare {
        /// The chosen new primary.
        to: MemberName,
    },
    /// Switchover: the primary fences writers and waits for the target.
    Drain {
        /// The chosen new primary.
        to: MemberName,
    },
    /// Rolling restart: one member is being restarted through a separate request.
    Rolling {
        /// The member being restarted.
        member: MemberName,
        /// The number of restarts requested so far, including this one.
        number: u32,
    },
    /// The epoch was revoked for this request. The next grant completes it.
    Moving {
        /// The chosen new primary.
        to: MemberName,
    },
    /// The request has ended.
    Ended(RequestOutcome),
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RequestOutcome {
    /// The request succeeded.
    Done {
        /// A description of the result.
        text: String,
    },
    /// The request failed. Nothing changed, or the previous state was restored.
    Failed {
        /// The error message.
        why: String,
    },
}

/// An operator request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The id chosen by the client.
    pub id: RequestId,
    /// The requested operation.
    pub kind: RequestKind,
    /// The actor and the reason, as given by the client.
    pub by: String,
    /// When the request was recorded, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The log index that recorded the request.
    pub index: u64,
    /// The request's progress.
    pub step: Step,
    /// The timeout of a restart in milliseconds, or `None` for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_ms: Option<u64>,
}

impl Request {
    /// The actor of the requests that repair corruption.
    pub const BY_REPAIR: &'static str = "corruption_policy";
    /// The actor of a switchover from a host on which a database fails its logins.
    pub const BY_LOGINS: &'static str = "database-logins";

    /// Whether the leader made this request because of a fault.
    pub fn is_repair(&self) -> bool {
        [Self::BY_REPAIR, Self::BY_LOGINS].contains(&self.by.as_str())
    }

    /// Whether the request has not ended yet.
    pub fn is_open(&self) -> bool {
        !matches!(self.step, Step::Ended(_))
    }

    /// The chosen new primary, once there is one.
    pub fn target(&self) -> Option<&MemberName> {
        match &self.step {
            Step::Prepare { to } | Step::Drain { to } | Step::Moving { to } => Some(to),
            Step::Accepted | Step::Rolling { .. } | Step::Ended(_) => None,
        }
    }
}
