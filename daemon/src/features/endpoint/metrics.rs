//! Metrics of the endpoint's addresses and of its pooler.

use cluster_core::features::endpoint::state::setting::Endpoint;

use crate::api::scrape::Scrape;
use crate::reconcile::local_status::LocalStatus;

pub(crate) fn endpoint(scrape: &mut Scrape, status: &LocalStatus) {
    let health = &status.own.health;
    let vips = status
        .state
        .settings
        .endpoint
        .iter()
        .flat_map(Endpoint::vips);
    scrape.gauges(
        "clusterd_endpoint_address_held",
        "1 if this host has the virtual IP address.",
        &["address"],
        &Vec::from_iter(vips.map(|(kind, _)| (vec![kind.as_str()], health.holds(kind).into()))),
    );
    let Some(pooler) = &health.endpoint.pooler else {
        return;
    };
    scrape.flag(
        "clusterd_pooler_ready",
        "1 if this host's pooler accepts logins.",
        pooler.is_ready,
    );
    let Some(usage) = pooler.usage else {
        return;
    };
    scrape.gauges(
        "clusterd_pooler_clients",
        "Clients of this host's pooler.",
        &["state"],
        &[
            (vec!["active"], usage.active_clients.into()),
            (vec!["waiting"], usage.waiting_clients.into()),
        ],
    );
    scrape.gauges(
        "clusterd_pooler_server_connections",
        "Connections from this host's pooler to the primary.",
        &["state"],
        &[
            (vec!["active"], usage.active_servers.into()),
            (vec!["idle"], usage.idle_servers.into()),
        ],
    );
    scrape.gauge(
        "clusterd_pooler_longest_wait_seconds",
        "How long the first waiting client has waited for a server connection.",
        usage.longest_wait_seconds.into(),
    );
}
