//! The commands with which a passive site follows a major upgrade of the active one.

use std::collections::BTreeSet;

use super::role::{require_pairing, require_passive, stale};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{Rejected, RequestId};
use crate::cluster::context::{Applied, EntryContext, changed, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::sites::state::RecordedDatabase;
use crate::features::upgrade::state::{ChangeKind, Upgrade, UpgradeSpec, UpgradeStage};

pub(super) fn record(
    state: &mut ClusterState,
    recorded: Option<&RecordedDatabase>,
) -> Result<Applied, Rejected> {
    require_pairing(state)?;
    require_passive(state)?;
    let next = recorded.cloned().map(Box::new);
    let before = std::mem::replace(&mut state.site.other_database, next);
    Ok(changed(before != state.site.other_database))
}

/// Records a confirmed upgrade in which no member of this site took part. Like any member that was
/// absent, each moves its data aside, changes its binaries and is cloned.
pub(super) fn adopt(state: &mut ClusterState, at: EntryContext) -> Result<Applied, Rejected> {
    let name = require_pairing(state)?.other_name;
    require_passive(state)?;
    let new = state.awaited_database().cloned();
    let new = new.filter(|it| !it.is_unconfirmed && state.site.confirmation().is_none());
    let Some((new, old)) = new.zip(state.system_identifier) else {
        return stale();
    };
    let Some((from, to)) = new.upgraded_from(old) else {
        return stale();
    };
    let spec = UpgradeSpec {
        from,
        to,
        epoch: state.epoch(),
        source: RemotePrimary::name(),
        keeper: RemotePrimary::name(),
        relinked: BTreeSet::new(),
        can_redo: false,
        by: format!("the active site {name}"),
    };
    let id = RequestId(format!("site-{}", at.index));
    state.upgrades.latest = Some(Upgrade {
        stage: UpgradeStage::Confirmed,
        is_analyzed: true,
        ..Upgrade::new(id, spec, at.unix_ms, at.index)
    });
    (state.upgrades.major, state.upgrades.predecessors) = (new.major, new.predecessors);
    (state.system_identifier, state.site.other_database) = (Some(new.system_identifier), None);
    for kind in [ChangeKind::Upgrade, ChangeKind::Confirmation] {
        state.record_database_change(kind, old, at.unix_ms);
    }
    let text = format!("PostgreSQL {from} to {to}: cloning the upgraded database of {name}");
    record_action(state, at, EventKind::Upgrade, None, text);
    Ok(Applied::Changed)
}
