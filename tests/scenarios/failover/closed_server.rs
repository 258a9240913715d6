//! A server that is closed to clients does not tell them that they are unauthorized.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Shorter than the time for which a new primary is closed.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The SQLSTATE with which a server rejects a login, if it does.
fn rejection(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    let body = b"\0\x03\0\0user\0postgres\0database\0postgres\0\0";
    let length = u32::try_from(body.len() + 4).ok()?.to_be_bytes();
    stream.write_all(&[&length[..], body].concat()).ok()?;
    let mut reply = [0; 512];
    let read = stream.read(&mut reply).ok()?;
    let mut fields = reply[..read]
        .strip_prefix(b"E")?
        .get(4..)?
        .split(|byte| *byte == 0);
    let code = fields.find_map(|field| field.strip_prefix(b"C"))?;
    Some(String::from_utf8_lossy(code).into_owned())
}

#[test]
fn no_client_is_called_unauthorized_while_the_primary_changes() -> Result<()> {
    let cluster = ClusterBuilder::new("closed-server").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let is_done = Arc::new(AtomicBool::new(false));
    let probes = [0, 1, 2].map(|member| {
        let address = format!("{}:5432", cluster.members[member].host.address);
        let is_done = Arc::clone(&is_done);
        let probe = move || {
            let mut codes = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                codes.extend(rejection(&address));
                std::thread::sleep(PROBE_INTERVAL);
            }
            codes
        };
        // The thread inherits the clients' network namespace.
        cluster.run(async move { std::thread::spawn(probe) })
    });
    let changed = (|| {
        cluster.ctl(&["restart", &cluster.members[primary].name, "--yes"])?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        cluster.ctl(&["switchover", "--yes"])?;
        let successor = cluster.wait_replicating(WAIT_TIMEOUT)?;
        cluster.members[successor].kill_postmaster()?;
        wait_until("a primary that answers", WAIT_TIMEOUT, || {
            let primary = cluster.wait_replicating(WAIT_TIMEOUT);
            let answer = primary.and_then(|it| cluster.sql(it, "SELECT 'x'"));
            answer.map_err(|error| format!("{error:#}"))
        })?;
        cluster.wait_replicating(WAIT_TIMEOUT)
    })();
    is_done.store(true, Ordering::Relaxed);
    let codes = probes.map(|it| it.join().expect("the probe does not panic"));
    changed?;
    for (member, codes) in codes.into_iter().enumerate() {
        ensure!(
            codes.iter().all(|it| it == "57P03"),
            "member {member}: {codes:?}"
        );
    }
    cluster.finish()
}
