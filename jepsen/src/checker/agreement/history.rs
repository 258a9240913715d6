//! What clients got from each member, and what the cluster said meanwhile. Times are on the harness
//! clock, and members are indexes.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

/// The record of one round.
#[derive(Clone, Debug, Default, Serialize)]
pub struct History {
    /// The members' names.
    pub members: Vec<String>,
    /// The clients' attempts, in the order in which they ended.
    pub attempts: Vec<Attempt>,
    /// The cluster's answers, in the order in which they arrived.
    pub claims: Vec<Claim>,
    /// When the harness impaired a member's links to the others.
    pub partitions: Vec<(usize, Range<Duration>)>,
}

/// A new login, a read and, on a primary, a commit.
#[derive(Clone, Debug, Serialize)]
pub struct Attempt {
    pub member: usize,
    pub time: Range<Duration>,
    pub service: Service,
}

/// What a client got. Row numbers grow with time.
#[derive(Clone, Debug, Serialize)]
pub enum Service {
    /// The login or the read failed with this error.
    Refused(String),
    /// Likewise, but another database on that member answers.
    DatabaseRefused(String),
    /// A standby returned its newest row.
    Standby { newest: u64 },
    /// A primary returned its newest row, and then acknowledged a new one or failed.
    Primary {
        newest: u64,
        commit: Result<u64, String>,
    },
}

/// A member's answer to a question. Silence counts as "no", as it does for a load balancer.
#[derive(Clone, Debug, Serialize)]
pub struct Claim {
    pub member: usize,
    pub at: Duration,
    pub question: Question,
    pub is_yes: bool,
    /// The status code, headline or error.
    pub text: String,
}

/// What a member is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Question {
    /// Does this health check pass?
    Check(Check),
    /// Does one of `/sync`, `/quorum` and `/async` pass?
    HasStandbyRole,
    /// Is the verdict of `status` HEALTHY?
    IsHealthy,
    /// Does `status` say that this member accepts writes?
    AcceptsWrites(usize),
    /// Does `status` show this member's server as up?
    IsUp(usize),
}

/// A health check of `docs/reference/http.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Check {
    Primary,
    Leader,
    StandbyLeader,
    Replica,
    ReadOnly,
    Sync,
    Quorum,
    Async,
    ReadOnlySync,
    ReadOnlyQuorum,
    Health,
    Readiness,
}

/// Every check and its path.
pub const CHECKS: [(Check, &str); 12] = [
    (Check::Primary, "/primary"),
    (Check::Leader, "/leader"),
    (Check::StandbyLeader, "/standby-leader"),
    (Check::Replica, "/replica"),
    (Check::ReadOnly, "/read-only"),
    (Check::Sync, "/sync"),
    (Check::Quorum, "/quorum"),
    (Check::Async, "/async"),
    (Check::ReadOnlySync, "/read-only-sync"),
    (Check::ReadOnlyQuorum, "/read-only-quorum"),
    (Check::Health, "/health"),
    (Check::Readiness, "/readiness"),
];

impl History {
    /// The acknowledged rows, each with the time of its acknowledgement.
    pub fn commits(&self) -> impl Iterator<Item = (u64, Duration)> {
        self.attempts.iter().filter_map(|it| match it.service {
            Service::Primary {
                commit: Ok(row), ..
            } => Some((row, it.time.end)),
            _ => None,
        })
    }

    /// The question in a few words.
    pub fn describe(&self, question: Question) -> String {
        match question {
            Question::Check(check) => {
                let found = CHECKS.iter().filter(|(it, _)| *it == check);
                found.map(|(_, path)| *path).collect()
            }
            Question::HasStandbyRole => "/sync|/quorum|/async".to_owned(),
            Question::IsHealthy => "HEALTHY".to_owned(),
            Question::AcceptsWrites(member) => format!("{} accepts writes", self.members[member]),
            Question::IsUp(member) => format!("{} is up", self.members[member]),
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Service::Refused(error) => write!(f, "fail ({error})"),
            Service::DatabaseRefused(error) => write!(f, "fail in one database ({error})"),
            Service::Standby { .. } => write!(f, "read"),
            Service::Primary { commit, .. } => match commit {
                Ok(_) => write!(f, "commit"),
                Err(error) => write!(f, "read but cannot commit ({error})"),
            },
        }
    }
}
