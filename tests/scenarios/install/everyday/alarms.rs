//! The chat and Prometheus: quiet during routine work, and not during a fault.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::admin::{archive_wal, ctl};
use cluster_tests::wait_until;
use serde_json::Value;

use super::page::Section;
use super::{NAMES, REPOSITORY, Site, eventually, local_sql};

const CHAT: &str = include_str!("../../../harness/applications/programs/chat.py");
const ALERTS: &str = include_str!("../../../../config/prometheus/alerts.yml");
const SAMPLES: &str = "usr/share/matriarch/prometheus";
const UNIT: &str = "[Service]
ExecStart=/usr/bin/prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/srv/metrics
";
/// `MatriarchArchiveFails` waits for two minutes.
const ALERT_TIMEOUT: Duration = Duration::from_secs(200);

/// What has been accounted for, so that an alarm fails only one task.
#[derive(Default)]
pub(super) struct Seen {
    messages: usize,
    /// `None` until Prometheus runs.
    alerts: Option<BTreeSet<String>>,
}

pub(super) fn add_chat(site: &mut Site, page: &mut Section) -> Result<()> {
    site.start_program("chat", CHAT, "")?;
    let url = format!("http://{}:8080/hook", site.application.address());
    let host = site.standby()?;
    eventually("the chat listens", || {
        host.sh(&format!("curl -sS -m 5 {url}"))
    })?;
    page.answer(host, "webhook add", &url)?;
    page.run(host, "webhook test")?;
    require_messages(site, 1)
}

/// Fails unless the chat has had this many messages since the last call.
pub(super) fn require_messages(site: &mut Site, count: usize) -> Result<()> {
    let new = site.printed_by("chat")?.split_off(site.seen.messages);
    site.seen.messages += new.len();
    ensure!(
        new.len() == count,
        "expected {count} chat messages: {new:#?}"
    );
    Ok(())
}

pub(super) fn scrape(site: &mut Site, page: &mut Section) -> Result<()> {
    let (host, root) = (&site.application, site.application.root());
    // The test machine's Prometheus needs only the C library.
    fs::copy("/usr/bin/prometheus", root.join("usr/bin/prometheus")).context("copy Prometheus")?;
    fs::write(root.join("etc/systemd/system/prometheus.service"), UNIT)?;
    host.sh("mkdir /etc/prometheus; systemctl daemon-reload")?;
    page.run_unchecked(host, "cp ")?;
    // A prebuilt package may have older rules than this checkout.
    fs::write(root.join("etc/prometheus/alerts.yml"), ALERTS)?;
    page.take("editor /etc/prometheus/prometheus.yml")?;
    write_targets(site)?;
    page.run_unchecked(host, "systemctl restart prometheus")?;
    require_scrapes(site)?;
    site.seen.alerts = Some(BTreeSet::new());
    Ok(())
}

fn write_targets(site: &Site) -> Result<()> {
    let root = site.application.root();
    let sample = fs::read_to_string(root.join(SAMPLES).join("prometheus.yml"))?;
    let mut lines = Vec::new();
    for line in sample.lines() {
        if line.contains("db1.example") {
            lines.extend(
                site.members
                    .iter()
                    .map(|it| line.replace("db1.example", it.address())),
            );
        } else if !line.contains(".example:8008") {
            lines.push(line.to_owned());
        }
    }
    Ok(fs::write(
        root.join("etc/prometheus/prometheus.yml"),
        lines.join("\n"),
    )?)
}

/// Tells Prometheus of a new host. Unlike a restart, a reload keeps the pending alerts.
pub(super) fn update_targets(site: &Site) -> Result<()> {
    write_targets(site)?;
    site.application
        .sh("systemctl kill --signal=HUP prometheus")
        .map(drop)
}

fn require_scrapes(site: &Site) -> Result<()> {
    eventually("Prometheus scrapes every member", || {
        let up = query(site, "up == 1")?;
        site.members
            .iter()
            .try_for_each(|host| require_one(&up, &[&format!("{}:8008", host.address())]))
    })
}

/// The labels of each series in the result, as JSON.
fn query(site: &Site, expression: &str) -> Result<Vec<String>> {
    let reply = site.application.sh(&format!(
        "curl -sSf -m 20 http://127.0.0.1:9090/api/v1/query --data-urlencode 'query={expression}'"
    ))?;
    let reply: Value = serde_json::from_str(&reply)?;
    let series = reply["data"]["result"].as_array().context("no result")?;
    Ok(series.iter().map(|it| it["metric"].to_string()).collect())
}

/// Fails if the chat has a new message, or another alert has fired, however briefly.
pub(super) fn require_quiet(site: &mut Site) -> Result<()> {
    let mut fired = Vec::new();
    if site.seen.alerts.is_some() {
        fired = query(site, r#"count_over_time(ALERTS{alertstate="firing"}[1h])"#)?;
        let seen = site.seen.alerts.get_or_insert_default();
        fired.retain(|alert| seen.insert(alert.clone()));
    }
    require_messages(site, 0).with_context(|| format!("alerts: {fired:?}"))?;
    ensure!(fired.is_empty(), "alerts have fired: {}", fired.join(" "));
    Ok(())
}

/// Some rules wait for longer than the test runs.
pub(super) fn require_none_pending(site: &mut Site) -> Result<()> {
    archive_wal(site.primary()?)?;
    require_scrapes(site)?;
    eventually("no alert is pending", || {
        let pending = query(site, r#"ALERTS{alertstate="pending"}"#)?;
        ensure!(pending.is_empty(), "{}", pending.join(" "));
        Ok(())
    })?;
    require_quiet(site)
}

/// Kills a standby's host and makes the repository read-only, both at once.
pub(super) fn report_faults(site: &mut Site) -> Result<()> {
    let (primary, standby) = (site.primary_index()?, site.standby_index()?);
    let problems = [
        format!("{} is unreachable", NAMES[standby]),
        format!("WAL archiving is failing on {}", NAMES[primary]),
    ];
    let member = format!(r#""member":"{}""#, NAMES[standby]);
    let (primary, standby) = (&site.members[primary], &site.members[standby]);
    let chmod = |mode: &str| {
        primary.sh(&format!(
            "find {REPOSITORY} -ignore_readdir_race -type d -exec chmod {mode} {{}} +"
        ))
    };
    let require_chat = |prefix: &str| -> Result<()> {
        let messages = site.printed_by("chat")?.split_off(site.seen.messages);
        problems
            .iter()
            .try_for_each(|it| require_one(&messages, &[&format!("{prefix}{it}")]))
    };
    let require_alerts = || -> Result<()> {
        let firing = query(site, r#"ALERTS{alertstate="firing"}"#)?;
        require_one(&firing, &["MatriarchMemberNotHeard", &member])?;
        require_one(&firing, &["MatriarchArchiveFails"])
    };

    chmod("u-w")?;
    standby.power_off()?;
    let alerted = local_sql(primary, "SELECT pg_switch_wal()").and_then(|_| {
        wait_until("both alerts fire", ALERT_TIMEOUT, || {
            require_alerts().map_err(|error| format!("{error:#}"))
        })
    });
    chmod("u+w")?;
    standby.power_on()?;
    let resolved = eventually("the chat reports both ends", || {
        require_chat("main: Resolved: ")
    });
    println!("The chat: {:#?}", site.printed_by("chat")?);
    alerted.and(require_chat("] main: ")).and(resolved)?;
    ctl(primary, "wait --healthy").map(drop)
}

/// Fails unless exactly one line contains all the parts.
fn require_one(lines: &[String], parts: &[&str]) -> Result<()> {
    let count = lines
        .iter()
        .filter(|line| parts.iter().all(|it| line.contains(*it)))
        .count();
    ensure!(
        count == 1,
        "{count} lines have {parts:?}:\n{}",
        lines.join("\n")
    );
    Ok(())
}
