//! Webhook delivery across a leader change, a reload and an unreliable endpoint, and the agreement
//! of webhooks with the other reports of a change of primary.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub(crate) const PORT: u16 = 9100;
const WEBHOOK: &str =
    "\n[[webhooks]]\nname = \"pager\"\nurl = \"http://ENDPOINT/hook\"\nleast = \"info\"\n";

/// The bodies that the endpoint accepted, in order.
pub(crate) type Accepted = Arc<Mutex<Vec<Value>>>;

/// Reads the request line and the body.
async fn read_request(stream: &mut BufReader<TcpStream>) -> Result<(String, Vec<u8>)> {
    let (mut request, mut length) = (String::new(), 0_usize);
    stream.read_line(&mut request).await?;
    loop {
        let mut header = String::new();
        stream.read_line(&mut header).await?;
        let Some((name, value)) = header.split_once(':') else {
            break;
        };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok((request, body))
}

/// Redirects to `/moved`, where it answers the first request with 429 and accepts the others.
pub(crate) async fn serve(listener: TcpListener, accepted: Accepted) {
    let mut is_busy = true;
    while let Ok((stream, _)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        let Ok((request, body)) = read_request(&mut stream).await else {
            continue;
        };
        let head = if !request.starts_with("POST /moved ") {
            "301 Moved Permanently\r\nLocation: /moved"
        } else if std::mem::take(&mut is_busy) {
            "429 Too Many Requests\r\nRetry-After: 2"
        } else {
            let mut accepted = accepted.lock().unwrap_or_else(PoisonError::into_inner);
            accepted.push(serde_json::from_slice(&body).unwrap_or_default());
            "200 OK"
        };
        let reply = format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        let _ = stream.write_all(reply.as_bytes()).await;
    }
}

/// The value of a metric with one series, if the member serves it.
fn metric(cluster: &Cluster, member: usize, name: &str) -> Option<f64> {
    let page = cluster.get(member, "/metrics").ok()?.body;
    let line = page.lines().find(|line| line.starts_with(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// Waits for the Raft leader to have failed a delivery, and returns it.
fn wait_failing_leader(cluster: &Cluster, except: Option<usize>) -> Result<usize> {
    wait_until("a leader with waiting events", WAIT_TIMEOUT, || {
        let mut members = (0..cluster.members.len()).filter(|member| Some(*member) != except);
        let is_positive = |member, name| metric(cluster, member, name) > Some(0.0);
        members
            .find(|member| {
                is_positive(*member, "clusterd_webhook_pending")
                    && is_positive(*member, "clusterd_webhook_failed_total")
                    && is_positive(*member, "clusterd_webhook_oldest_pending_seconds")
            })
            .ok_or("no member reports any".to_owned())
    })
}

#[test]
fn an_unreliable_endpoint_receives_every_event_in_order() -> Result<()> {
    let mut cluster = ClusterBuilder::new("alerts").config(WEBHOOK).make()?;
    let address = format!("{}:{PORT}", cluster.clients.address);
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, "ENDPOINT", &address)?;
    }
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "--yes", "parameters.work_mem=7MB"])?;

    let first = wait_failing_leader(&cluster, None)?;
    cluster.members[first].kill_daemon()?;
    wait_failing_leader(&cluster, Some(first))?;
    cluster.members[first].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "--yes", "parameters.work_mem=8MB"])?;
    let leader = wait_failing_leader(&cluster, None)?;
    // A changed file makes the daemon re-execute itself, which empties its queue.
    cluster.edit_config(leader, "/hook", "/other-hook")?;
    cluster.ctl(&["reload", &cluster.members[leader].name, "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    let history = cluster.ctl(&["events", "--limit", "0", "-o", "json"])?;
    let mut expected = Vec::new();
    for event in serde_json::from_str::<Vec<Value>>(&history)? {
        let index = event["index"].as_u64().context("an index")?;
        let what = event["what"].as_str().context("a kind")?;
        if !["member-lost", "member-returned", "member-rebooted"].contains(&what) {
            expected.push((index, event["what"].clone()));
        }
    }
    ensure!(expected.len() > 2, "{history}");

    let accepted = Accepted::default();
    let listener = cluster.run(TcpListener::bind(address))?;
    cluster.start_task(serve(listener, Arc::clone(&accepted)));
    // The next attempt may be a minute away.
    wait_until("every event is delivered", WAIT_TIMEOUT * 2, || {
        let accepted = accepted.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut ids, mut received) = (Vec::new(), Vec::new());
        for body in accepted.iter() {
            if !ids.contains(&&body["id"]) {
                ids.push(&body["id"]);
                received.push((body["index"].as_u64().unwrap_or(0), body["what"].clone()));
            }
        }
        if received.starts_with(&expected) {
            Ok(())
        } else {
            Err(format!("received {received:?}, expected {expected:?}"))
        }
    })?;
    for member in 0..cluster.members.len() {
        let dropped = metric(&cluster, member, "clusterd_webhook_dropped_total");
        ensure!(dropped == Some(0.0), "{dropped:?} events were dropped");
    }
    cluster.finish_with(&["host-differences"])
}

fn ctl_json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    // `dr status` fails when an objective is breached.
    let output = cluster
        .ctl_command(&[arguments, &["-o", "json"]].concat())?
        .output()?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn last(list: &Value) -> &Value {
    list.as_array()
        .and_then(|list| list.last())
        .unwrap_or(&Value::Null)
}

/// Checks that every reader shows `count` unplanned changes, and the same outage for the last.
fn compare_readers(cluster: &Cluster, accepted: &Accepted, count: usize) -> Result<()> {
    let failovers = &ctl_json(cluster, &["dr", "report"])?["failovers"];
    ensure!(
        failovers.as_array().map(Vec::len) == Some(count),
        "{failovers}"
    );
    let reported = last(failovers);
    ensure!(reported["rto"]["precision"] == "measured", "{reported}");
    let outage = &reported["rto"]["ms"];

    let objective = &ctl_json(cluster, &["dr", "status"])?["objectives"][0];
    ensure!(
        objective["measured_ms"] == *outage && objective["verdict"] == "breached",
        "{objective}, {reported}"
    );
    let status = ctl_json(cluster, &["status"])?;
    ensure!(
        status["last_failover_ms"] == *outage,
        "{status}, {reported}"
    );
    let (history, kind) = (ctl_json(cluster, &["history"])?, &reported["kind"]);
    let mut entries = history.as_array().into_iter().flatten().rev();
    let change = entries
        .find_map(|entry| entry.get("change"))
        .context("no change in the history")?;
    ensure!(
        change["outage_ms"] == *outage && change["kind"] == *kind,
        "{change}, {reported}"
    );
    ensure!(status["last_change"] == *change, "{status}, {change}");
    let text = cluster.ctl(&["status"])?;
    ensure!(
        text.contains("Last change") && text.contains("(outage: "),
        "{text}"
    );
    for member in 0..cluster.members.len() {
        let page = cluster.read(member, "/ui/state")?.json();
        let metrics = cluster.get(member, "/metrics")?.body;
        let series = ["failover", "restart"]
            .map(|kind| format!("clusterd_primary_changes{{kind=\"{kind}\""));
        let lines = metrics
            .lines()
            .filter(|line| series.iter().any(|name| line.starts_with(name)));
        let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok());
        ensure!(counts.sum::<usize>() == count, "{metrics}");
        let shown = last(&page["failovers"]);
        ensure!(
            shown["duration_ms"] == *outage && shown["kind"] == *kind,
            "{shown}, {reported}"
        );
        for (name, expected) in [
            ("clusterd_last_failover_seconds", outage),
            ("clusterd_primary_lost_time", &reported["at_unix_ms"]),
        ] {
            let ms = metric(cluster, member, name).map(|seconds| (seconds * 1000.0).round());
            ensure!(ms == expected.as_f64(), "{name} {ms:?}, {reported}");
        }
    }
    let accepted = accepted.lock().unwrap_or_else(PoisonError::into_inner);
    let pages = accepted
        .iter()
        .filter(|body| body["severity"] == "critical" && body["what"] != "members-missing");
    let has_cause = pages
        .clone()
        .any(|body| body["change"]["cause"] == change["cause"]);
    let has_end = accepted
        .iter()
        .any(|body| body["what"] == "activated" && body["change"] == *change);
    ensure!(has_cause && has_end, "{accepted:?}, {change}");
    // The first failure leaves the Raft leader running, so nothing needs to be resent.
    let ids: Vec<_> = pages.clone().map(|body| &body["id"]).collect();
    ensure!(!ids[1..].contains(&ids[0]), "paged twice: {ids:?}");
    let times: BTreeSet<_> = pages.map(|body| body["at_unix_ms"].as_u64()).collect();
    ensure!(
        times.len() == count && times.contains(&reported["at_unix_ms"].as_u64()),
        "paged at {times:?}, {reported}"
    );
    Ok(())
}

#[test]
fn every_reader_gives_the_same_account_of_a_lost_primary() -> Result<()> {
    let mut cluster = ClusterBuilder::new("account").config(WEBHOOK).make()?;
    let address = format!("{}:{PORT}", cluster.clients.address);
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, "least = \"info\"", "")?;
        cluster.edit_config(member, "ENDPOINT", &address)?;
    }
    let accepted = Accepted::default();
    let listener = cluster.run(TcpListener::bind(address))?;
    cluster.start_task(serve(listener, Arc::clone(&accepted)));
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "--yes", "rto=10ms"])?;
    let wait_agreement = |cluster: &Cluster, count| {
        wait_until("the readers agree", WAIT_TIMEOUT, || {
            compare_readers(cluster, &accepted, count).map_err(|error| format!("{error:#}"))
        })
    };

    // This must not count.
    cluster.ctl(&["switchover", "--yes"])?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    // Leadership leaves a new primary, and the next leader would resend a page that is in flight.
    crate::firewall::wait_leader(&cluster, primary, primary)?;
    cluster.members[primary].kill_postmaster()?;
    wait_agreement(&cluster, 1)?;

    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[primary].kill_host()?;
    cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    cluster.members[primary].start()?;
    wait_agreement(&cluster, 2)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish_with(&["objective-breached"])
}

#[test]
fn a_lost_member_and_a_lost_quorum_are_reported_with_their_ends() -> Result<()> {
    let mut cluster = ClusterBuilder::new("lasting").config(WEBHOOK).make()?;
    let address = format!("{}:{PORT}", cluster.clients.address);
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, "least = \"info\"", "")?;
        cluster.edit_config(member, "ENDPOINT", &address)?;
    }
    let accepted = Accepted::default();
    let listener = cluster.run(TcpListener::bind(address))?;
    cluster.start_task(serve(listener, Arc::clone(&accepted)));
    cluster.start_all()?;
    cluster.wait_healthy()?;
    let wait_once = |what: &str, code: &str| {
        wait_until(what, WAIT_TIMEOUT * 2, || {
            let accepted = accepted.lock().unwrap_or_else(PoisonError::into_inner);
            let sent = accepted
                .iter()
                .filter(|it| it["what"] == what && it["code"] == code);
            let ids: BTreeSet<_> = sent.map(|it| it["id"].as_str()).collect();
            (ids.len() == 1)
                .then_some(())
                .ok_or_else(|| format!("{code}: {accepted:?}"))
        })
    };

    // The next leader has no report of this member.
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let leader = crate::firewall::wait_leader(&cluster, primary, primary)?;
    cluster.members[leader].kill_host()?;
    wait_once("problem-started", "daemon")?;
    cluster.members[primary].kill_host()?;
    wait_once("problem-started", "quorum")?;
    for member in [leader, primary] {
        cluster.members[member].start()?;
    }
    for code in ["daemon", "quorum"] {
        wait_once("problem-ended", code)?;
        wait_once("problem-started", code)?;
    }
    cluster.finish()
}
