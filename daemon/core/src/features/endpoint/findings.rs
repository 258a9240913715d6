//! Asks the operator to confirm the transaction pooling that nobody has chosen.

use super::state::pool_mode::PoolMode;
use crate::base::check::Problem;
use crate::cluster::view::ClusterView;
use crate::features::membership::reachability::reachable;

/// The poolers on database hosts, and those on application hosts that follow the primary.
pub(crate) fn unconfirmed(view: &ClusterView) -> Option<Problem> {
    let (mut places, mut remedies) = (Vec::new(), Vec::new());
    let choose = |command: &str| {
        format!(
            "run `clusterctl endpoint {command} {}` to give each client its own session, or \
             `clusterctl endpoint {command} {}` to keep the mode",
            PoolMode::SESSION.flags(),
            PoolMode::Transaction.flags()
        )
    };
    let pooler = view.state.settings.pooler();
    if pooler.is_some_and(|it| it.pool_mode == PoolMode::Unconfirmed) {
        places.push("the database hosts".to_owned());
        remedies.push(format!(
            "once every member is upgraded, {}",
            choose("enable")
        ));
    }
    let primary = view.state.granted();
    let poolers = primary.and_then(|it| {
        reachable(view, &it.holder)?
            .health
            .endpoint
            .poolers
            .as_ref()
    });
    if let Some(poolers) = poolers.filter(|it| !it.unconfirmed.is_empty()) {
        places.extend(poolers.unconfirmed.iter().cloned());
        remedies.push(format!(
            "on each application host, upgrade the package and {}",
            choose("attach")
        ));
    }
    (!places.is_empty()).then(|| Problem {
        message: format!(
            "the pooler on {} uses transaction pooling for every role, as an earlier release set it up, \
             so clients share SET values and session locks",
            places.join(" and on ")
        ),
        remedy: remedies.join("; "),
    })
}
