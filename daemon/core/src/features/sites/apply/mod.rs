//! Commands that pair two sites and change their roles.

mod completion;
mod database;
mod demotion;
mod handoff;
mod pairing;
mod promotion;
mod role;

use super::commands::SiteCommand;
use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext, changed, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::settings::change::SettingsChange;

pub(crate) use completion::{on_activation, on_grant, on_settings_change};

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &SiteCommand,
) -> Result<Applied, Rejected> {
    let applied = dispatch(state, at, command)?;
    if applied == Applied::Changed {
        state.site.revision = at.index;
    }
    Ok(applied)
}

fn dispatch(
    state: &mut ClusterState,
    at: EntryContext,
    command: &SiteCommand,
) -> Result<Applied, Rejected> {
    match command {
        SiteCommand::Pair {
            pairing,
            term,
            highest_timeline,
            by,
        } => pairing::pair(state, at, pairing, (term, *highest_timeline), by),
        SiteCommand::UpdatePairing { revision, pairing } => {
            pairing::update(state, at, *revision, pairing)
        }
        SiteCommand::Unpair { by } => pairing::unpair(state, at, by),
        SiteCommand::ReserveTimelines { highest } => Ok(pairing::reserve(state, *highest)),
        SiteCommand::RecordBackupSettings { settings } => {
            let before = std::mem::replace(&mut state.site.other_backup_settings, settings.clone());
            Ok(changed(before != *settings))
        }
        SiteCommand::RecordSettings(settings) => {
            let before = state.site.other_settings.replace(settings.clone());
            Ok(changed(before.as_ref() != Some(settings)))
        }
        SiteCommand::RecordDatabase(recorded) => database::record(state, recorded.as_deref()),
        SiteCommand::AdoptDatabase => database::adopt(state, at),
        SiteCommand::RecordFeatureVersion { version } => {
            let before = state.site.feature_version.replace(*version);
            Ok(changed(before != Some(*version)))
        }
        SiteCommand::RecordSiteOutage { term, outage_ms } => {
            completion::record_outage(state, term, *outage_ms)
        }
        SiteCommand::ConfirmActive { by } => pairing::confirm_active(state, at, by),
        SiteCommand::DiscardDiverged { by } => {
            state.site.discarded_before = at.index;
            if let Some(recorded) = &mut state.site.other_database {
                recorded.may_discard = true;
            }
            let text = "the copies of diverged data are discarded".to_owned();
            record_action(state, at, EventKind::DivergedDataDiscarded, Some(by), text);
            Ok(Applied::Changed)
        }
        SiteCommand::BeginDemotion {
            id,
            to,
            is_switchover,
            by,
        } => demotion::begin(state, at, id, (to, *is_switchover), by),
        SiteCommand::StopPrimary { id } => demotion::stop_primary(state, id),
        SiteCommand::RecordFinalPosition { id, end } => demotion::record_end(state, id, *end),
        SiteCommand::Demote { id } => demotion::demote(state, at, id),
        SiteCommand::ForceDemotion { to, by } => demotion::force(state, at, to, by),
        SiteCommand::AbortDemotion { id, cause } => demotion::abort(state, at, id, cause),
        SiteCommand::ReclaimOffer { id } => demotion::reclaim(state, at, id),
        SiteCommand::AcceptOffer(offer) => promotion::accept(state, at, offer),
        SiteCommand::RefuseOffer(offer) => promotion::refuse(state, offer),
        SiteCommand::Promote { id, required, by } => promotion::force(state, at, id, *required, by),
        SiteCommand::AdoptTerm(term) => promotion::adopt_term(state, at, term),
        SiteCommand::Fenced { term } => promotion::fenced(state, term),
        SiteCommand::OtherRejoined { term } => promotion::other_rejoined(state, at, term),
        SiteCommand::Resolve {
            id,
            confirmation,
            promotes,
            by,
        } => handoff::resolve(state, at, id, (confirmation, *promotes), by),
        SiteCommand::Freeze { attempt } => handoff::freeze(state, *attempt),
        SiteCommand::BeginStep { id, step, by } => handoff::begin_step(state, at, id, *step, by),
        SiteCommand::EndStep {
            step,
            attempt,
            is_success,
            detail,
            test_restore,
        } => handoff::end_step(
            state,
            at,
            (*step, *attempt),
            *is_success,
            detail,
            *test_restore,
        ),
        SiteCommand::RestartHandoff { revision, cause } => {
            handoff::restart(state, at, *revision, cause)
        }
        SiteCommand::CancelHandoff { by } => handoff::cancel(state, at, by),
    }
}

/// Checks that a change of settings does not bypass the commands that change the site's role.
pub(crate) fn check_settings(
    state: &ClusterState,
    change: &SettingsChange,
) -> Result<(), Rejected> {
    let (site, source) = (&state.site, &state.settings.standby_cluster);
    let next = change.applied_to(&state.settings).standby_cluster;
    let is_busy = site.is_changing_role() || site.confirmation().is_some();
    let reason = if is_busy && next != *source {
        "a site switchover, demotion or handoff is in progress (see `clusterctl site status`)"
    } else if site.pairing.is_some() && source.is_some() != next.is_some() {
        "this site is paired; change its role with `clusterctl site switchover`, `handoff`, \
         `promote-cluster` or `demote-cluster`"
    } else {
        return Ok(());
    };
    let problem = format!("standby_cluster: {reason}");
    Err(Rejected::BadSettings(vec![problem]))
}
