//! Webhook delivery metrics.

use std::time::Duration;

use crate::api::scrape::{Scrape, number};
use crate::reconcile::local_status::WebhookStats;

pub(crate) fn webhooks(scrape: &mut Scrape, all: &[WebhookStats], wall: Duration) {
    let rows = |value: &dyn Fn(&WebhookStats) -> Option<f64>| -> Vec<_> {
        let rows = all
            .iter()
            .filter_map(|stats| Some((vec![stats.name.as_str()], value(stats)?)));
        rows.collect()
    };
    scrape.counters(
        "clusterd_webhook_delivered_total",
        "Events that the webhook accepted from this member.",
        &["webhook"],
        &rows(&|stats| Some(number(stats.delivered))),
    );
    scrape.counters(
        "clusterd_webhook_failed_total",
        "Delivery attempts that failed.",
        &["webhook"],
        &rows(&|stats| Some(number(stats.failed))),
    );
    scrape.counters(
        "clusterd_webhook_dropped_total",
        "Events that were rejected permanently or could not be kept until their delivery.",
        &["webhook"],
        &rows(&|stats| Some(number(stats.dropped))),
    );
    scrape.gauges(
        "clusterd_webhook_pending",
        "Events that wait for delivery. Only on the Raft leader.",
        &["webhook"],
        &rows(&|stats| stats.pending.map(number)),
    );
    scrape.gauges(
        "clusterd_webhook_oldest_pending_seconds",
        "Age of the oldest event that waits for delivery, or 0. Only on the Raft leader.",
        &["webhook"],
        &rows(&|stats| {
            let oldest = stats.oldest_unix_ms.map_or(wall, Duration::from_millis);
            let age = wall.saturating_sub(oldest).as_secs_f64();
            stats.pending.map(|_| age)
        }),
    );
}
