//! The metric registry for one scrape, and conversions to Prometheus values.

use std::collections::HashMap;

use prometheus::{CounterVec, Encoder, GaugeVec, Opts, Registry, TextEncoder};

use crate::reconcile::local_status::LocalStatus;

/// Patroni's state names; the index is the value of `patroni_postgres_state`.
pub(super) const STATES: [&str; 15] = [
    "initializing new cluster",
    "initdb failed",
    "running custom bootstrap script",
    "custom bootstrap failed",
    "creating replica",
    "running",
    "starting",
    "starting after custom bootstrap",
    "start failed",
    "restarting",
    "restart failed",
    "stopping",
    "stopped",
    "stop failed",
    "crashed",
];

/// The registry for one scrape. Each metric name is written only once.
pub(crate) struct Scrape {
    registry: Registry,
    /// The labels that Patroni puts on every series.
    labels: HashMap<String, String>,
}

impl Scrape {
    pub(crate) fn new(local_status: &LocalStatus) -> Scrape {
        let scope = local_status
            .state
            .identity
            .as_ref()
            .map_or("", |identity| identity.name.as_str());
        let labels = HashMap::from([
            ("scope".to_owned(), scope.to_owned()),
            ("name".to_owned(), local_status.me.to_string()),
        ]);
        Scrape {
            registry: Registry::new(),
            labels,
        }
    }

    fn options(&self, name: &str, help: &str) -> Opts {
        Opts::new(name, help).const_labels(self.labels.clone())
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.gauges(name, help, &[], &[(Vec::new(), value)]);
    }

    pub(crate) fn flag(&mut self, name: &str, help: &str, is_set: bool) {
        self.gauge(name, help, f64::from(u8::from(is_set)));
    }

    pub(crate) fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.counters(name, help, &[], &[(Vec::new(), value)]);
    }

    pub(crate) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        labels: &[&str],
        rows: &[(Vec<&str>, f64)],
    ) {
        let Ok(family) = GaugeVec::new(self.options(name, help), labels) else {
            return;
        };
        for (values, value) in rows {
            family.with_label_values(values).set(*value);
        }
        // Fails only for a duplicate name.
        let _ = self.registry.register(Box::new(family));
    }

    pub(crate) fn counters(
        &mut self,
        name: &str,
        help: &str,
        labels: &[&str],
        rows: &[(Vec<&str>, f64)],
    ) {
        let Ok(family) = CounterVec::new(self.options(name, help), labels) else {
            return;
        };
        for (values, value) in rows {
            family.with_label_values(values).inc_by(value.max(0.0));
        }
        let _ = self.registry.register(Box::new(family));
    }

    pub(super) fn text(&self) -> String {
        let mut bytes = Vec::new();
        // Writing to memory cannot fail.
        let _ = TextEncoder::new().encode(&self.registry.gather(), &mut bytes);
        let text = String::from_utf8(bytes).unwrap_or_default();
        let values: Vec<String> = STATES
            .iter()
            .enumerate()
            .map(|(index, name)| format!("{index}={name}"))
            .collect();
        let type_line = "# TYPE patroni_postgres_state gauge";
        text.replacen(
            type_line,
            &format!("# Values: {}\n{type_line}", values.join(", ")),
            1,
        )
    }
}

/// Converts an integer to a sample value. Exact up to 2^53, which is beyond any realistic LSN.
#[allow(clippy::cast_precision_loss)]
pub(crate) fn number(value: u64) -> f64 {
    value as f64
}

pub(crate) fn seconds(millis: u64) -> f64 {
    number(millis) / 1000.0
}
