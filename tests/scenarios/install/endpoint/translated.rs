//! Clients that reach a VIP through address translation, as containers do.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::cluster::host::Host;

use super::{NAMES, PRIMARY_VIP, Site, eventually};

/// Whether a segment passes the translation depends on each connection's sequence numbers.
const CLIENTS: &str = "12";
const TRANSLATION: &str = "add table ip clients; \
    add chain ip clients leaving { type nat hook postrouting priority 100; }; \
    add rule ip clients leaving tcp dport 5432 snat to 10.77.0.200";

#[test]
fn clients_behind_address_translation_are_reset_when_the_address_moves() -> Result<()> {
    let site = Site::with_addresses(&NAMES)?;
    let namespace = site.application.host().namespace.as_deref();
    let namespace = namespace.context("the host has no network namespace")?;
    for words in [
        &["ip", "address", "add", "10.77.0.200/24", "dev", "eth0"][..],
        &["nft", TRANSLATION][..],
    ] {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", namespace]).args(words);
        Host::run(command)?;
    }
    let (dsn, password) = (site.dsn("")?, &site.password);
    site.application.sh(&format!(
        "mkdir /tmp/ended; for n in $(seq {CLIENTS}); do \
         (PGPASSWORD={password} psql -X '{dsn} keepalives=0' -c 'SELECT pg_sleep(600)' || touch /tmp/ended/$n) \
         >/dev/null 2>&1 </dev/null & done"
    ))?;
    // By then the other hosts have heard of these clients.
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' \
                   AND client_addr = '10.77.0.200' AND query_start < now() - interval '4 s';";
    eventually("the clients await a reply", || {
        let count = site.psql(&dsn, waiting)?;
        ensure!(count == CLIENTS, "{count} do");
        Ok(())
    })?;
    let old = site.holder(PRIMARY_VIP)?;
    old.power_off_silently()?;
    eventually("the clients are disconnected", || {
        let count = site.application.sh("ls /tmp/ended | wc -l")?;
        ensure!(count.trim() == CLIENTS, "{} are", count.trim());
        Ok(())
    })?;
    old.reconnect_and_power_on()?;
    site.wait_until_healthy()?;
    site.machines.finish()
}
