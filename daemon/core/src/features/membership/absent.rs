//! The members that an operation cannot count on.

use std::fmt;

use crate::base::MemberName;
use crate::cluster::view::ClusterView;

/// For how many leases a running operation waits for a silent member: longer than a restart of its
/// daemon.
const PATIENCE_LEASES: u32 = 3;

/// A set of members that are down. It displays as a clause, such as `db3 is unreachable`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Absent(Vec<MemberName>);

impl Absent {
    fn matching(view: &ClusterView, is_down: impl Fn(&MemberName) -> bool) -> Absent {
        let mut names: Vec<_> = view.state.members.keys().cloned().collect();
        names.retain(is_down);
        Absent(names)
    }

    /// The members without a report from the last lease. A new leader briefly has none.
    pub fn now(view: &ClusterView) -> Absent {
        Absent::matching(view, |name| {
            view.reports
                .get(name)
                .is_none_or(|seen| seen.age > view.times.lease)
        })
    }

    /// The members for which the leader has stopped waiting.
    pub(crate) fn lasting(view: &ClusterView) -> Absent {
        Absent::matching(view, |name| {
            view.silent_for(name) > view.times.lease * PATIENCE_LEASES
        })
    }

    /// Whether this member is down.
    pub fn contains(&self, name: &MemberName) -> bool {
        self.0.contains(name)
    }

    /// Whether every member is up.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the voters that are up are a majority, even without `also`.
    pub fn leaves_quorum(&self, view: &ClusterView, also: Option<&MemberName>) -> bool {
        let voters = view
            .voters
            .iter()
            .filter_map(|node| view.state.member_of(*node));
        let up = voters.filter(|(name, _)| !self.contains(name) && Some(*name) != also);
        up.count() > view.voters.len() / 2
    }
}

impl fmt::Display for Absent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(MemberName::as_str).collect();
        let verb = if names.len() == 1 { "is" } else { "are" };
        write!(f, "{} {verb} unreachable", names.join(", "))
    }
}
