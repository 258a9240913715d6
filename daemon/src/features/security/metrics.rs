//! Metrics of the expiry of certificates.

use std::collections::BTreeMap;

use cluster_core::ClusterState;

use crate::api::scrape::{Scrape, number, seconds};
use crate::sys::tls::Tls;

pub(crate) fn certificates(scrape: &mut Scrape, state: &ClusterState, tls: &Tls) {
    let expiries = tls.expiries().into_iter();
    let mut rows: Vec<(Vec<&str>, f64)> = expiries
        .map(|(kind, end)| (vec![kind, ""], number(u64::try_from(end).unwrap_or(0))))
        .collect();
    // A client that has a newer certificate is not affected by the expiry of an older one.
    let mut clients: BTreeMap<&str, u64> = BTreeMap::new();
    for issued in state.security.access.issued.values() {
        if let Some(end) = issued.binding.expires_unix_ms {
            let latest = clients.entry(issued.common_name.as_str()).or_default();
            *latest = end.max(*latest);
        }
    }
    for (name, end) in clients {
        rows.push((vec!["client", name], seconds(end)));
    }
    scrape.gauges(
        "clusterd_certificate_expiry_time",
        "When a certificate expires, Unix seconds.",
        &["kind", "subject"],
        &rows,
    );
}
