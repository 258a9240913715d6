//! A pair of sites across a major upgrade. The passive site keeps the old database until the
//! upgrade is confirmed, and then clones the new one.

use super::{other, propose_site};
use crate::base::check::CheckResult;
use crate::base::finding::Code;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::sites::commands::SiteCommand;
use crate::features::sites::state::{RecordedDatabase, SiteDatabase, SiteReport};

/// Why the passive site does not replicate: one site has the database from before an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeGap {
    /// What the passive site has.
    pub summary: String,
    /// What happened, and what a promotion would lose.
    pub cause: String,
    /// How replication resumes.
    pub remedy: String,
}

/// Stores what the active site reports about its upgrade, and adopts its database after the
/// confirmation.
pub(super) fn follow_upgrade(view: &ClusterView, other: &SiteReport) -> Option<Verdict> {
    let (state, stored) = (view.state, view.state.site.other_database.as_deref());
    let (own, version) = (state.system_identifier?, other.version);
    let is_late = stored.is_some_and(|stored| version < stored.version);
    if is_late || state.granted().is_some() {
        return None;
    }
    let upgraded = other.database.as_ref();
    let upgraded = upgraded.filter(|it| it.upgraded_from(own).is_some());
    let (command, text) = if upgraded != state.awaited_database() {
        let record = |database| {
            Box::new(RecordedDatabase {
                version,
                database,
                may_discard: false,
            })
        };
        let command = SiteCommand::RecordDatabase(upgraded.cloned().map(record));
        (command, "the upgrade of the active site")
    } else if !upgraded?.is_unconfirmed && other.primary.is_some() && can_clone(view) {
        (SiteCommand::AdoptDatabase, "adopting the upgraded database")
    } else {
        return None;
    };
    Some(propose_site(command, Reason::SiteUpdated(text.to_owned())))
}

/// Whether the reachable members could start their clones now. Until then, the old data stays in
/// use, so that it can be promoted.
fn can_clone(view: &ClusterView) -> bool {
    let state = view.state;
    let reports = state.databases().filter_map(|(name, _)| view.fresh(name));
    let results: Vec<_> = reports
        .map(|report| {
            report
                .health
                .status
                .checks
                .get(Code::UpgradeBinaries.name())
        })
        .collect();
    !results.is_empty()
        && results.iter().all(|it| *it == Some(&CheckResult::Passed))
        && !state.upgrade_awaits_discard()
        && state.pause.is_none()
        && state.site.confirmation().is_none()
}

/// The paired site's database. An older release reports none, and cannot have been upgraded.
fn other_database(view: &ClusterView) -> Option<SiteDatabase> {
    let (state, report) = (view.state, other(view));
    let reported = report.and_then(|it| it.database.as_ref());
    if let Some(known) = state.awaited_database().or(reported) {
        return Some(known.clone());
    }
    let system_identifier = match state.current_standby_leader() {
        Some(leader) => {
            let probe = view.fresh(leader)?.health.sites.remote.as_ref()?;
            probe.server?.system_identifier
        }
        None if report?.lag.is_none() => state.upgrades.predecessors.last()?.system_identifier,
        None => return None,
    };
    Some(SiteDatabase {
        system_identifier,
        ..SiteDatabase::default()
    })
}

/// How an upgrade separates the sites, in the same words at both.
pub fn upgrade_gap(view: &ClusterView) -> Option<UpgradeGap> {
    let state = view.state;
    let theirs = (
        &state.site.pairing.as_ref()?.other_name,
        other_database(view)?,
    );
    let own = (&state.identity.as_ref()?.name, SiteDatabase::of(state)?);
    let ((active, source), (passive, copy)) = match state.settings.standby_cluster {
        Some(_) => (theirs, own),
        None => (own, theirs),
    };
    if let Some((from, to)) = source.upgraded_from(copy.system_identifier) {
        let (progress, action) = if source.is_unconfirmed {
            let action = format!("run `clusterctl upgrade confirm` or `upgrade undo` on {active}");
            ("is not confirmed", action)
        } else if state.upgrade_awaits_discard() {
            let action = format!(
                "copy any commits that {active} lacks from {passive}, which was active before it, \
                 and run `clusterctl site discard` there"
            );
            ("is confirmed", action)
        } else {
            let action = format!(
                "install PostgreSQL {to} and this release of clusterd on every host of {passive}, \
                 and see `clusterctl status` there"
            );
            ("is confirmed", action)
        };
        return Some(UpgradeGap {
            summary: format!("{passive} keeps its PostgreSQL {from} data and does not replicate"),
            cause: format!(
                "the upgrade of {active} to PostgreSQL {to} {progress}; a promotion of {passive} \
                 loses every commit since that upgrade"
            ),
            remedy: format!("{action}; {passive} then follows by itself"),
        });
    }
    let (from, to) = copy.upgraded_from(source.system_identifier)?;
    let action = if copy.is_unconfirmed {
        "run `clusterctl upgrade undo` there"
    } else {
        "unpair the sites and rebuild it as a new standby cluster"
    };
    Some(UpgradeGap {
        summary: format!("{passive} keeps its PostgreSQL {to} data and does not replicate"),
        cause: format!(
            "{active} was promoted with PostgreSQL {from}, and lacks every commit since the \
             upgrade of {passive}"
        ),
        remedy: format!("copy the rows that you need from {passive}, then {action}"),
    })
}

/// What an upgrade of this site to the major version `to` means for the paired one.
pub fn upgrade_warning(view: &ClusterView, to: u32) -> Option<String> {
    let name = &view.state.site.pairing.as_ref()?.other_name;
    Some(format!(
        "the paired site {name} keeps the old data and receives no commits until the upgrade is \
         confirmed; it then clones the database, for which its hosts need PostgreSQL {to}"
    ))
}
