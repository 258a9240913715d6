//! The unmanaged cluster: a primary with two standbys, set up as the PostgreSQL manual describes.
//! All parameters except paths and names are copied from the Matriarch primary.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, Member, WAIT_TIMEOUT, wait_until};

use crate::Arguments;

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

/// Selects every parameter that is set on the primary, with its unit.
const SET: &str = "SELECT name || '=' || current_setting(name) FROM pg_settings \
                   WHERE source IN ('configuration file', 'command line', 'global', 'database', 'user') \
                   AND context <> 'internal' ORDER BY name";

/// A running primary with two standbys.
pub struct Plain {
    /// The hosts; the first runs the primary.
    pub hosts: Cluster,
    /// The parameters that both clusters share.
    pub parameters: BTreeMap<String, String>,
}

impl Plain {
    /// Creates and starts the cluster with the configuration of `ours`.
    pub fn start(arguments: &Arguments, ours: &Cluster, primary: usize, k: u32) -> Result<Self> {
        let hosts = arguments.builder("bench-plain").make()?;
        let mut parameters = BTreeMap::new();
        for line in ours.sql(primary, SET)? {
            let (name, value) = line.split_once('=').context("expected name=value")?;
            // Names with a dot are clusterd's own markers.
            if !NOT_COPIED.contains(&name) && !name.contains('.') {
                parameters.insert(name.to_owned(), value.to_owned());
            }
        }
        let plain = Self { hosts, parameters };
        plain.make_primary(ours, primary)?;
        for index in 1..plain.hosts.members.len() {
            plain.make_standby(index)?;
        }
        plain.set_sync_quorum(k)?;
        Ok(plain)
    }

    /// Kills all hosts.
    pub fn stop(&self) -> Result<()> {
        let members = &self.hosts.members;
        members.iter().try_for_each(|member| member.host.kill_all())
    }

    /// Restarts the servers and waits until commits wait for `k` standbys again.
    pub fn start_again(&self, k: u32) -> Result<()> {
        self.hosts.members.iter().try_for_each(start)?;
        self.set_sync_quorum(k)
    }

    fn make_primary(&self, ours: &Cluster, primary: usize) -> Result<()> {
        let query = |sql: &str| Ok::<_, anyhow::Error>(ours.sql(primary, sql)?.concat());
        let segment = query(
            "SELECT setting::bigint / 1048576 || '' FROM pg_settings \
                           WHERE name = 'wal_segment_size'",
        )?;
        let locale = query("SELECT datcollate FROM pg_database WHERE datname = 'postgres'")?;
        let mut options = vec![
            "--username=postgres".to_owned(),
            "--auth=trust".to_owned(),
            format!("--wal-segsize={segment}"),
            format!("--locale={locale}"),
            format!("--encoding={}", query("SHOW server_encoding")?),
        ];
        if query("SHOW data_checksums")? == "on" {
            options.push("--data-checksums".to_owned());
        }
        let member = &self.hosts.members[0];
        let mut initdb = member.host.command_as_postgres(&member.bin.join("initdb"));
        initdb.args(&options).arg("-D").arg(member.data_dir());
        Host::run(initdb).context("initialize the plain primary")?;
        write_private(
            &member.data_dir().join("pg_hba.conf"),
            "local all all trust\nhost all all 0.0.0.0/0 trust\nhost replication all 0.0.0.0/0 trust\n",
        )?;
        self.configure(member, "")?;
        start(member)
    }

    fn make_standby(&self, index: usize) -> Result<()> {
        let (upstream, member) = (&self.hosts.members[0], &self.hosts.members[index]);
        let slot = format!(
            "SELECT pg_create_physical_replication_slot('{}')",
            member.name
        );
        self.hosts.sql(0, &slot)?;
        let copy = member.bin.join("pg_basebackup");
        let mut copy = member.host.command_as_postgres(&copy);
        copy.args([
            "-h",
            &upstream.host.address,
            "-U",
            "postgres",
            "-c",
            "fast",
            "-X",
            "stream",
        ]);
        copy.arg("-D").arg(member.data_dir());
        Host::run(copy).context("clone the plain primary")?;
        let follow = format!(
            "primary_conninfo = 'host={} port=5432 user=postgres application_name={name}'\n\
             primary_slot_name = '{name}'\n",
            upstream.host.address,
            name = member.name
        );
        self.configure(member, &follow)?;
        write_private(&member.data_dir().join("standby.signal"), "")?;
        chown_data_dir(member)?;
        start(member)
    }

    /// Waits until both standbys stream, then makes commits wait for `k` of them.
    fn set_sync_quorum(&self, k: u32) -> Result<()> {
        let names: Vec<String> = self.hosts.members[1..]
            .iter()
            .map(|member| format!("\"{}\"", member.name))
            .collect();
        let names = match k {
            0 => String::new(),
            k => format!("ANY {k} ({})", names.join(",")),
        };
        let streaming = "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming'";
        self.wait_for(streaming, &names_count(&self.hosts))?;
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
        self.hosts.sql(0, &set)?;
        self.hosts.sql(0, "SELECT pg_reload_conf()")?;
        let counting = "SELECT count(*)::text FROM pg_stat_replication WHERE sync_state = 'quorum'";
        match k {
            0 => self.wait_for("SHOW synchronous_standby_names", ""),
            _ => self.wait_for(counting, &names_count(&self.hosts)),
        }
    }

    fn wait_for(&self, sql: &str, expected: &str) -> Result<()> {
        wait_until(sql, WAIT_TIMEOUT, || match self.hosts.sql(0, sql) {
            Ok(found) if found.concat() == expected => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }

    /// Replaces initdb's `postgresql.conf`, so that both clusters start from the built-in defaults.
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
        chown_data_dir(member)
    }
}

fn names_count(hosts: &Cluster) -> String {
    (hosts.members.len() - 1).to_string()
}

/// Changes the owner of the files that root wrote to `postgres`.
fn chown_data_dir(member: &Member) -> Result<()> {
    let mut chown = std::process::Command::new("chown");
    chown
        .args(["-R", "postgres:postgres"])
        .arg(member.data_dir());
    Host::run(chown).map(drop)
}

fn start(member: &Member) -> Result<()> {
    // Redirect stdout in a shell, because the server would keep pg_ctl's pipe open.
    let command = format!(
        "exec {} -D {} -w -t 60 -l {} start >/dev/null",
        member.bin.join("pg_ctl").display(),
        member.data_dir().display(),
        member.volume().join("server.log").display()
    );
    let mut shell = member.host.command_as_postgres(std::path::Path::new("sh"));
    shell.args(["-c", &command]);
    let started = Host::run(shell);
    let log = member.volume().join("server.log");
    started.with_context(|| cluster_tests::cluster::logs::tail(&log, 20))?;
    ensure!(member.postmaster_pid().is_ok(), "the server did not start");
    Ok(())
}
