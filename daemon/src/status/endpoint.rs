//! The state of the endpoint on every database host.

use cluster_core::decide::explain::vip_problem;
use cluster_core::model::cluster::address::Address;
use cluster_core::model::cluster::callers::call_timeout;
use cluster_core::model::cluster::endpoint::{ENDPOINT, ENDPOINT_ACCESS};
use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::{ClusterState, MemberReport};
use cluster_proto::v1;

use super::model::LocalStatus;

/// The addresses for a connection string: the endpoint's own, or else every pooler. Empty if it is off.
pub fn servers(state: &ClusterState) -> Vec<Address> {
    let Some(endpoint) = &state.settings.endpoint else {
        return Vec::new();
    };
    let own = endpoint
        .hosts()
        .first()
        .and_then(|host| Address::new(host, endpoint.port).ok());
    let members = state
        .databases()
        .filter_map(|(_, member)| member.addresses.postgres.parse::<Address>().ok());
    own.map_or_else(
        || members.map(|it| it.with_port(endpoint.port)).collect(),
        |own| vec![own],
    )
}

/// Builds the reply of `GetEndpoint`.
pub fn build(status: &LocalStatus, now: BootTime) -> v1::EndpointStatus {
    let state = &status.state;
    let mut reply = v1::EndpointStatus {
        setting: state.settings.endpoint.as_ref().map(ToString::to_string),
        servers: servers(state).iter().map(ToString::to_string).collect(),
        bundle: state.security.tls.bundle(),
        verifies_servers: state.security.tls.verifies_replication(),
        ..v1::EndpointStatus::default()
    };
    status.with_view(now, |view| {
        reply.vip_problem = vip_problem(view).map(|it| format!("{}; {}", it.message, it.remedy));
        for (name, member) in state.databases() {
            let seen = view
                .reports
                .get(name)
                .filter(|seen| seen.age <= view.times.lease);
            let health = seen.map(|seen| &seen.report.health);
            let own = health
                .and_then(|it| it.endpoint.as_deref())
                .cloned()
                .unwrap_or_default();
            let poolers = health.and_then(|it| it.poolers.as_deref());
            let poolers = poolers.filter(|_| state.granted().is_some_and(|it| it.holder == *name));
            let poolers = poolers.cloned().unwrap_or_default();
            reply.attached.extend(poolers.attached);
            reply.notes.extend(poolers.notes);
            reply
                .notes
                .extend(own.notes.iter().map(|note| format!("{name}: {note}")));
            let mut problems = [ENDPOINT, ENDPOINT_ACCESS].into_iter();
            let problem = problems.find_map(|check| health?.checks.get(check)?.problem());
            reply.members.push(v1::EndpointMember {
                member: name.to_string(),
                peer: member.addresses.peer.clone(),
                state: describe(state, seen.map(|seen| &*seen.report), problem.is_some())
                    .to_owned(),
                is_ready: own.is_ready,
                holds_vip: own.holds_vip,
                clients: own.clients,
                problem: problem.map(|it| format!("{}; {}", it.message, it.remedy)),
            });
        }
    });
    reply
}

fn describe(state: &ClusterState, report: Option<&MemberReport>, has_failed: bool) -> &'static str {
    let Some(report) = report else {
        return "unreachable";
    };
    let own = report.health.endpoint.as_deref();
    let Some(endpoint) = &state.settings.endpoint else {
        return if own.is_some() { "stopping" } else { "off" };
    };
    match own.and_then(|own| own.verified.as_ref()) {
        _ if has_failed => "failed",
        Some(verified) if *verified != endpoint.to_string() => "starting",
        Some(_) if state.settings.standby_cluster.is_some() => "standing by",
        Some(_) => "serving",
        None => "starting",
    }
}

/// Whether the cluster knows of no other working holder of the virtual IP address. Missing VRRP
/// advertisements do not show that, because a blip or a stall interrupts them too.
pub fn is_vip_vacant(status: &LocalStatus, now: BootTime) -> bool {
    let timeout = call_timeout(&status.times);
    let is_held = status.reports.iter().any(|(name, seen)| {
        let health = &seen.report.health;
        *name != status.me
            && seen.age <= timeout + status.times.renew
            && !health.is_leaving
            && health
                .endpoint
                .as_ref()
                .is_some_and(|it| it.holds_vip && it.is_ready)
    });
    !is_held
        && status.raft.quorum_age <= Some(timeout)
        && now.since(status.merged_at) <= status.times.lease
}
