//! Runs the distribution's Patroni and etcd on each host, with PostgreSQL in the members' data
//! directories: the starting point of a migration.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use crate::cluster::config::PASSWORD;
use crate::cluster::host::{Host, log_file};
use crate::cluster::member::{HTTP_PORT, Member, POSTGRES_PORT, chown_to_postgres, signal};
use crate::cluster::{Cluster, WAIT_TIMEOUT, write_private};
use crate::orphans;
use crate::wait::wait_until;

const PATRONI: &str = "/usr/bin/patroni";
const PATRONICTL: &str = "/usr/bin/patronictl";
const ETCD: &str = "/usr/bin/etcd";
/// How long Patroni may take to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A Patroni cluster on the hosts of a [`Cluster`] that has not been started. Must be dropped
/// before it.
#[derive(Debug)]
pub struct Patroni {
    hosts: Vec<PatroniHost>,
    etcds: Vec<Child>,
    daemons: Vec<Option<Child>>,
}

#[derive(Debug)]
struct PatroniHost {
    host: Host,
    file: PathBuf,
    log: PathBuf,
}

/// The Patroni name of a member, deliberately different from its Matriarch name.
pub fn name(index: usize) -> String {
    format!("pg_{}", index + 1)
}

impl Patroni {
    /// Starts etcd, bootstraps Patroni on the first host, then starts the other hosts and waits
    /// until they stream. `dynamic` is `bootstrap.dcs` and `local` the rest of the `postgresql`
    /// section, both as indented YAML.
    pub fn start(cluster: &Cluster, dynamic: &str, local: &str) -> Result<Patroni> {
        installed()?;
        let hosts = cluster.members.iter().enumerate();
        let hosts = hosts.map(|(index, member)| {
            write_files(cluster, index, dynamic, local)?;
            let (host, log) = (member.host.clone(), member.folder.join("patroni.log"));
            let file = file(member);
            anyhow::Ok(PatroniHost { host, file, log })
        });
        let mut patroni = Patroni {
            hosts: hosts.collect::<Result<_>>()?,
            etcds: Vec::new(),
            daemons: cluster.members.iter().map(|_| None).collect(),
        };
        for member in &cluster.members {
            patroni.etcds.push(start_etcd(member)?);
        }
        patroni.start_on(0)?;
        wait_until("Patroni's first primary", WAIT_TIMEOUT, || {
            match cluster.get(0, "/primary") {
                Ok(answer) if answer.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        for index in 1..cluster.members.len() {
            patroni.start_on(index)?;
        }
        patroni.wait_streaming(cluster)?;
        Ok(patroni)
    }

    /// Waits until Patroni has one primary and all standbys stream. Returns the primary.
    pub fn wait_streaming(&self, cluster: &Cluster) -> Result<usize> {
        let expected = cluster.members.len() - 1;
        wait_until("Patroni's standbys stream", WAIT_TIMEOUT, || {
            let [primary] = cluster.primaries()[..] else {
                return Err(cluster.describe());
            };
            let sql = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'";
            match cluster.sql(primary, sql) {
                Ok(names) if names.len() == expected => Ok(primary),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// Starts Patroni on a host.
    pub fn start_on(&mut self, index: usize) -> Result<()> {
        let PatroniHost { host, file, log } = &self.hosts[index];
        let output = log_file(log)?;
        let mut command = command(Path::new(PATRONI), host, file);
        command.stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        self.daemons[index] = Some(orphans::spawn(&mut command).context("start Patroni")?);
        Ok(())
    }

    /// Sends SIGTERM to Patroni only, as its systemd unit does, and waits for it to exit.
    pub fn stop_on(&mut self, index: usize) -> Result<()> {
        let child = self.daemons[index]
            .as_mut()
            .context("Patroni is not running")?;
        signal(i32::try_from(child.id())?, Signal::SIGTERM)?;
        wait_until("Patroni to exit", STOP_TIMEOUT, || match child.try_wait() {
            Ok(Some(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
        self.daemons[index] = None;
        Ok(())
    }

    /// Kills etcd on every host.
    pub fn stop_etcd(&mut self) -> Result<()> {
        for mut child in self.etcds.drain(..) {
            child.kill().context("kill etcd")?;
            child.wait().context("wait for etcd")?;
        }
        Ok(())
    }

    /// Runs `patronictl` on the first host and returns its output.
    pub fn ctl(&self, arguments: &[&str]) -> Result<String> {
        let PatroniHost { host, file, .. } = &self.hosts[0];
        let mut command = host.command_as_postgres(Path::new(PATRONICTL));
        command.arg("-c").arg(file).args(arguments);
        // Its argument parser refuses to run without a locale.
        command.env("LC_ALL", "C.UTF-8");
        Host::run(command)
    }

    /// The Patroni configuration file of a host.
    pub fn file(&self, index: usize) -> &Path {
        &self.hosts[index].file
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        let daemons = self.daemons.iter_mut().flatten();
        for child in daemons.chain(self.etcds.iter_mut()) {
            // It may have exited already. Wait to collect the zombie.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The path of the distribution's Patroni. Fails unless Patroni and etcd are installed.
pub(crate) fn installed() -> Result<&'static Path> {
    for program in [PATRONI, PATRONICTL, ETCD] {
        ensure!(
            Path::new(program).exists(),
            "{program} is not installed (run `cargo xtask setup`)"
        );
    }
    Ok(Path::new(PATRONI))
}

/// The Patroni configuration file of a member.
pub(crate) fn file(member: &Member) -> PathBuf {
    member.folder.join("patroni.yml")
}

/// Writes the configuration of a member's Patroni and etcd.
pub(crate) fn write_files(
    cluster: &Cluster,
    index: usize,
    dynamic: &str,
    local: &str,
) -> Result<()> {
    let member = &cluster.members[index];
    write_private(&file(member), &patroni_yml(cluster, index, dynamic, local))?;
    write_private(&etcd_file(member), &etcd_yml(cluster, member))?;
    chown_to_postgres(&file(member))
}

/// The command that runs Patroni in the foreground.
pub(crate) fn command(program: &Path, host: &Host, file: &Path) -> Command {
    let mut command = host.command_as_postgres(Path::new("sh"));
    // With the default umask, Patroni creates a relative socket directory, and with it the data
    // directory, world-readable, which PostgreSQL rejects on a clone.
    // Like clusterd, it gets its own session, because Linux shares CPU time between sessions.
    command.args(["-c", "umask 0077 && exec setsid \"$0\" \"$1\""]);
    command.arg(program).arg(file);
    command
}

/// The command line of a member's etcd.
pub(crate) fn etcd_command_line(member: &Member) -> [OsString; 3] {
    [
        ETCD.into(),
        "--config-file".into(),
        etcd_file(member).into(),
    ]
}

fn etcd_file(member: &Member) -> PathBuf {
    member.folder.join("etcd.yml")
}

fn start_etcd(member: &Member) -> Result<Child> {
    let output = log_file(&member.folder.join("etcd.log"))?;
    let [program, rest @ ..] = etcd_command_line(member);
    let mut etcd: Command = member.host.command(Path::new(&program));
    etcd.args(rest).stdin(Stdio::null());
    etcd.stdout(output.try_clone()?).stderr(output);
    orphans::spawn(&mut etcd).context("start etcd")
}

fn etcd_yml(cluster: &Cluster, member: &Member) -> String {
    let (address, host) = (&member.host.address, cluster.host_name(member));
    let all: Vec<String> = cluster
        .members
        .iter()
        .map(|peer| format!("{}=http://{}:2380", peer.name, cluster.host_name(peer)))
        .collect();
    let data = member.folder.join("etcd");
    format!(
        // Patroni needs the gRPC gateway, which is off by default when a configuration file is
        // used.
        "name: {}\ndata-dir: {}\nlog-level: warn\nenable-grpc-gateway: true\ninitial-cluster: {}\n\
         listen-client-urls: http://{address}:2379\nadvertise-client-urls: http://{host}:2379\n\
         listen-peer-urls: http://{address}:2380\ninitial-advertise-peer-urls: http://{host}:2380\n",
        member.name,
        data.display(),
        all.join(","),
    )
}

fn patroni_yml(cluster: &Cluster, index: usize, dynamic: &str, local: &str) -> String {
    let member = &cluster.members[index];
    let address = cluster.host_name(member);
    let etcds: Vec<String> = cluster
        .members
        .iter()
        .map(|peer| format!("{}:2379", cluster.host_name(peer)))
        .collect();
    let (data, bin) = (member.data_dir(), member.bin.display());
    let (data, volume) = (data.display(), member.volume());
    let volume = volume.display();
    format!(
        "scope: shop\nnamespace: /service/\nname: {}\n\
         restapi:\n  listen: 0.0.0.0:{HTTP_PORT}\n  connect_address: {address}:{HTTP_PORT}\n\
         etcd3:\n  hosts: {}\n\
         bootstrap:\n  dcs:\n{dynamic}\n  initdb:\n  - encoding: UTF8\n  - data-checksums\n\
         postgresql:\n  listen: 0.0.0.0:{POSTGRES_PORT}\n  connect_address: {address}:{POSTGRES_PORT}\n\
         \x20 data_dir: {data}\n  bin_dir: {bin}\n  pgpass: {volume}/pgpass\n\
         \x20 authentication:\n    superuser: {{username: postgres, password: {PASSWORD}}}\n\
         \x20   replication: {{username: replicator, password: {PASSWORD}}}\n\
         \x20   rewind: {{username: rewind_user, password: {PASSWORD}}}\n{local}\n\
         watchdog:\n  mode: off\n\
         tags:\n  nofailover: false\n  noloadbalance: false\n  clonefrom: false\n  nosync: false\n",
        name(index),
        etcds.join(","),
    )
}
