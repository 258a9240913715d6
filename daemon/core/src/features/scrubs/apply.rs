//! Records scrub requests and confirmed corruption.

use crate::base::{MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, record_history, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;

pub(crate) fn request_scrub(
    state: &mut ClusterState,
    at: EntryContext,
    by: &str,
) -> Result<Applied, Rejected> {
    if state.shutdown.is_some() {
        return Err(Rejected::Refused(
            "the cluster is stopped; run `clusterctl start`".to_owned(),
        ));
    }
    state.integrity.requested = Some(at.index);
    record_history(state, at, EventKind::ScrubRequested, None, by.to_owned()).by(by);
    Ok(Applied::Changed)
}

pub(crate) fn record(
    state: &mut ClusterState,
    at: EntryContext,
    member: &MemberName,
    detail: &str,
) -> Result<Applied, Rejected> {
    require_database(state, member)?;
    if state.integrity.corrupt.contains_key(member) {
        return Ok(Applied::Unchanged);
    }
    state.integrity.corrupt.insert(member.clone(), at.index);
    record_history(
        state,
        at,
        EventKind::CorruptionFound,
        Some(member),
        detail.to_owned(),
    );
    Ok(Applied::Changed)
}

pub(crate) fn clear(state: &mut ClusterState, at: EntryContext, member: &MemberName) -> Applied {
    if state.integrity.corrupt.remove(member).is_none() {
        return Applied::Unchanged;
    }
    let reason = "a complete scrub found no damage".to_owned();
    record_history(
        state,
        at,
        EventKind::CorruptionCleared,
        Some(member),
        reason,
    );
    Applied::Changed
}
