//! Whether a read on a standby would be right. The health checks, the read address and discovery
//! all ask here.

use std::time::Duration;

use crate::base::check::CheckResult;
use crate::base::finding::Code;
use crate::base::postgres::Standby;
use crate::base::{Lsn, MemberName, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::failover::member::logins;
use crate::features::replication::delayed;
use crate::features::settings::values::Settings;

/// A standby that lacks commits of this age is out of date. Ordinary replay lag stays far below it,
/// so that a busy primary does not lose all its standbys' readers at once.
const MAX_AGE: Duration = Duration::from_secs(300);

/// A streaming standby within this many bytes of the primary is current, whatever the clocks say.
const USUAL_LAG_BYTES: u64 = 16 << 20;

/// Why a member must not get the readers of the standbys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// It is not known to run as a standby.
    NoStandby,
    /// New sessions fail.
    NoLogins,
    /// Its data is corrupt or incomplete, or was sorted with other collations.
    Damaged,
    /// It is out of touch with the cluster, and cannot know what it lacks.
    CutOff,
    /// It lacks commits that are no longer recent.
    OutOfDate,
    /// The operator has excluded it.
    Excluded,
}

/// Why `member` must not serve reads, if so. `isolated_for` is how long the member that asks has been
/// out of touch with the cluster, and `wall_unix_ms` is its clock.
pub fn obstacle(
    view: &ClusterView,
    member: &MemberName,
    isolated_for: Duration,
    wall_unix_ms: u64,
) -> Option<Unfit> {
    let Some(seen) = view.reports.get(member) else {
        return Some(Unfit::NoStandby);
    };
    let report = &*seen.report;
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return Some(Unfit::NoStandby);
    };
    let state = view.state;
    let tags = state.effective_tags(member, &report.tags);
    let is_out_of_date = is_delayed(&state.settings, member)
        || !accepts_old_data(&state.settings, member)
            && lacks_old_commits(view, standby, wall_unix_ms);
    [
        (Unfit::NoLogins, fails_logins(view, report)),
        (Unfit::Damaged, is_damaged(view, report)),
        (
            Unfit::CutOff,
            isolated_for.max(seen.age) > view.times.lost_after(),
        ),
        (Unfit::OutOfDate, is_out_of_date),
        (Unfit::Excluded, tags.noloadbalance),
    ]
    .into_iter()
    .find_map(|(unfit, applies)| applies.then_some(unfit))
}

/// Whether the member is a delayed standby that readers have to avoid.
pub fn is_delayed(settings: &Settings, member: &MemberName) -> bool {
    delayed::apply_delay(settings, member).is_some() && !accepts_old_data(settings, member)
}

fn accepts_old_data(settings: &Settings, member: &MemberName) -> bool {
    let overrides = settings.members.get(member);
    overrides.is_some_and(|it| it.noloadbalance == Some(false))
}

/// Whether the primary's commits still wait for this standby as the activated quorum says. A change
/// takes effect before it is activated, and a standby that is cut off does not learn of it.
pub fn is_sync_role_current(
    view: &ClusterView,
    report: &MemberReport,
    isolated_for: Duration,
) -> bool {
    let Some(activated) = view.state.activated_quorum() else {
        return false;
    };
    let waits_for_all = |k: u32, members: usize| u64::from(k) >= members as u64;
    let keeps_role = view.state.live_quorums.iter().all(|quorum| {
        quorum.k > 0
            && quorum.set.contains_key(&report.member)
            && waits_for_all(quorum.k, quorum.set.len())
                >= waits_for_all(activated.k, activated.set.len())
    });
    keeps_role
        && isolated_for <= view.times.lease / 2
        && matches!(&report.postgres, PostgresStatus::Standby(it) if it.is_streaming())
}

/// A database that fails on every member is no reason to keep readers from the others.
fn fails_logins(view: &ClusterView, report: &MemberReport) -> bool {
    let health = &report.health;
    let mut others = view
        .reports
        .values()
        .filter(|it| it.age <= view.times.lease);
    health.is_too_full_for_logins()
        || logins::failure(&report.postgres, health).is_some()
        || others.any(|it| {
            health
                .failover
                .lacks_database_of(&it.report.health.failover, 0)
        })
}

/// If every member has the same fault, readers have no better one.
fn is_damaged(view: &ClusterView, report: &MemberReport) -> bool {
    let running = || {
        let databases = view.state.databases();
        let reports = databases.filter_map(|(name, _)| Some(&*view.reports.get(name)?.report));
        reports.filter(|other| other.postgres.is_running())
    };
    let sorts_like_data = |other: &MemberReport| {
        let checks = &other.health.status.checks;
        checks.get(Code::CollationVersions.name()) == Some(&CheckResult::Passed)
    };
    let sorts_differently = report.health.fails(Code::CollationVersions)
        && !view.state.settings.accept_other_collations;
    report.health.failover.missing_volume.is_some()
        || report.is_confirmed_corrupt() && running().any(|other| !other.is_confirmed_corrupt())
        || sorts_differently && running().any(sorts_like_data)
}

/// The primary commits every second, so the last replayed commit shows the age of the data.
fn lacks_old_commits(view: &ClusterView, standby: &Standby, wall_unix_ms: u64) -> bool {
    let flushed = primary_position(view);
    let end = standby.end_of_wal().max(flushed.unwrap_or(Lsn::ZERO));
    let lag = standby.replayed.bytes_behind(end);
    let is_held = standby.replay_is_held || standby.replay_paused;
    let is_old = standby.replayed_at_unix_ms.map_or(is_held, |at| {
        Duration::from_millis(wall_unix_ms.saturating_sub(at)) > MAX_AGE
    });
    let is_disconnected = flushed.is_some()
        && standby.archive_silent_for_ms.is_none()
        && standby.unattached_for_ms.map(Duration::from_millis) > Some(view.times.lost_after());
    let keeps_up = standby.is_streaming() && !is_held && lag <= USUAL_LAG_BYTES;
    lag > 0 && (is_disconnected || is_old && !keeps_up)
}

fn primary_position(view: &ClusterView) -> Option<Lsn> {
    let holder = &view.state.granted()?.holder;
    match &view.reports.get(holder)?.report.postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        _ => None,
    }
}
