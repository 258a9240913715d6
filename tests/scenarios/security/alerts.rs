//! Webhook delivery across a leader change, a reload and an unreliable endpoint.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const PORT: u16 = 9100;
const WEBHOOK: &str =
    "\n[[webhooks]]\nname = \"pager\"\nurl = \"http://ENDPOINT/hook\"\nleast = \"info\"\n";

/// The bodies that the endpoint accepted, in order.
type Accepted = Arc<Mutex<Vec<Value>>>;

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
async fn serve(listener: TcpListener, accepted: Accepted) {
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
    cluster.wait_healthy(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "--yes", "parameters.work_mem=7MB"])?;

    let first = wait_failing_leader(&cluster, None)?;
    cluster.members[first].kill_daemon()?;
    wait_failing_leader(&cluster, Some(first))?;
    cluster.members[first].start()?;
    cluster.wait_healthy(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "--yes", "parameters.work_mem=8MB"])?;
    let leader = wait_failing_leader(&cluster, None)?;
    // A changed file makes the daemon re-execute itself, which empties its queue.
    cluster.edit_config(leader, "/hook", "/other-hook")?;
    cluster.ctl(&["reload", &cluster.members[leader].name, "--yes"])?;
    cluster.wait_healthy(WAIT_TIMEOUT)?;

    let history = cluster.ctl(&["events", "--limit", "0", "-o", "json"])?;
    let mut expected = Vec::new();
    for event in serde_json::from_str::<Vec<Value>>(&history)? {
        let index = event["index"].as_u64().context("an index")?;
        expected.push((index, event["what"].clone()));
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
    cluster.finish()
}
