//! Metrics of the listeners' connections.

use crate::api::listener::{COUNTS, Counts, DropReason};
use crate::api::scrape::{Scrape, number};

pub(super) fn connections(scrape: &mut Scrape) {
    let rows = |value: fn(&Counts) -> u64| -> Vec<(Vec<&'static str>, f64)> {
        COUNTS
            .iter()
            .map(|counts| (vec![counts.name], number(value(counts))))
            .collect()
    };
    scrape.gauges(
        "clusterd_connections_open",
        "Open connections to each listener of this member.",
        &["listener"],
        &rows(Counts::open),
    );
    scrape.gauges(
        "clusterd_connections_limit",
        "Maximum number of open connections to each listener.",
        &["listener"],
        &rows(Counts::limit),
    );
    let mut dropped = Vec::new();
    for counts in &COUNTS {
        for reason in DropReason::ALL {
            let labels = vec![counts.name, reason.as_str()];
            dropped.push((labels, number(counts.dropped(reason))));
        }
    }
    scrape.counters(
        "clusterd_connections_dropped_total",
        "Connections that a listener closed, by reason: evicted, refused, timeout or tls.",
        &["listener", "reason"],
        &dropped,
    );
}
