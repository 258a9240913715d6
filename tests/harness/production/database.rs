//! The database before the takeover: created by `pg_createcluster`, then configured and hardened.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{Profile, TLS_DIR};
use crate::cluster::host::{Host, log_file};
use crate::cluster::member::Member;

/// The superuser that the harness connects as. It overrides the defaults that other roles get.
pub(crate) const ADMINISTRATOR: &str = "dba";

/// [`crate::config::PASSWORD`] with 8 iterations instead of 4096, so that reconnecting clients of an
/// unoptimized build leave CPU for the failover.
const VERIFIER: &str = "SCRAM-SHA-256$8:bWF0cmlhcmNoLXRlc3RzIQ==$PlL4mB5GewfnilfErfbyjZaoNH3Ra7+TFuuvBAPDkL0=:ap0M+wAAVveSsbegRrfbTLXRJz2LZLvW0dXo5sMhLc8=";

/// Where Debian's tools look for each major version.
const DEBIAN_ROOT: &str = "/usr/lib/postgresql";

/// Creates the cluster `main` on a member's host and leaves it running.
pub(super) fn create(member: &Member, client_address: &str, profile: &Profile) -> Result<()> {
    let major = install(member)?;
    let mut create = debian_tool(member, "pg_createcluster", major);
    create.args(["--locale=C.UTF-8", "--start-conf=manual", "--port=5432"]);
    create.arg("--datadir").arg(member.data_dir());
    create
        .arg("--logfile")
        .arg(member.folder.join("debian.log"));
    create.args(["--", "--no-sync"]);
    if profile.checksums {
        create.arg("--data-checksums");
    } else if major >= 18 {
        create.arg("--no-data-checksums");
    }
    Host::run(create)?;

    let config_dir = member.folder.join(format!("etc/{major}/main"));
    fs::write(config_dir.join("conf.d/site.conf"), parameters(profile))
        .context("write site.conf")?;
    writeln!(
        log_file(&config_dir.join("pg_hba.conf"))?,
        "hostssl shop,legacy app,cdc {client_address}/32 scram-sha-256\n\
         host all {ADMINISTRATOR} {client_address}/32 scram-sha-256"
    )?;
    let mut start = debian_tool(member, "pg_ctlcluster", major);
    start.arg("start");
    Host::run(start)?;

    let script = member.folder.join("schema.sql");
    fs::write(&script, include_str!("schema.sql")).context("write schema.sql")?;
    let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
    psql.args(["-Xq", "--host=/run/postgresql", "--file"])
        .arg(script);
    for (name, value) in [
        ("ON_ERROR_STOP", "on"),
        ("verifier", VERIFIER),
        ("legacy_encoding", profile.encoding),
        ("isolation", profile.isolation),
        ("superuser_default", profile.superuser_default),
    ] {
        psql.arg(format!("--set={name}={value}"));
    }
    Host::run(psql)?;

    // One flush of the volume is much faster than initdb's flush of each file.
    let mut sync = Command::new("sync");
    sync.arg("--file-system").arg(member.data_dir());
    Host::run(sync).map(drop)
}

/// Makes the member's PostgreSQL visible to Debian's tools on its host; returns the major version.
fn install(member: &Member) -> Result<u32> {
    let prefix = member.bin.parent().context("bin has no parent")?;
    let major = prefix
        .file_name()
        .and_then(|name| name.to_str()?.trim_start_matches("postgres-").parse().ok());
    let major: u32 = major.context("the installation is not named after its major version")?;
    if !prefix.starts_with(DEBIAN_ROOT) {
        let mut link = member.host.command(Path::new("sh"));
        link.args([
            "-c",
            r#"mount -t tmpfs matriarch-test "$0" && ln -s "$1" "$0/$2""#,
        ]);
        link.arg(DEBIAN_ROOT).arg(prefix).arg(major.to_string());
        Host::run(link)?;
    }
    Ok(major)
}

fn debian_tool(member: &Member, name: &str, major: u32) -> Command {
    let mut command = member.host.command(Path::new(name));
    // With this variable set, the tools leave systemd and apt's configuration alone.
    command.env("PG_CLUSTER_CONF_ROOT", "/etc/postgresql");
    command.arg(major.to_string()).arg("main");
    command
}

fn parameters(profile: &Profile) -> String {
    let mut text = format!(
        "listen_addresses = '*'
ssl = on
ssl_cert_file = '{TLS_DIR}/host.crt'
ssl_key_file = '{TLS_DIR}/host.key'
shared_preload_libraries = '{}'
pg_stat_statements.max = 500
wal_level = logical
wal_log_hints = {}
max_prepared_transactions = 20
max_standby_streaming_delay = '{}'
checkpoint_timeout = 30s
max_wal_size = 256MB
timezone = 'Asia/Kolkata'
dynamic_shared_memory_type = mmap
",
        profile.preload, !profile.checksums, profile.standby_delay
    );
    if let Some(destination) = profile.collector {
        text.push_str(&format!(
            "logging_collector = on\nlog_destination = '{destination}'\n"
        ));
    }
    text
}
