//! Failovers that may lose commits: those forced by an operator, and those in `async` mode.

use std::collections::BTreeSet;
use std::time::Duration;

use super::grant::known_seals;
use crate::base::durability::Mode;
use crate::base::{MemberName, Position, PostgresStatus};
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::{Assessment, Candidate};
use crate::features::failover::candidates::lag::known_lag;
use crate::features::failover::member::archived_wal;
use crate::features::failover::seals;
use crate::features::history::detail::PossibleLoss;
use crate::features::planned_work::state::request::{RequestKind, Step};

/// A forced failover in progress, for which the operator has accepted data loss.
pub(super) struct ForcedFailover<'a> {
    pub(crate) to: &'a MemberName,
    /// Who requested it, and why.
    by: &'a str,
}

pub(super) fn forced_target<'a>(view: &ClusterView<'a>) -> Option<ForcedFailover<'a>> {
    view.state
        .requests
        .values()
        .filter(|request| request.is_open() && matches!(request.step, Step::Moving { .. }))
        .find_map(|request| match &request.kind {
            RequestKind::Failover { to } => Some(ForcedFailover {
                to,
                by: &request.by,
            }),
            RequestKind::Switchover { .. }
            | RequestKind::Restart { .. }
            | RequestKind::RestartPending
            | RequestKind::Reload { .. }
            | RequestKind::Reinit { .. } => None,
        })
}

/// Whether `to` is the target of a forced failover, and will seal again after it has read the archive.
pub(super) fn awaits_archive(view: &ClusterView, to: &MemberName) -> bool {
    view.fresh(to).is_some_and(|report| {
        let has_data = !matches!(
            report.postgres,
            PostgresStatus::Empty | PostgresStatus::Unusable { .. }
        );
        has_data
            && archived_wal::pending(view.state, to, &report.health, report.done_request.as_ref())
                .is_some()
    })
}

/// The target of a forced failover, once it has sealed, with a description of who accepted the data
/// loss and what may be lost.
pub(super) fn force(
    view: &ClusterView,
    assessment: &Assessment,
    request: &ForcedFailover<'_>,
) -> Option<(Candidate, PossibleLoss)> {
    let seal = assessment
        .sealed
        .iter()
        .find(|seal| seal.member == *request.to)?;
    // Such a member would only release the grant.
    view.fresh(request.to)
        .filter(|report| report.health.failover.missing_volume.is_none())?;
    let position = view.state.ledger.position(seal.timeline, seal.end)?;
    let best = assessment.best?;
    let missing = match view.state.settings.mode {
        Mode::Async => BTreeSet::new(),
        Mode::Sync | Mode::Strict => {
            seals::missing_seals(view.state, &known_seals(view, assessment))
        }
    };
    let from = format!("{} on timeline {}", seal.end, seal.timeline);
    let mut loss = if !missing.is_empty() {
        let missing: Vec<&str> = missing.iter().map(MemberName::as_str).collect();
        format!(
            "commits acknowledged after {from} that exist only on {}",
            missing.join(", ")
        )
    } else if position < best {
        format!(
            "all WAL between {from} and the most advanced member's {}",
            best.end
        )
    } else {
        "nothing that the other reachable members have".to_owned()
    };
    let behind = known_lag(view, seal, best);
    if behind > 0 {
        loss = format!("{loss}; at least {behind} bytes of reported WAL are missing");
    }
    let candidate = Candidate {
        seal: seal.clone(),
        position,
        priority: 1,
        was_primary: false,
        is_replay_blocked: false,
    };
    let loss = PossibleLoss {
        period_ms: None,
        description: format!("forced by {}: {loss}", request.by),
    };
    Some((candidate, loss))
}

/// The maximum age of the data in a primary's report when it arrives, on hosts that are not
/// overloaded.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(500);

/// Describes the possible data loss of a failover in `async` mode: the WAL that the candidate is
/// known to lack, and the period in which the old primary may have acknowledged unreplicated
/// commits. `None` if the candidate has reached the old primary's end of WAL.
pub(super) fn expected_loss(
    view: &ClusterView,
    assessment: &Assessment,
    chosen: &Candidate,
) -> Option<PossibleLoss> {
    let epoch_state = view.state.own_epoch_state();
    let epoch_state = epoch_state.filter(|_| view.state.settings.mode == Mode::Async)?;
    let has = |end: Option<Position>| end.is_some_and(|end| chosen.position >= end);
    let final_wal = view.state.final_wal.as_ref();
    let is_complete = has(assessment.former_end)
        || final_wal.is_some_and(|wal| wal.epoch == epoch_state.epoch && wal.is_in(&chosen.seal));
    if view.state.is_switching_version() || is_complete && has(assessment.best) {
        return None;
    }
    let seen = view.reports.get(&epoch_state.holder);
    // Rounded up to the tenth of a second that the text shows.
    let tenths = seen.map(|seen| (seen.age + MAX_REPORT_DELAY).as_millis().div_ceil(100));
    let period = match tenths {
        Some(tenths) => format!("in the last {}.{} s", tenths / 10, tenths % 10),
        None => "since its last report".to_owned(),
    };
    let unreported = format!("commits that {} acknowledged {period}", epoch_state.holder);
    Some(match known_lag(view, &chosen.seal, assessment.best?) {
        0 => PossibleLoss {
            period_ms: tenths.and_then(|tenths| u64::try_from(tenths * 100).ok()),
            description: unreported,
        },
        behind => PossibleLoss {
            period_ms: None,
            description: format!("at least {behind} bytes of reported WAL, and {unreported}"),
        },
    })
}
