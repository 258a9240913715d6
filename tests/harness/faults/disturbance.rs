//! Conditions that affect all members alike and pass by themselves, so that no failover can help.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use crate::clients::writer::clock;
use crate::cluster::host::Host;
use crate::cluster::member::signal;
use crate::{Cluster, orphans};

/// The scheduler favors processes that mostly sleep, so a few busy loops would go unnoticed.
const BUSY_LOOPS_PER_CPU: usize = 64;
const LOGIN_DELAY: &str = "pre_auth_delay = '1'\n";
/// Long enough to break the connections between members, and shorter than the default lease.
const BLIP: Duration = Duration::from_millis(1500);

/// A condition that must cost neither the primary nor a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// All links between members drop their packets. Clients still reach every member.
    LinksDown,
    /// All hosts are frozen.
    HostsStall,
    /// Busy loops occupy the whole machine, and the primary's daemon is reloaded.
    CpuStarvation,
    /// Every login takes a second, and the primary's daemon is reloaded.
    SlowLogins,
    /// The name server is silent, and the links are down at first. Needs
    /// [`crate::ClusterBuilder::host_names`].
    DnsFailure,
}

impl Disturbance {
    /// Disturbs the cluster for `length`. Returns the time on [`clock`] from which unmanaged servers
    /// could have committed without delay.
    pub fn run(self, cluster: &Cluster, primary: usize, length: Duration) -> Result<Duration> {
        match self {
            Disturbance::LinksDown => cut_links(cluster, length),
            Disturbance::HostsStall => stall_hosts(cluster, length),
            Disturbance::CpuStarvation => starve(cluster, primary, length),
            Disturbance::SlowLogins => slow_logins(cluster, primary, length),
            Disturbance::DnsFailure => fail_dns(cluster, length),
        }
    }
}

/// Changes all members at once. One after another, the first would look like a failed member.
fn on_all(cluster: &Cluster, change: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    at_once(cluster.members.len(), change)
}

/// Calls `change` with each number below `count`, in parallel.
pub(crate) fn at_once(count: usize, change: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let change = &change;
        let threads: Vec<_> = (0..count)
            .map(|member| scope.spawn(move || change(member)))
            .collect();
        let mut threads = threads.into_iter();
        threads.try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
    })
}

fn cut_links(cluster: &Cluster, length: Duration) -> Result<Duration> {
    let cut = on_all(cluster, |member| cluster.isolate(member)).map(|()| sleep(length));
    on_all(cluster, |member| cluster.members[member].heal())?;
    cut.map(|()| clock())
}

fn stall_hosts(cluster: &Cluster, length: Duration) -> Result<Duration> {
    let host = |member: usize| &cluster.members[member].host;
    let frozen = on_all(cluster, |member| host(member).freeze()).map(|()| sleep(length));
    on_all(cluster, |member| host(member).thaw())?;
    frozen.map(|()| clock())
}

/// Processes that are killed when this is dropped.
pub(crate) struct BusyLoops(Vec<Child>);

impl BusyLoops {
    /// Occupies every CPU of the machine.
    pub(crate) fn start(host: &Host) -> Result<Self> {
        let mut loops = Self(Vec::new());
        for _ in 0..BUSY_LOOPS_PER_CPU * std::thread::available_parallelism()?.get() {
            // Linux shares CPU time between sessions. The loops begin together, when their stdin closes.
            let mut command = host.command(Path::new("setsid"));
            command.args(["sh", "-c", "read -r line; while :; do :; done"]);
            let child = orphans::spawn(command.stdin(Stdio::piped()));
            loops.0.push(child.context("start a busy loop")?);
        }
        loops.0.iter_mut().for_each(|child| child.stdin = None);
        Ok(loops)
    }
}

impl Drop for BusyLoops {
    fn drop(&mut self) {
        // Kill all before waiting, because a process needs the CPU to exit.
        self.0.iter_mut().for_each(|child| drop(child.kill()));
        self.0.iter_mut().for_each(|child| drop(child.wait()));
    }
}

fn starve(cluster: &Cluster, primary: usize, length: Duration) -> Result<Duration> {
    let loops = BusyLoops::start(&cluster.clients)?;
    sleep(length / 4);
    reload(cluster, primary)?;
    sleep(length * 3 / 4);
    drop(loops);
    Ok(clock())
}

/// Edits and reloads a daemon's configuration, after which it needs new sessions.
fn reload(cluster: &Cluster, member: usize) -> Result<()> {
    let plain = "[postgres.parameters]\n";
    let edited = format!("{plain}log_parameter_max_length = \"4096\"\n");
    cluster
        .edit_config(member, &edited, plain)
        .or_else(|_| cluster.edit_config(member, plain, &edited))?;
    signal(cluster.members[member].daemon_pid()?, Signal::SIGHUP)
}

fn slow_logins(cluster: &Cluster, primary: usize, length: Duration) -> Result<Duration> {
    let began = clock();
    let slowed = set_login_delay(cluster, LOGIN_DELAY).and_then(|()| {
        let delay = cluster.sql(primary, "SHOW pre_auth_delay")?;
        ensure!(delay == ["1s"], "pre_auth_delay is {delay:?}");
        reload(cluster, primary)?;
        sleep((began + length).saturating_sub(clock()));
        Ok(began)
    });
    set_login_delay(cluster, "")?;
    slowed
}

/// Unlike `ALTER SYSTEM`, this also works on a server that has been stopped meanwhile.
fn set_login_delay(cluster: &Cluster, line: &str) -> Result<()> {
    for member in cluster.members.iter().filter(|member| !member.is_witness) {
        let file = member.data_dir().join("postgresql.auto.conf");
        fs::read_to_string(&file)
            .and_then(|text| fs::write(&file, text.replace(LOGIN_DELAY, "") + line))
            .with_context(|| format!("edit {}", file.display()))?;
        if let Ok(postmaster) = member.postmaster_pid() {
            signal(postmaster, Signal::SIGHUP)?;
        }
    }
    Ok(())
}

/// Removes the names from the hosts file, so that lookups go to a name server that never answers.
fn fail_dns(cluster: &Cluster, length: Duration) -> Result<Duration> {
    // Only such hosts have their own mounts. Others would change the machine's `/etc`.
    ensure!(cluster.has_host_names(), "the members have no host names");
    let address = cluster.clients.address.clone();
    let resolver = cluster.folder.join("resolv.conf");
    fs::write(&resolver, format!("nameserver {address}\n"))?;
    let _server = cluster.run(async move { UdpSocket::bind((address, 53)) })?;
    let on_resolver = |program: &str, arguments: &[&str]| {
        on_all(cluster, |member| {
            let mut command = cluster.members[member].host.command(Path::new(program));
            command.args(arguments).arg("/etc/resolv.conf");
            Host::run(command).map(drop)
        })
    };
    on_resolver("mount", &["--bind", &resolver.to_string_lossy()])?;
    let hosts = cluster.folder.join("hosts");
    let names = fs::read(&hosts)?;
    fs::write(&hosts, "127.0.0.1 localhost\n")?;
    let reconnected = cut_links(cluster, BLIP);
    sleep(length.saturating_sub(BLIP));
    fs::write(&hosts, names)?;
    on_resolver("umount", &["--lazy"])?;
    reconnected
}
