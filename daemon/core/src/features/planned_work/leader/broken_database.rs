//! Rule: moves the primary away from a host on which one database fails its logins.
//!
//! This takes a switchover and never a failover, because the other databases still work and must
//! lose nothing.

use super::attempts;
use crate::base::MemberName;
use crate::cluster::command::Command;
use crate::cluster::conflicts::{self, Start};
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::planned_work::state::request::{Request, RequestKind};
use crate::features::planned_work::target;

/// Requests a switchover to a standby that serves more databases than the primary.
pub fn decide(view: &ClusterView) -> Verdict {
    request(view).unwrap_or(Verdict::Pass)
}

fn request(view: &ClusterView) -> Option<Verdict> {
    let state = view.state;
    let epoch_state = state.granted()?;
    let primary = &view.fresh(&epoch_state.holder)?.health.failover;
    if primary.suspect_databases.is_empty() {
        return None;
    }
    let serves_more = |name: &MemberName| {
        view.fresh(name).is_some_and(|report| {
            let standby = &report.health.failover;
            primary.lacks_database_of(standby, state.settings.probe_limit_ms / 2)
                && standby.fails_only_like(primary)
                && !view.is_corrupt(name)
        })
    };
    let to = target::best_target(view, serves_more).ok()?;
    if conflicts::obstacle(state, Start::Repair, Some(&epoch_state.holder)).is_some() {
        return None;
    }
    let ask = Command::Ask {
        id: attempts::next(view, &format!("logins-{}", epoch_state.epoch)).ok()?,
        kind: RequestKind::Switchover {
            to: Some(to.clone()),
        },
        by: Request::BY_LOGINS.to_owned(),
    };
    Some(propose(ask, Reason::BrokenDatabase(to)))
}
