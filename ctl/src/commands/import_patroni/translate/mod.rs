//! Converts Patroni settings to clusterd settings. Those that cannot be converted are reported with
//! advice.

mod member;
mod postgres;
mod shared;
mod unsupported;

use std::collections::BTreeMap;

use cluster_core::model::MemberName;
use toml::{Table, Value};

use super::source::Source;

pub use member::normalize_name;

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Translated {
    /// The contents of `clusterd.toml`.
    pub config: Table,
    /// Secrets, keyed by the name of the file that the configuration expects in `/etc/clusterd`.
    pub secrets: BTreeMap<String, String>,
    /// Commands to run after the cluster has formed.
    pub commands: Vec<String>,
    /// Unconverted settings: key path and advice.
    pub unconverted: Vec<(String, String)>,
    /// Errors that prevent the import.
    pub problems: Vec<String>,
}

/// The configuration directory on the target host.
pub const FOLDER: &str = "/etc/clusterd";

/// A member of the new cluster, from `--members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// The member name.
    pub name: MemberName,
    /// The gRPC address, as `host:port`.
    pub peer: String,
    /// Whether the member is a witness.
    pub is_witness: bool,
}

/// Converts one member's file. `dynamic` is the output of `patronictl show-config` and defaults to
/// `bootstrap.dcs`.
pub fn translate(mut file: Source, dynamic: Option<Source>, members: &[MemberSpec]) -> Translated {
    let mut result = Translated::default();
    result.names(&mut file, members);
    let mut bootstrap = file.map("bootstrap");
    let dcs = bootstrap.map("dcs");
    let mut dynamic = dynamic.unwrap_or(dcs);
    let mut postgresql = file.map("postgresql");
    let mut shared = dynamic.map("postgresql");
    result.listeners(&mut file, &mut postgresql);
    result.postgres(&mut postgresql);
    result.hba(&mut postgresql, &mut shared, &mut bootstrap);
    result.parameters(&mut postgresql, &mut shared);
    result.initdb(&mut bootstrap);
    result.settings(&mut dynamic);
    result.tags(&mut file.map("tags"));
    result.log(&mut file.map("log"));
    result.watchdog(&mut file.map("watchdog"));
    result.access(&mut postgresql, &mut shared);
    result.slots(&mut dynamic);
    result.discard_unneeded(&mut file, &mut postgresql, &mut shared, &mut dynamic);
    result.report_unsupported(&mut postgresql, &mut shared, &mut dynamic, &mut bootstrap);
    for rest in [&file, &bootstrap, &postgresql, &dynamic, &shared] {
        for path in rest.remaining() {
            result.skip_with_advice(
                &path,
                "unknown setting; check whether anything depends on it",
            );
        }
    }
    result
}

impl Translated {
    fn put(&mut self, table: &str, key: &str, value: impl Into<Value>) {
        let mut current = &mut self.config;
        for name in table.split('.').filter(|name| !name.is_empty()) {
            let next = current.entry(name).or_insert_with(|| Table::new().into());
            match next {
                Value::Table(next) => current = next,
                _ => return,
            }
        }
        current.insert(key.to_owned(), value.into());
    }

    fn get(&self, table: &str, key: &str) -> Option<&Value> {
        let mut current = &self.config;
        for name in table.split('.') {
            current = current.get(name)?.as_table()?;
        }
        current.get(key)
    }

    fn skip_with_advice(&mut self, path: &str, advice: impl Into<String>) {
        self.unconverted.push((path.to_owned(), advice.into()));
    }

    fn problem(&mut self, text: String) {
        self.problems.push(text);
    }

    fn settings(&mut self, dynamic: &mut Source) {
        if let Some(lag) = dynamic.text("maximum_lag_on_failover") {
            let value = match lag.parse::<u64>() {
                Ok(bytes) => cluster_core::model::units::show_bytes(bytes),
                Err(_) => lag,
            };
            self.put("settings", "maximum_lag_on_failover", value);
        }
        let count = dynamic.text("synchronous_node_count");
        let k = count.and_then(|text| text.parse::<i64>().ok()).unwrap_or(1);
        let is_strict = dynamic.boolean("synchronous_mode_strict") == Some(true);
        let mode = dynamic.text("synchronous_mode").unwrap_or_default();
        match mode.to_ascii_lowercase().as_str() {
            "on" | "true" | "quorum" if is_strict => {
                self.put("settings", "mode", "strict");
                self.put("settings", "k", k);
                self.put("settings", "k_min", 1);
            }
            "on" | "true" | "quorum" => {
                self.put("settings", "mode", "sync");
                self.put("settings", "k", k);
            }
            _ => {
                self.put("settings", "mode", "async");
                self.skip_with_advice(
                    "synchronous_mode",
                    "is off, so replication stays asynchronous and a failover may lose the \
                     latest commits; to prevent that, run `clusterctl settings set mode=sync`",
                );
            }
        }
        for key in ["ttl", "loop_wait", "retry_timeout"] {
            if let Some(value) = dynamic.text(key) {
                self.skip_with_advice(
                    key,
                    format!(
                        "{value}: timeouts are set together by a preset; the default is `lan` (3 \
                     s lease)"
                    ),
                );
            }
        }
    }
}
