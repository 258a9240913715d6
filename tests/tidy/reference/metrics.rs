//! Generates the table of alerts in `metrics.md`, and compares its tables of metrics with the
//! daemon's source. Those are written by hand, because they explain more than the help texts do.

use std::collections::BTreeSet;
use std::path::Path;

use super::{assert_generated, code_list, table};
use crate::{read, rust_files};

#[test]
fn alert_table_is_current() {
    let rules = read(Path::new("config/prometheus/alerts.yml"));
    let rows = rules.split("- alert: ").skip(1).map(|rule| {
        let value = |key: &str| rule.lines().find_map(|line| line.trim().strip_prefix(key));
        let runbook = value("runbook_url: ").expect("every alert has a runbook");
        vec![
            format!("`{}`", rule.lines().next().unwrap_or_default()),
            value("severity: ")
                .expect("every alert has a severity")
                .to_owned(),
            value("for: ").unwrap_or("0s").to_owned(),
            format!(
                "[{}](../runbooks/{runbook})",
                runbook.trim_end_matches(".md")
            ),
        ]
    });
    let alerts = table("Alert | Severity | Fires after | Runbook", rows);
    assert_generated("metrics.md", &[("alerts", alerts)]);
}

/// Returns the labels in `arguments`, which starts with `&["a","b"]` or a variable bound to that.
fn labels<'a>(source: &'a str, arguments: &'a str) -> Vec<&'a str> {
    let list = arguments.strip_prefix("&[").unwrap_or_else(|| {
        let variable = arguments.split(',').next().unwrap_or_default();
        let binding = source.split_once(&format!("let{variable}=&["));
        binding
            .unwrap_or_else(|| panic!("no labels in `{variable}`"))
            .1
    });
    let list = list.split(']').next().unwrap_or_default();
    list.split('"').skip(1).step_by(2).collect()
}

/// Returns the name, type and labels of each `scrape.METHOD("NAME", "HELP", …)` call.
fn defined() -> BTreeSet<String> {
    let mut files = rust_files();
    files.retain(|file| {
        let is_of_feature = file.starts_with("daemon/src/features") && file.ends_with("metrics.rs");
        is_of_feature || file.starts_with("daemon/src/api/metrics")
    });
    let source: String = files.iter().map(|file| read(file)).collect();
    let source = source.replace(char::is_whitespace, "");
    let mut all = BTreeSet::new();
    for call in source.split("scrape.").skip(1) {
        let parts: Vec<&str> = call.splitn(5, '"').collect();
        let [method, name, ",", _help, rest] = parts[..] else {
            continue;
        };
        let rest = rest.trim_start_matches(',');
        let (kind, labels) = match method {
            "gauge(" | "flag(" => ("gauge", Vec::new()),
            "counter(" => ("counter", Vec::new()),
            "gauges(" => ("gauge", labels(&source, rest)),
            "counters(" => ("counter", labels(&source, rest)),
            _ => continue,
        };
        all.insert(format!("`{name}` {kind} {}", code_list(&labels)));
    }
    all
}

#[test]
fn metrics_are_documented_with_their_types_and_labels() {
    let mut documented = BTreeSet::new();
    for row in read(Path::new("docs/reference/metrics.md")).lines() {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        if let ["", name, kind @ ("gauge" | "counter"), labels, ..] = cells[..] {
            // The table of Patroni's metrics has no column of labels.
            let labels = if name.starts_with("`patroni_") {
                ""
            } else {
                labels
            };
            documented.insert(format!("{name} {kind} {labels}"));
        }
    }
    let defined = defined();
    let missing: Vec<_> = defined.difference(&documented).collect();
    let stale: Vec<_> = documented.difference(&defined).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "docs/reference/metrics.md lacks {missing:#?} and should not have {stale:#?}"
    );
}
