//! When a rewind, a clone or a restore may replace this member's data.

use crate::model::cluster::view::MemberView;
use crate::model::settings::Mode;
use crate::model::{EpochState, Incarnation, MemberName, SyncQuorum};

/// Whether local data may be overwritten from this primary, which normally requires an activated
/// epoch.
///
/// In `strict` mode it is allowed earlier if too few listed standbys can acknowledge the promotion
/// LSN, because activation then depends on this copy. That is safe: the grant blocked every live
/// sync quorum, so the primary has every acknowledged commit, and no member that might lack one is
/// promoted before activation. Listed standbys whose incarnation has changed cannot acknowledge,
/// and neither can this member, whose data does not match the primary's.
pub(crate) fn may_overwrite_data(view: &MemberView, epoch_state: &EpochState) -> bool {
    let of_epoch = |rule: &&SyncQuorum| rule.epoch == epoch_state.epoch;
    let newest = view.state.live_rules.iter().rev().find(of_epoch);
    let can_acknowledge = |(name, incarnation): &(&MemberName, &Incarnation)| {
        let member = view.state.members.get(*name);
        *name != view.me && member.is_some_and(|member| member.incarnation == Some(**incarnation))
    };
    let lacks_standbys = newest.is_some_and(|rule| {
        (rule.set.iter().filter(can_acknowledge).count() as u64) < u64::from(rule.k)
    });
    epoch_state.is_activated || view.state.settings.mode == Mode::Strict && lacks_standbys
}
