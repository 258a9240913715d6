//! The answer that each question must get, given what clients get.

use super::history::{Check, Question};

/// What a member's latest client got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Got {
    /// No login or no read.
    Nothing,
    /// The same, but only in its own database.
    OtherDatabase,
    /// A commit.
    Commit,
    /// A current read from a primary that did not commit.
    PrimaryRead,
    /// A current read from a standby.
    StandbyRead,
    /// A read that lacks acknowledged rows.
    StaleRead,
}

/// A member as seen from outside.
#[derive(Clone, Copy, Debug)]
pub struct Seen {
    pub got: Got,
    /// Whether its links to the other members are impaired.
    pub is_cut_off: bool,
    /// Whether that has lasted longer than a blip.
    pub is_lost: bool,
}

/// The answer that `member` must give, or `None` if the manual allows both.
pub fn expected(question: Question, member: usize, all: &[Seen]) -> Option<bool> {
    let own = all[member];
    let has_commits = all.iter().any(|seen| seen.got == Got::Commit);
    // A fault of one database on every member must not stop the other databases.
    let is_common = all.iter().all(|seen| seen.got == Got::OtherDatabase);
    match question {
        Question::Check(Check::ReadOnly) if is_common => Some(true),
        Question::AcceptsWrites(_) if is_common => None,
        Question::Check(check) if is_common && check != Check::Health => None,
        Question::Check(check) => of_check(check, own, has_commits),
        Question::HasStandbyRole => of_check(Check::Replica, own, has_commits).filter(|yes| *yes),
        // A cluster that serves every client can still have problems.
        Question::IsHealthy => {
            let is_served = |seen: &Seen| matches!(seen.got, Got::Commit | Got::StandbyRead);
            (!has_commits || !all.iter().all(is_served)).then_some(false)
        }
        // A member that is cut off says that it cannot tell.
        Question::AcceptsWrites(other) => match all[other].got {
            Got::Commit => (!own.is_cut_off).then_some(true),
            _ => Some(false),
        },
        // A server that refuses logins is still running. `IsHealthy` requires a problem for it.
        Question::IsUp(other) => {
            let is_visible = !own.is_cut_off && !all[other].is_cut_off;
            (is_visible && all[other].got != Got::Nothing).then_some(true)
        }
    }
}

fn of_check(
    check: Check,
    Seen {
        got,
        is_cut_off,
        is_lost,
    }: Seen,
    has_commits: bool,
) -> Option<bool> {
    use Check::*;
    match (got, check) {
        (Got::Nothing, _) | (_, StandbyLeader) => Some(false),
        (_, Health) => Some(true),
        (Got::OtherDatabase, _) => Some(false),
        (_, Primary | Leader) => Some(got == Got::Commit),

        (Got::Commit | Got::PrimaryRead, Replica | Sync | Quorum | Async) => Some(false),
        (Got::Commit, ReadOnly | ReadOnlySync | ReadOnlyQuorum | Readiness) => Some(true),
        (Got::PrimaryRead, ReadOnly | ReadOnlySync | ReadOnlyQuorum | Readiness) => None,

        // A standby that is cut off cannot know that it is current.
        (Got::StandbyRead, Replica | ReadOnly) => (!is_cut_off).then_some(true),
        // Without a primary, it does not stream.
        (Got::StandbyRead, Readiness) => (!is_cut_off && has_commits).then_some(true),
        // The cluster chooses the role. `HasStandbyRole` requires that there is one.
        (Got::StandbyRead, Sync | Quorum | Async | ReadOnlySync | ReadOnlyQuorum) => None,

        (Got::StaleRead, Sync | Quorum | ReadOnlySync | ReadOnlyQuorum) => Some(false),
        // These allow lag, but not on a standby that has lost the cluster.
        (Got::StaleRead, Replica | ReadOnly | Async | Readiness) => is_lost.then_some(false),
    }
}
