//! Standbys tagged `nostream`, which restore WAL from the archive instead of streaming.

use crate::base::EpochState;
use crate::base::postgres::Standby;
use crate::cluster::action::{Action, MemberVerdict, WalFrom, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;
use crate::features::replication::archive_only;

/// Whether this member should use the archive only. A synchronous standby keeps streaming until the
/// leader has removed it from the sync quorum.
pub fn is_wanted(view: &MemberView) -> bool {
    archive_only::is_enabled(&view.state.tags_of(view.me))
        && view.health.reads_archive()
        && view.state.settings.standby_cluster.is_none()
        && view.state.can_stop_standby(view.me)
}

/// Attaches to the archive only, if this member should.
pub fn attach(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    let action = || Action::Attach {
        to: epoch_state.holder.clone(),
        epoch: epoch_state.epoch,
        from: WalFrom::Archive,
    };
    is_wanted(view).then(|| act(action(), Reason::ArchiveOnly))
}

/// Switches a following standby between streaming and archive-only mode to match its tag. `None` if
/// it should stream and already does.
pub fn change(
    view: &MemberView,
    epoch_state: &EpochState,
    standby: &Standby,
) -> Option<MemberVerdict> {
    match standby.is_archive_only {
        true if is_wanted(view) => Some(idle(Reason::ArchiveOnly)),
        true => {
            let action = Action::Attach {
                to: epoch_state.holder.clone(),
                epoch: epoch_state.epoch,
                from: WalFrom::Primary,
            };
            let reason = Reason::Follow(epoch_state.holder.clone(), epoch_state.epoch);
            Some(act(action, reason))
        }
        false => attach(view, epoch_state),
    }
}
