//! Checks a proposed value of the setting `endpoint` against this host.

use std::net::IpAddr;

use cluster_core::features::endpoint::pooler_hba::REMEDY;
use cluster_core::features::endpoint::state::setting::{AddressKind, Endpoint};
use cluster_core::{ClusterState, MemberName, Settings};
use cluster_pooler::services::{self, Request};
use cluster_postgres::Postgres;

use super::dsn::database_servers;
use crate::sys::limits;

/// Why this host could not run the endpoint with `settings`. A fault that exists already does not
/// block other changes.
pub(crate) async fn endpoint_problems(
    postgres: &Postgres,
    me: &MemberName,
    state: &ClusterState,
    settings: &Settings,
) -> Vec<String> {
    let Some(endpoint) = &settings.endpoint else {
        return Vec::new();
    };
    let mut problems = pooler_problems(postgres, &state.settings, settings).await;
    let current: Vec<_> = state
        .settings
        .endpoint
        .iter()
        .flat_map(Endpoint::vips)
        .collect();
    for (kind, vip) in Vec::from_iter(endpoint.vips().filter(|it| !current.contains(it))) {
        if kind != AddressKind::Pooler {
            problems.extend(Request::CheckAddress(vip).send().await.err());
            problems.extend(listener_problem(postgres, state, vip));
        } else if postgres.options().reach().has_listen_list {
            problems.push(format!(
                "PostgreSQL listens only on {}, but {vip} needs the pooler to listen on all addresses; \
                 set postgres.listen = [\"*\"] to allow that",
                postgres.options().listen_addresses.join(", ")
            ));
        }
        problems.extend(services::peers(state, me, vip, limits::LOCAL).await.err());
        // Two sites in one network can share the addresses that a passive site does not hold.
        let may_be_shared = state.settings.standby_cluster.is_some() && kind != AddressKind::Read;
        if problems.is_empty() && !may_be_shared && services::is_in_use(vip, endpoint.port).await {
            problems.push(format!(
                "a host already has the address {vip}; choose an unused one"
            ));
        }
    }
    problems
        .into_iter()
        .map(|problem| format!("endpoint: {problem}"))
        .collect()
}

/// Why clients could not reach this host's PostgreSQL at `vip`.
fn listener_problem(postgres: &Postgres, state: &ClusterState, vip: IpAddr) -> Option<String> {
    let options = postgres.options();
    let wildcard = if vip.is_ipv4() { "0.0.0.0" } else { "::" };
    if !options
        .listen_addresses
        .iter()
        .any(|it| it == "*" || it == wildcard)
    {
        let listed = options.listen_addresses.join(", ");
        return Some(format!(
            "PostgreSQL listens only on {listed}, but {vip} needs it to listen on {wildcard}"
        ));
    }
    let other = database_servers(state)
        .into_iter()
        .find(|it| it.port() != options.port)?;
    Some(format!(
        "{vip} needs the same port on every member, but this one has {} and another is at {other}",
        options.port
    ))
}

async fn pooler_problems(
    postgres: &Postgres,
    loaded: &Settings,
    settings: &Settings,
) -> Vec<String> {
    let (current, Some(endpoint)) = (loaded.pooler(), settings.pooler()) else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    let (port, vip) = (endpoint.port, endpoint.pooler_vip());
    if current.is_none_or(|it| (it.port, it.pooler_vip()) != (port, vip)) {
        problems.extend(Request::Check { port, vip }.send().await.err());
    }
    if port == postgres.options().port {
        problems.push(format!("PostgreSQL uses port {port}"));
    }
    let rules = tokio::try_join!(
        postgres.config().pooler_rules(settings),
        postgres.config().pooler_rules(loaded)
    );
    match rules {
        Ok((next, before)) => {
            let is_new = |problem: &String| current.is_none() || !before.problems.contains(problem);
            let found = next.problems.into_iter().filter(is_new);
            problems.extend(found.map(|problem| format!("{problem}; {REMEDY}")));
        }
        Err(error) => problems.push(error.to_string()),
    }
    problems
}
