//! The facts of an event as typed values. Reports and decisions read these, and never its text.

use serde::{Deserialize, Serialize};

use crate::base::{Cause, MemberName};
use crate::features::planned_work::state::request::RequestType;
use crate::features::sites::state::{HandoffStep, TestRestore};
use crate::features::upgrade::state::UpgradeStage;

/// What an event states besides its kind, member and actor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[allow(missing_docs)]
pub enum Detail {
    /// Nothing more is known. In particular, nothing rules out a data loss.
    #[default]
    Plain,
    /// Why an epoch was revoked or released.
    Ended(Cause),
    /// Why an epoch was granted, and the data loss that the grant could not rule out.
    Granted(Cause, Option<PossibleLoss>),
    /// Commits wait for `count` of the `standbys`.
    Quorum {
        count: u32,
        standbys: Vec<MemberName>,
    },
    /// No role or database lowers `synchronous_commit` any longer.
    OverridesEnded,
    Request(RequestType),
    RequestSucceeded(RequestType),
    RequestFailed(RequestType),
    /// A maintenance period ended by itself.
    Expired,
    /// The milliseconds until the server of a scheduled test restore accepted queries.
    RestoreTime(u64),
    /// The stage that an upgrade entered.
    Stage(UpgradeStage),
    /// The demotion or promotion is this site's half of a switchover between sites.
    SiteSwitchover,
    /// A demotion, a promotion or a quorum recovery proved that nothing was lost.
    Lossless,
    /// The step of a handoff that completed or failed. A cancellation has none.
    Step(HandoffStep, TestRestore),
    /// The code of the problem that started or ended.
    Problem(String),
}

/// The acknowledged commits that a new primary may lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PossibleLoss {
    /// Only the commits of this last period may be lost. `None` if no such bound is known.
    pub period_ms: Option<u64>,
    /// For display only.
    pub description: String,
}

impl Detail {
    /// Why the epoch ended or was granted.
    pub fn cause(&self) -> Option<&Cause> {
        match self {
            Detail::Ended(cause) | Detail::Granted(cause, _) => Some(cause),
            _ => None,
        }
    }
}
