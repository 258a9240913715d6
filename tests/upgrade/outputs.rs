//! A running cluster still has the routes, JSON keys, TSV columns, exit codes and metrics of every release.

use anyhow::{Context, Result};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

use crate::fixtures::{Names, require_no_removals};
use crate::stored_data::take_snapshot;

const HEALTH_ROUTES: &str = "/ /primary /master /leader /read-write /standby-leader /standby_leader /replica \
    /replica?lag=1GB /read-only /sync /synchronous /quorum /async /asynchronous /read-only-sync \
    /read-only-synchronous /read-only-quorum /health /liveness /readiness /failsafe /dsn /ui /metrics \
    /endpoint";

const JSON_ROUTES: &str =
    "/patroni /cluster /config /history /snapshot /snapshot/UUID /site /drills /handoff";

/// Sent with a malformed body, which identifies the route without changing anything.
const OTHER_ROUTES: &str = "POST /switchover, POST /failover, POST /restart, POST /reload, POST /reinitialize, \
    POST /snapshot, PATCH /config, PUT /config, DELETE /switchover, DELETE /restart, HEAD /events, \
    HEAD /primary, OPTIONS /primary";

const COMMANDS: &str = "list, topology, overview, status, explain, explain STANDBY, history, events, dsn, \
    version, members list, settings show, settings history, backup list, dr status, restore status, \
    snapshot list, snapshot status UUID, wait --streaming, switchover --dry-run, pause --dry-run, \
    failover --to STANDBY --dry-run, restart STANDBY --dry-run, reinit STANDBY --dry-run, reload --dry-run, \
    maintenance on STANDBY --dry-run, settings set probe_limit=9s --dry-run, \
    doctor, token list, tls status, audit list, audit verify, dr drill list, site status, \
    endpoint status, upgrade status, handoff status, access list, access whoami, cancel restore --dry-run, \
    backup verify --dry-run, backup prune --dry-run, backup disable --dry-run, webhook list, \
    switchover --to absent --yes, settings set absent=1, --absent";

/// Names that contain one of these depend on timing or on the machine, and are not recorded.
const VOLATILE: &[&str] = &[
    "not_granted[]",
    "notes[]",
    "metric clusterd_problem",
    "summary.problems[]",
    "summary.warnings[]",
    "doctor: exit status",
    "_ms is ",
    "first_backup is ",
    "_lag_seconds",
    "replayed_timestamp is ",
];

/// Collects the names that one cluster exposes.
struct Survey<'a> {
    cluster: &'a Cluster,
    snapshot: String,
    primary: usize,
    names: Names,
}

impl Survey<'_> {
    fn expand(&self, text: &str) -> String {
        let standby = &self.cluster.members[(self.primary + 1) % 3].name;
        text.replace("UUID", &self.snapshot)
            .replace("STANDBY", standby)
    }

    /// Records the path of every key, and the type of every value that is not null.
    fn json(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Object(fields) => {
                for (key, value) in fields {
                    let is_member = self
                        .cluster
                        .members
                        .iter()
                        .any(|member| member.name == *key);
                    self.json(
                        &format!("{path}.{}", if is_member { "MEMBER" } else { key }),
                        value,
                    );
                }
                None
            }
            Value::Array(items) => {
                items
                    .iter()
                    .for_each(|item| self.json(&format!("{path}[]"), item));
                None
            }
            Value::Null => None,
            Value::Bool(_) => Some("boolean"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("string"),
        };
        self.names.insert(path.to_owned());
        self.names
            .extend(kind.map(|kind| format!("{path} is {kind}")));
    }

    fn http(&mut self, member: usize) -> Result<()> {
        let role = if member == self.primary {
            "primary"
        } else {
            "standby"
        };
        for route in HEALTH_ROUTES.split(' ') {
            let status = self.cluster.send(member, "GET", route, "")?.status;
            self.names
                .insert(format!("GET {route} on a {role}: {status}"));
        }
        for route in JSON_ROUTES.split(' ') {
            let answer = self.cluster.send(member, "GET", &self.expand(route), "")?;
            self.json(&format!("GET {route}: $"), &answer.json());
        }
        for request in OTHER_ROUTES.split(", ") {
            let (method, route) = request.split_once(' ').context("a method and a route")?;
            let status = self.cluster.send(member, method, route, "{")?.status;
            self.names
                .insert(format!("{request} on a {role}: {status}"));
        }
        Ok(())
    }

    fn metrics(&mut self, member: usize) -> Result<()> {
        for line in self
            .cluster
            .send(member, "GET", "/metrics", "")?
            .body
            .lines()
        {
            if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
                self.names.insert(format!("metric {name_and_type}"));
            } else if let Some((name, labels)) = line.split_once('{')
                && !name.starts_with('#')
            {
                let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
                self.names
                    .extend(labels.map(|(label, _)| format!("metric {name}{{{label}}}")));
            }
        }
        Ok(())
    }

    fn clusterctl(&mut self, command: &str) -> Result<()> {
        let run = |format: &str| -> Result<_> {
            let line = format!("{} -o {format}", self.expand(command));
            let arguments: Vec<_> = line.split(' ').collect();
            Ok(orphans::output(&mut self.cluster.ctl_command(&arguments)?)?)
        };
        let (json, tsv) = (run("json")?, run("tsv")?);
        self.names
            .insert(format!("clusterctl {command}: {}", json.status));
        if let Ok(value) = serde_json::from_slice(&json.stdout) {
            self.json(&format!("clusterctl {command}: $"), &value);
        }
        // Scripts select TSV columns by position.
        let table = String::from_utf8(tsv.stdout)?;
        if let Some(header) = table.lines().next().filter(|line| line.contains('\t')) {
            for (position, column) in (1..).zip(header.split('\t')) {
                self.names
                    .insert(format!("clusterctl {command}: column {position} {column}"));
            }
        }
        Ok(())
    }

    fn compare(&mut self) -> Result<()> {
        for member in 0..3 {
            self.http(member)?;
            self.metrics(member)?;
        }
        COMMANDS
            .split(", ")
            .try_for_each(|command| self.clusterctl(command))?;
        self.names
            .retain(|name| !VOLATILE.iter().any(|part| name.contains(part)));
        require_no_removals("outputs.txt", &self.names)
    }
}

#[test]
fn released_routes_keys_columns_exit_codes_and_metrics_remain() -> Result<()> {
    let cluster = ClusterBuilder::new("outputs").repository().start()?;
    cluster.ctl(&[
        "settings",
        "set",
        "parameters.work_mem=7MB",
        "slots.feed=physical",
        "rpo=1h",
    ])?;
    cluster.ctl(&["switchover", "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["backup", "create"])?;
    let mut survey = Survey {
        cluster: &cluster,
        snapshot: take_snapshot(&cluster)?,
        primary: cluster.wait_stable_quorum(1, 2, 2 * WAIT_TIMEOUT)?,
        names: Names::new(),
    };
    // Some values appear only after a background task has run once.
    wait_until("every released name", WAIT_TIMEOUT, || {
        survey.compare().map_err(|error| format!("{error:#}"))
    })?;
    // With `rpo`, a new primary is DEGRADED until its archiving has been measured.
    cluster.finish_with(&["objective-not-measured"])
}
