//! Sets up PostgreSQL without a cluster manager, as its manual describes. All parameters except
//! paths and names are copied from a Matriarch member.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::host::Host;
use crate::cluster::member::{Member, POSTGRES_PORT};
use crate::cluster::{Cluster, logs, write_private};

/// Parameters that are not copied: paths, names, and those that only a cluster manager needs.
const NOT_COPIED: &[&str] = &[
    "cluster_name",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "ident_file",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "restart_after_crash",
    "restore_command",
    "synchronous_standby_names",
    "transaction_read_only",
    "unix_socket_directories",
];

/// Selects every parameter that is set on the server, with its unit.
const SET: &str = "SELECT name || '=' || current_setting(name) FROM pg_settings \
                   WHERE source IN ('configuration file', 'command line', 'global', 'database', 'user') \
                   AND context <> 'internal' ORDER BY name";

/// The parameters and `initdb` options of a Matriarch member.
#[derive(Clone, Debug, Default)]
pub struct Template {
    /// The parameters that are copied.
    pub parameters: BTreeMap<String, String>,
    initdb_options: Vec<String>,
}

impl Template {
    /// Reads them from a running member.
    pub fn read(cluster: &Cluster, member: usize) -> Result<Self> {
        let mut parameters = BTreeMap::new();
        for line in cluster.sql(member, SET)? {
            let (name, value) = line.split_once('=').context("expected name=value")?;
            // Names with a dot are clusterd's own markers.
            if !NOT_COPIED.contains(&name) && !name.contains('.') {
                parameters.insert(name.to_owned(), value.to_owned());
            }
        }
        let query = |sql: &str| Ok::<_, anyhow::Error>(cluster.sql(member, sql)?.concat());
        let segment = query(
            "SELECT setting::bigint / 1048576 || '' FROM pg_settings \
             WHERE name = 'wal_segment_size'",
        )?;
        let locale = query("SELECT datcollate FROM pg_database WHERE datname = 'postgres'")?;
        let mut initdb_options = vec![
            "--username=postgres".to_owned(),
            "--auth=trust".to_owned(),
            format!("--wal-segsize={segment}"),
            format!("--locale={locale}"),
            format!("--encoding={}", query("SHOW server_encoding")?),
        ];
        if query("SHOW data_checksums")? == "on" {
            initdb_options.push("--data-checksums".to_owned());
        }
        Ok(Self {
            parameters,
            initdb_options,
        })
    }

    /// Creates and starts a primary. `more` has additional lines of `postgresql.conf`.
    pub fn start_primary(&self, member: &Member, more: &str) -> Result<()> {
        let mut initdb = member.host.command_as_postgres(&member.bin.join("initdb"));
        initdb.args(&self.initdb_options);
        initdb.arg("-D").arg(member.data_dir());
        Host::run(initdb).context("initialize the unmanaged primary")?;
        write_private(
            &member.data_dir().join("pg_hba.conf"),
            "local all all trust\nhost all all 0.0.0.0/0 trust\nhost replication all 0.0.0.0/0 trust\n",
        )?;
        self.configure(member, more)?;
        start(member)
    }

    /// Starts an existing data directory as a standby. `more` has additional lines of
    /// `postgresql.conf`.
    pub fn start_standby(&self, member: &Member, more: &str) -> Result<()> {
        write_private(&member.data_dir().join("standby.signal"), "")?;
        self.configure(member, more)?;
        start(member)
    }

    /// Replaces initdb's `postgresql.conf`, so that the server starts from the built-in defaults, as
    /// Matriarch's do.
    fn configure(&self, member: &Member, more: &str) -> Result<()> {
        let mut text = String::new();
        for (name, value) in &self.parameters {
            let _ = writeln!(text, "{name} = '{}'", value.replace('\'', "''"));
        }
        let _ = writeln!(text, "listen_addresses = '{}'", member.host.address);
        let _ = writeln!(
            text,
            "unix_socket_directories = '{}'",
            member.volume().display()
        );
        text.push_str(more);
        write_private(&member.data_dir().join("postgresql.conf"), &text)?;
        // Some of the files were written by root.
        let mut chown = Command::new("chown");
        chown.args(["-R", "postgres:postgres"]);
        chown.arg(member.data_dir());
        Host::run(chown).map(drop)
    }
}

/// Copies the data directory of `upstream` with `pg_basebackup`.
pub fn copy_data(member: &Member, upstream: &Member) -> Result<()> {
    let program = member.bin.join("pg_basebackup");
    let mut copy = member.host.command_as_postgres(&program);
    copy.args(["-U", "postgres", "-c", "fast", "-X", "stream"]);
    copy.arg("-h").arg(&upstream.host.address);
    copy.arg("-D").arg(member.data_dir());
    Host::run(copy).context("clone the unmanaged primary")?;
    Ok(())
}

/// The line of `postgresql.conf` that makes `member` stream from `upstream`.
pub fn primary_conninfo(member: &Member, upstream: &Member) -> String {
    format!(
        "primary_conninfo = 'host={} port={POSTGRES_PORT} user=postgres application_name={}'\n",
        upstream.host.address, member.name
    )
}

/// Starts a configured server, and waits until it accepts connections.
pub fn start(member: &Member) -> Result<()> {
    let log = member.state_dir().join("server.log");
    // Redirect stdout in a shell, because the server would keep pg_ctl's pipe open.
    let command = format!(
        "exec {} -D {} -w -t 600 -l {} start >/dev/null",
        member.bin.join("pg_ctl").display(),
        member.data_dir().display(),
        log.display()
    );
    let mut shell = member.host.command_as_postgres(Path::new("sh"));
    shell.args(["-c", &command]);
    Host::run(shell).with_context(|| logs::tail(&log, 20))?;
    ensure!(member.postmaster_pid().is_ok(), "the server did not start");
    Ok(())
}
