//! The shipped alerts and dashboard: Prometheus' tools accept them, every alert fires when it
//! should, and members serve every metric that they and the docs name.
//!
//! Only the last test needs a cluster, and none needs a running Prometheus: `promtool` evaluates
//! the rules on the series in `config/prometheus/alerts_test.yml`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, WAIT_TIMEOUT, programs, wait_until};
use serde_json::{Value, json};

/// Metrics that are served only in some states, with the reason.
const SPECIAL: &[(&str, &str)] = &[
    (
        "clusterd_failovers_total",
        "counted by the daemon that led during a change of the primary: leadership may have moved since",
    ),
    (
        "clusterd_primary_lost_time",
        "served after a failover: tested in security/alerts.rs",
    ),
    ("clusterd_site_lag_bytes", SITES),
    ("clusterd_site_lag_seconds", SITES),
    ("clusterd_site_lag_unknown_since_time", SITES),
    ("clusterd_site_other_reachable", SITES),
    (
        "clusterd_site_replayed_commit_age_seconds",
        "served by a warm site: tested in sites/warm.rs",
    ),
    (
        "clusterd_certificate_expiry_time",
        "served only with TLS: tested in security/builtin_tls.rs",
    ),
    ("clusterd_drill_failed", DRILLS),
    ("clusterd_drill_last_success_time", DRILLS),
    ("clusterd_drill_rpo_seconds", DRILLS),
    ("clusterd_drill_rto_seconds", DRILLS),
    ("clusterd_drill_skipped", DRILLS),
    ("clusterd_webhook_delivered_total", WEBHOOKS),
    ("clusterd_webhook_dropped_total", WEBHOOKS),
    ("clusterd_webhook_failed_total", WEBHOOKS),
    ("clusterd_webhook_oldest_pending_seconds", WEBHOOKS),
    ("clusterd_webhook_pending", WEBHOOKS),
    ("clusterd_site_passive", SITES),
    ("clusterd_site_unprotected", SITES),
    ("clusterd_archive_audit_time", AUDITED),
    ("clusterd_archive_missing_segments", AUDITED),
    ("clusterd_archive_problems", AUDITED),
    ("clusterd_scheduled_backup_failed", SCHEDULED),
    ("clusterd_scheduled_backup_next_time", SCHEDULED),
    ("clusterd_verification_failed", SCHEDULED),
    ("clusterd_verification_next_time", SCHEDULED),
    ("clusterd_pruning_failed", SCHEDULED),
    (
        "clusterd_repository_copy_failing",
        "served only if a mirror is configured: tested in copies.rs",
    ),
];

/// Why some metrics are not served immediately.
const AUDITED: &str = "served after the first archive audit: tested in recovery.rs";
const SITES: &str = "served by standby clusters and paired sites: tested in sites/pairing.rs";
const DRILLS: &str = "served after the first drill: tested in drills/report.rs";
const WEBHOOKS: &str = "served only if a webhook is configured: tested in security/alerts.rs";
const SCHEDULED: &str = "served after the first scheduled run: tested in recovery.rs";

/// Prefixes of our metric names.
const PREFIXES: [&str; 2] = ["clusterd_", "patroni_"];

/// Metric names with their label names.
type Series = BTreeMap<String, BTreeSet<String>>;

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(repository(path)).with_context(|| format!("read {path}"))
}

fn promtool(folder: &Path, arguments: &[&str]) -> Result<String> {
    let mut promtool = Command::new("promtool");
    promtool.current_dir(folder).args(arguments);
    Host::run(promtool).context("promtool (cargo xtask setup installs it)")
}

/// The alert rules without comments.
fn rules() -> Result<String> {
    let text = read("config/prometheus/alerts.yml")?;
    let is_content = |line: &&str| !line.trim_start().starts_with('#');
    Ok(text
        .lines()
        .filter(is_content)
        .collect::<Vec<_>>()
        .join("\n"))
}

/// The value of every line that starts with this key.
fn values_of(text: &str, key: &str) -> Vec<String> {
    let lines = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix(key));
    lines.map(|value| value.trim().to_owned()).collect()
}

/// Collects every string below `value` that has one of these keys.
fn texts(value: &Value, keys: &[&str], found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                match value.as_str() {
                    Some(text) if keys.contains(&key.as_str()) => found.push(text.to_owned()),
                    _ => texts(value, keys, found),
                }
            }
        }
        Value::Array(list) => list.iter().for_each(|value| texts(value, keys, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Every expression of the dashboard.
fn expressions() -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(&read("config/grafana/matriarch.json")?)?;
    let mut found = Vec::new();
    texts(&dashboard, &["expr"], &mut found);
    Ok(found)
}

/// The queries of the dashboard's variables.
fn variables() -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(&read("config/grafana/matriarch.json")?)?;
    let mut found = Vec::new();
    texts(&dashboard, &["definition"], &mut found);
    Ok(found)
}

/// Our metrics in a text, with the labels that they select: `name{label="…",other=~"…"}`.
fn series(text: &str) -> Series {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut found = Series::new();
    let mut rest = text;
    while let Some(start) = rest.find(is_word) {
        let word = &rest[start..];
        let end = word.find(|c| !is_word(c)).unwrap_or(word.len());
        rest = &word[end..];
        if !PREFIXES.iter().any(|prefix| word.starts_with(prefix)) {
            continue;
        }
        let labels = found.entry(word[..end].to_owned()).or_default();
        let selected = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        // No label value in our files contains a comma.
        let pairs = selected.map_or("", |(inside, _)| inside).split(',');
        labels.extend(
            pairs
                .filter_map(|pair| pair.split_once('='))
                .map(|(label, _)| label.trim().trim_end_matches('!').to_owned()),
        );
    }
    found
}

/// Every metric that the alerts and the dashboard use.
fn used() -> Result<Series> {
    let texts = [vec![rules()?], expressions()?, variables()?].concat();
    Ok(series(&texts.join("\n")))
}

/// Metric → kind, from the tables of the documentation.
fn documented() -> Result<BTreeMap<String, String>> {
    let page = read("docs/reference/metrics.md")?;
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let metrics = rows.filter(|row| PREFIXES.iter().any(|prefix| row.starts_with(prefix)));
    let found = metrics.filter_map(|row| {
        let (name, rest) = row.split_once('`')?;
        Some((name.to_owned(), rest.split('|').nth(1)?.trim().to_owned()))
    });
    Ok(found.collect())
}

/// What one member serves: metrics with their labels, and metric → kind.
fn served(cluster: &Cluster, index: usize) -> Result<(Series, BTreeMap<String, String>)> {
    let answer = cluster.get(index, "/metrics")?;
    ensure!(answer.status == 200, "{answer:?}");
    let (comments, lines): (Vec<&str>, Vec<&str>) =
        answer.body.lines().partition(|line| line.starts_with('#'));
    let kinds = comments.iter().filter_map(|line| {
        let (name, kind) = line.strip_prefix("# TYPE ")?.split_once(' ')?;
        Some((name.to_owned(), kind.to_owned()))
    });
    Ok((series(&lines.join("\n")), kinds.collect()))
}

#[test]
fn promtool_accepts_the_alerts_and_scrape_config() -> Result<()> {
    let folder = repository("config/prometheus");
    let output = promtool(&folder, &["check", "rules", "alerts.yml"])?;
    let alerts = values_of(&rules()?, "- alert:").len();
    ensure!(
        output.contains(&format!("{alerts} rules found")),
        "{output}"
    );
    promtool(&folder, &["check", "config", "prometheus.yml"])?;
    Ok(())
}

#[test]
fn each_alert_fires_when_it_must_and_none_when_all_is_well() -> Result<()> {
    let cases = read("config/prometheus/alerts_test.yml")?;
    for alert in values_of(&rules()?, "- alert:") {
        let expected = format!("alertname=\"{alert}\"");
        ensure!(
            cases.contains(&expected),
            "{alert} is never expected to fire"
        );
    }
    promtool(
        &repository("config/prometheus"),
        &["test", "rules", "alerts_test.yml"],
    )?;
    Ok(())
}

/// The cases up to the first one that expects `alert` to fire. `promtool` evaluates every rule every
/// 30 s until the last case, and all cases together cover 32 hours.
fn cases_until(alert: &str) -> Result<String> {
    let mut cases = read("config/prometheus/alerts_test.yml")?;
    let expected = cases.find(&format!("alertname=\"{alert}\""));
    let expected = expected.with_context(|| format!("{alert} is never expected to fire"))?;
    let next = cases[expected..].find("      - expr:");
    cases.truncate(expected + next.context("no case follows")?);
    Ok(cases)
}

/// Checks that the test above can fail.
#[test]
fn alert_tests_catch_missing_delays_and_alerts_that_never_fire() -> Result<()> {
    let impatient: Vec<String> = rules()?
        .lines()
        .filter(|line| !line.trim_start().starts_with("for:"))
        .map(str::to_owned)
        .collect();
    let blind = rules()?.replace(
        "clusterd_serves_as_primary) > 1",
        "clusterd_serves_as_primary) > 9",
    );
    ensure!(
        blind != rules()?,
        "the rule for two primaries reads otherwise"
    );
    for (wrong, alert) in [
        (impatient.join("\n"), "MatriarchScrapeDown"),
        (blind, "MatriarchTwoPrimaries"),
    ] {
        let (folder, cases) = (tempfile::tempdir()?, cases_until(alert)?);
        std::fs::write(folder.path().join("alerts.yml"), wrong)?;
        std::fs::write(folder.path().join("alerts_test.yml"), &cases)?;
        promtool(folder.path(), &["check", "rules", "alerts.yml"])?;
        let output = promtool(folder.path(), &["test", "rules", "alerts_test.yml"]);
        let output = output.err().context("wrong alerts passed the test")?;
        let output = format!("{output:#}");
        ensure!(
            output.contains("FAILED") && output.contains(alert),
            "{output}"
        );
    }
    Ok(())
}

#[test]
fn every_expression_of_the_dashboard_can_be_read_by_prometheus() -> Result<()> {
    let record = |(index, text): (usize, &String)| {
        let expression = text
            .replace("$__rate_interval", "1m")
            .replace("$scope", "main")
            .replace("$name", ".*");
        json!({ "record": format!("expression_{index}"), "expr": expression })
    };
    let expressions = expressions()?;
    ensure!(!expressions.is_empty(), "the dashboard asks nothing");
    let records: Vec<Value> = expressions.iter().enumerate().map(record).collect();
    let file = json!({ "groups": [{ "name": "dashboard", "rules": records }] });
    let folder = tempfile::tempdir()?;
    // JSON is YAML.
    std::fs::write(folder.path().join("dashboard.yml"), file.to_string())?;
    promtool(folder.path(), &["check", "rules", "dashboard.yml"])?;
    Ok(())
}

/// Prometheus data source fields that Grafana's SDK does not know.
const OF_PROMETHEUS: [&str; 6] = [
    "definition",
    "builtIn",
    "step",
    "titleFormat",
    "textFormat",
    "useValueForTime",
];

/// Parses a dashboard with Grafana's SDK and prints it again.
const READ_DASHBOARD: &str = "import json, sys
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import Dashboard
print(JSONEncoder().encode(Dashboard.from_json(json.load(sys.stdin))))";

/// The values that Grafana's SDK drops or changes.
fn not_understood(dashboard: &str) -> Result<Vec<String>> {
    let mut python = Command::new(programs::grafana_python()?)
        .args(["-c", READ_DASHBOARD])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut stdin = python.stdin.take().context("piped")?;
    stdin.write_all(dashboard.as_bytes())?;
    drop(stdin);
    let output = python.wait_with_output()?;
    ensure!(output.status.success(), "{}", output.status);
    let mut lost = Vec::new();
    let (written, read) = (
        serde_json::from_str(dashboard)?,
        serde_json::from_slice(&output.stdout)?,
    );
    compare(&written, &read, "", &mut lost);
    Ok(lost)
}

/// Collects every scalar that differs or is missing in `read`, with its path.
fn compare(written: &Value, read: &Value, path: &str, lost: &mut Vec<String>) {
    match written {
        Value::Object(map) => {
            for (key, value) in map
                .iter()
                .filter(|(key, _)| !OF_PROMETHEUS.contains(&key.as_str()))
            {
                compare(value, &read[key], &format!("{path}.{key}"), lost);
            }
        }
        Value::Array(list) => {
            for (number, value) in list.iter().enumerate() {
                compare(value, &read[number], &format!("{path}.{number}"), lost);
            }
        }
        _ if written != read => lost.push(format!("{path}: {written} became {read}")),
        _ => {}
    }
}

#[test]
fn the_dashboard_is_understood_by_grafanas_own_library() -> Result<()> {
    let dashboard = read("config/grafana/matriarch.json")?;
    let lost = not_understood(&dashboard)?;
    ensure!(lost.is_empty(), "{lost:#?}");
    let spoilt = not_understood(&dashboard.replacen("\"gridPos\"", "\"gridpos\"", 1))?;
    ensure!(spoilt.len() == 4, "a typo was not detected: {spoilt:#?}");
    Ok(())
}

#[test]
fn docs_match_metrics_alerts_and_runbooks_exactly() -> Result<()> {
    let folder = repository("daemon/src/api/metrics");
    let mut source = String::new();
    for file in std::fs::read_dir(folder)? {
        source += &std::fs::read_to_string(file?.path())?;
    }
    for feature in std::fs::read_dir(repository("daemon/src/features"))? {
        let file = feature?.path().join("metrics.rs");
        if file.exists() {
            source += &std::fs::read_to_string(file)?;
        }
    }
    let quoted = source.split('"').skip(1);
    let is_ours = |text: &&str| PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    let made: BTreeSet<String> = quoted.filter(is_ours).map(str::to_owned).collect();
    let documented: BTreeSet<String> = documented()?.into_keys().collect();
    ensure!(
        made == documented,
        "docs/reference/metrics.md and the daemon's metrics differ: {:?}",
        made.symmetric_difference(&documented).collect::<Vec<_>>()
    );
    let used = used()?;
    let unknown: Vec<_> = used.keys().filter(|name| !made.contains(*name)).collect();
    ensure!(unknown.is_empty(), "no member serves {unknown:?}");
    let idle: Vec<_> = SPECIAL
        .iter()
        .filter(|(name, _)| !used.contains_key(*name))
        .collect();
    ensure!(idle.is_empty(), "special, and not used: {idle:?}");
    let (page, rules) = (read("docs/reference/metrics.md")?, rules()?);
    let (alerts, runbooks) = (
        values_of(&rules, "- alert:"),
        values_of(&rules, "runbook_url:"),
    );
    ensure!(
        !alerts.is_empty() && alerts.len() == runbooks.len(),
        "{alerts:?}, {runbooks:?}"
    );
    for (alert, runbook) in alerts.iter().zip(&runbooks) {
        let row = page
            .lines()
            .find(|line| line.starts_with(&format!("| `{alert}` |")));
        let row = row.with_context(|| format!("{alert} is not in docs/reference/metrics.md"))?;
        ensure!(
            row.contains(&format!("(../runbooks/{runbook})")),
            "{alert}: {row}, not {runbook}"
        );
        let text = read(&format!("docs/runbooks/{runbook}"))?;
        ensure!(!text.trim().is_empty(), "{runbook} is empty");
    }
    Ok(())
}

/// Compares the metrics served by two databases and a witness, with a repository, against the names
/// in use.
fn members_serve_every_metric_that_alerts_dashboard_and_documentation_name(
    cluster: &mut Cluster,
) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let (used, documented) = (used()?, documented()?);
    let promised = ["settings", "set", "--yes", "rto=10min", "rpo=10min"];
    cluster.ctl(&promised)?;
    let found = wait_until("all that is used is served", WAIT_TIMEOUT, || {
        // The position of the archive is known once a segment has ended.
        let ended = cluster.sql(primary, "SELECT pg_switch_wal()");
        ended.map_err(|error| format!("{error:#}"))?;
        let (mut all, mut kinds) = (Series::new(), BTreeMap::new());
        for index in 0..cluster.members.len() {
            let (series, kind) = served(cluster, index).map_err(|error| format!("{error:#}"))?;
            for (name, labels) in series {
                all.entry(name).or_default().extend(labels);
            }
            kinds.extend(kind);
        }
        let is_special = |name: &str| SPECIAL.iter().any(|(special, _)| *special == name);
        let missing: Vec<_> = used
            .keys()
            .filter(|name| !all.contains_key(*name) && !is_special(name))
            .collect();
        if missing.is_empty() {
            Ok((all, kinds))
        } else {
            Err(format!("missing: {missing:?}"))
        }
    })?;
    let (all, kinds) = found;
    for (name, labels) in used.iter().filter(|(name, _)| all.contains_key(*name)) {
        let is_served = |label: &&String| all[name].contains(*label);
        let unknown: Vec<_> = labels.iter().filter(|label| !is_served(label)).collect();
        ensure!(
            unknown.is_empty(),
            "{name} has no label {unknown:?}: {:?}",
            all[name]
        );
    }
    for (name, kind) in &kinds {
        let documented_kind = documented.get(name);
        ensure!(
            documented_kind == Some(kind),
            "{name} is a {kind}; documented as {documented_kind:?}"
        );
    }
    // The alert for a stopped database excludes witnesses by a metric that they do not serve.
    let (of_witness, _) = served(cluster, 2)?;
    ensure!(
        of_witness.contains_key("clusterd_raft_voters"),
        "{of_witness:?}"
    );
    ensure!(
        !of_witness.contains_key("clusterd_probe_age_seconds"),
        "{of_witness:?}"
    );
    Ok(())
}
step!(members_serve_every_metric_that_alerts_dashboard_and_documentation_name);
