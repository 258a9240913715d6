//! Keeps a standby from connecting to an address that its upstream has left. PostgreSQL cannot tell
//! one member from another, so it would take WAL from whichever has that address now.

use crate::base::address::Address;
use crate::base::{Addresses, MemberName};
use crate::cluster::action::{Action, MemberVerdict, WalFrom, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::{ConfiguredUpstream, MemberView};

/// Whether PostgreSQL is configured for a member at an address that is no longer that member's.
pub(super) fn has_upstream_moved(view: &MemberView) -> bool {
    let Some(ConfiguredUpstream::Member(upstream, Some(configured))) = view.configured_upstream
    else {
        return false;
    };
    recorded(view, upstream).is_some_and(|recorded| recorded != *configured)
        || is_record_outdated(view, upstream)
}

/// Holds back an action that would connect to an outdated address.
pub(super) fn unless_outdated(view: &MemberView, verdict: MemberVerdict) -> MemberVerdict {
    if let Action::Attach {
        to: source,
        from: WalFrom::Primary | WalFrom::Both,
        ..
    }
    | Action::Rewind { from: source, .. }
    | Action::Clone { from: source, .. } = &verdict.action
        && is_record_outdated(view, source)
    {
        return idle(Reason::MemberChanged(source.clone()));
    }
    verdict
}

/// Whether `member` reports another address than the recorded one, or another member may have it.
fn is_record_outdated(view: &MemberView, member: &MemberName) -> bool {
    let Some(address) = recorded(view, member) else {
        return false;
    };
    let reported = |name: &MemberName| postgres(&view.recent(name)?.addresses);
    let confirmed = reported(member);
    let is_claimed_by = |name: &MemberName| {
        // The record of a silent member yields to a report.
        let counts = confirmed.is_none() || name == view.me;
        let claimed = reported(name).or_else(|| recorded(view, name).filter(|_| counts));
        name != member && claimed.as_ref() == Some(&address)
    };
    confirmed.as_ref().is_some_and(|it| *it != address)
        || view.state.members.keys().any(is_claimed_by)
}

fn recorded(view: &MemberView, member: &MemberName) -> Option<Address> {
    postgres(&view.state.members.get(member)?.addresses)
}

fn postgres(addresses: &Addresses) -> Option<Address> {
    addresses.postgres.parse().ok()
}
