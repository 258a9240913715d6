//! The state of the endpoint on every database host.

use cluster_core::base::finding::Code;
use cluster_core::base::lease::BootTime;
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_core::features::failover::callers::call_timeout;
use cluster_core::features::status::checks::vip_problem;
use cluster_core::{ClusterState, MemberReport};
use cluster_proto::v1;

use super::dsn::{DsnRole, database_servers};
use crate::reconcile::local_status::LocalStatus;

/// The certificates of the paired site's built-in CAs, as PEM.
pub fn other_site_bundle(state: &ClusterState) -> String {
    let all = state.site.pairing.iter().flat_map(|it| &it.other_cas);
    all.flat_map(|pem| [pem.trim_end(), "\n"]).collect()
}

/// Builds the reply of `GetEndpoint`.
pub fn build(status: &LocalStatus, now: BootTime) -> v1::EndpointStatus {
    let state = &status.state;
    let poolers = DsnRole::Endpoint.servers(state.settings.pooler(), database_servers(state));
    let pool_mode = state.settings.pooler().map(|it| &it.pool_mode);
    let mut reply = v1::EndpointStatus {
        requires_tls: super::dsn::requires_tls(state),
        setting: state.settings.endpoint.as_ref().map(ToString::to_string),
        pool_mode: pool_mode.map(|it| it.name().to_owned()),
        transaction_roles: pool_mode
            .iter()
            .flat_map(|it| it.transaction_roles())
            .cloned()
            .collect(),
        servers: poolers.iter().map(ToString::to_string).collect(),
        primary_address: DsnRole::Any.own_address(state).map(|it| it.to_string()),
        read_address: DsnRole::Replica.own_address(state).map(|it| it.to_string()),
        other_site_peers: state
            .site
            .pairing
            .iter()
            .flat_map(|it| it.other_peers.clone())
            .collect(),
        other_site_bundle: other_site_bundle(state),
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
                .and_then(|it| it.endpoint.pooler.as_deref())
                .cloned()
                .unwrap_or_default();
            let poolers = health.and_then(|it| it.endpoint.poolers.as_deref());
            let poolers = poolers.filter(|_| state.granted().is_some_and(|it| it.holder == *name));
            let poolers = poolers.cloned().unwrap_or_default();
            reply.attached.extend(poolers.attached);
            reply.notes.extend(poolers.notes);
            let addresses = health.and_then(|it| it.endpoint.addresses.as_deref());
            let notes = addresses.map_or(&own.notes, |it| &it.notes);
            let held = AddressKind::ALL
                .into_iter()
                .filter(|kind| health.is_some_and(|it| it.holds(*kind)));
            reply
                .notes
                .extend(notes.iter().map(|note| format!("{name}: {note}")));
            let mut problems = [
                Code::Endpoint.name(),
                Code::EndpointAccess.name(),
                Code::EndpointAddresses.name(),
            ]
            .into_iter();
            let problem = problems.find_map(|check| health?.status.checks.get(check)?.problem());
            reply.members.push(v1::EndpointMember {
                member: name.to_string(),
                peer: member.addresses.peer.clone(),
                state: describe(state, seen.map(|seen| &*seen.report), problem.is_some())
                    .to_owned(),
                is_ready: own.is_ready,
                holds_vip: own.holds_vip,
                addresses: held.map(|kind| kind.as_str().to_owned()).collect(),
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
    let pooler = report
        .health
        .endpoint
        .pooler
        .as_ref()
        .map(|it| &it.verified);
    let addresses = report
        .health
        .endpoint
        .addresses
        .as_ref()
        .map(|it| &it.verified);
    let Some(endpoint) = &state.settings.endpoint else {
        return if pooler.or(addresses).is_some() {
            "stopping"
        } else {
            "off"
        };
    };
    let setting = Some(endpoint.to_string());
    let parts = [
        (pooler, endpoint.has_pooler),
        (addresses, endpoint.has_direct_address()),
    ];
    if state.is_stopped() {
        "stopped"
    } else if has_failed {
        "failed"
    } else if !parts
        .iter()
        .all(|(verified, is_needed)| verified.map_or(!is_needed, |it| *it == setting))
    {
        "starting"
    } else if state.settings.standby_cluster.is_some() {
        "standing by"
    } else {
        "serving"
    }
}

/// The reports of the other members that work and are not leaving. `None` if this member is out of
/// touch, and so learns nothing from their silence.
pub fn working_others(
    status: &LocalStatus,
    now: BootTime,
) -> Option<impl Iterator<Item = &MemberReport>> {
    let timeout = call_timeout(&status.times);
    let recent = status
        .reports
        .values()
        .filter(move |seen| seen.age <= timeout + status.times.renew);
    let others = recent
        .map(|seen| &*seen.report)
        .filter(|it| it.member != status.me && !it.health.membership.is_leaving);
    let is_in_touch =
        status.without_quorum() <= timeout && now.since(status.merged_at) <= status.times.lease;
    is_in_touch.then_some(others)
}

/// Whether the cluster knows of no other working holder of the poolers' address. Missing VRRP
/// advertisements do not show that, because a blip or a stall interrupts them too.
pub fn is_vip_vacant(status: &LocalStatus, now: BootTime) -> bool {
    working_others(status, now).is_some_and(|others| {
        !others
            .flat_map(|it| &it.health.endpoint.pooler)
            .any(|it| it.holds_vip && it.is_ready)
    })
}

/// Whether another member's pooler accepts logins, so that a failure here is not the primary's.
pub fn is_other_pooler_ready(status: &LocalStatus, now: BootTime) -> bool {
    working_others(status, now).is_some_and(|others| {
        others
            .flat_map(|it| &it.health.endpoint.pooler)
            .any(|it| it.is_ready)
    })
}
