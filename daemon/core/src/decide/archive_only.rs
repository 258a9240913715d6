//! A standby that gets its WAL from the archive alone, where its tag asks for that and there is an archive to read.

use crate::model::postgres::Standby;
use crate::model::view::MemberView;
use crate::model::{Reign, archive_only};

use super::member::{Action, MemberVerdict, WalFrom, act, idle};
use super::reason::Reason;

/// Whether this member is to be one now. One that a commit waits for streams until the leader has let it go.
pub fn is_wanted(view: &MemberView) -> bool {
    archive_only::is_asked_for(&view.state.tags_of(view.me))
        && view.health.reads_archive()
        && view.state.settings.standby_cluster.is_none()
        && view.state.is_spared(view.me)
}

/// Attached to the archive, and to nothing else.
pub fn attach(view: &MemberView, reign: &Reign) -> Option<MemberVerdict> {
    let action = || Action::Attach {
        to: reign.holder.clone(),
        epoch: reign.epoch,
        from: WalFrom::Archive,
    };
    is_wanted(view).then(|| act(action(), Reason::LivesOnArchive))
}

/// What a standby that follows `reign` does when its tag and what it does differ, or agree on the archive.
pub fn change(view: &MemberView, reign: &Reign, standby: &Standby) -> Option<MemberVerdict> {
    match standby.lives_on_archive {
        true if is_wanted(view) => Some(idle(Reason::LivesOnArchive)),
        true => {
            let action = Action::Attach {
                to: reign.holder.clone(),
                epoch: reign.epoch,
                from: WalFrom::Primary,
            };
            let reason = Reason::Follow(reign.holder.clone(), reign.epoch);
            Some(act(action, reason))
        }
        false => attach(view, reign),
    }
}
