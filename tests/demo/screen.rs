//! The live view: prints the member list whenever it changes, until Ctrl-C.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use cluster_tests::Cluster;
use cluster_tests::cluster::members_of;
use serde_json::Value;

/// Whether the demo was started with sudo, so that the user's shell is not root.
fn is_through_sudo() -> bool {
    std::env::var_os("SUDO_USER").is_some()
}

/// The prefix for running a command as `postgres`. A root shell may not have sudo.
pub fn as_postgres() -> &'static str {
    if is_through_sudo() {
        "sudo -u postgres"
    } else {
        "runuser -u postgres --"
    }
}

/// Prints changes until Ctrl-C, then returns so that the cluster is cleaned up.
pub fn show_until_interrupted(cluster: &mut Cluster) -> Result<()> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    let flag = is_interrupted.clone();
    // Wait for the signal in the background.
    cluster.start_task(async move {
        // If the handler cannot be installed, Ctrl-C kills this process and the reaper cleans up.
        if tokio::signal::ctrl_c().await.is_ok() {
            flag.store(true, Ordering::SeqCst);
        }
    });
    println!("Run one of these in another terminal, and watch this one:");
    for member in &cluster.members {
        if let Ok(pid) = member.postmaster_pid() {
            let root = if is_through_sudo() { "sudo " } else { "" };
            println!("  {root}kill -9 {pid}    # PostgreSQL of {}", member.name);
        }
    }
    println!("Press Ctrl-C to stop the cluster and remove its data.\n");
    let mut last = String::new();
    while !is_interrupted.load(Ordering::SeqCst) {
        let now = render_members(cluster);
        if now != last {
            println!("{now}");
            last = now;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    println!("Stopping …");
    Ok(())
}

/// One line per member, without the values that change constantly.
fn render_members(cluster: &Cluster) -> String {
    let status = (0..cluster.members.len()).find_map(|member| {
        let answer = cluster.get(member, "/cluster").ok()?.json();
        (!members_of(&answer).is_empty()).then_some(answer)
    });
    let Some(status) = status else {
        return "  no member is reachable".to_owned();
    };
    let mut lines = Vec::new();
    for member in members_of(&status) {
        let text = |key: &str| match &member[key] {
            Value::String(text) => text.clone(),
            Value::Null => "–".to_owned(),
            other => other.to_string(),
        };
        lines.push(format!(
            "  {:<4} {:<12} {:<8} {:<12} timeline {}",
            text("name"),
            text("host"),
            text("role"),
            text("state"),
            text("timeline")
        ));
    }
    lines.push(String::new());
    lines.join("\n")
}
