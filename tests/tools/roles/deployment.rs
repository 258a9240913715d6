//! A three-member cluster under one of the systems: its setup, its faults and their repair.

use std::fs;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::http;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::members_of;
use cluster_tests::cluster::unmanaged::Template;
use cluster_tests::services::patroni;
use cluster_tests::{Baseline, Cluster, ClusterBuilder, Member, wait_until};

use super::event::Event;
use super::method::{Size, System, TIMEOUT, WRITERS};
use super::session::Session;
use super::{clients, floor};

/// The only parameter that the harness sets for Matriarch.
const HARNESS_PARAMETER: &str = "dynamic_shared_memory_type = \"mmap\"\n";

/// The polling interval while nothing is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What `bench failover` can vary. The defaults are those of the comparison.
#[derive(Clone, Copy)]
pub struct Variant {
    /// The number of writers.
    pub writers: u32,
    /// The number of standbys that a commit waits for.
    pub sync_standbys: u32,
    /// The lease duration of the preset.
    pub lease: Duration,
}

impl Default for Variant {
    fn default() -> Self {
        Self {
            writers: WRITERS,
            sync_standbys: 1,
            lease: Duration::from_secs(3),
        }
    }
}

/// A running cluster with the clients' tables.
pub struct Deployment {
    /// What manages it.
    pub system: System,
    /// Its database size.
    pub size: Size,
    /// Its hosts.
    pub cluster: Cluster,
    /// Its load and durability.
    pub variant: Variant,
    /// The floor's configuration.
    template: Template,
}

impl Deployment {
    /// Creates the cluster on the hosts of `builder`, and loads the data.
    pub fn start(
        system: System,
        builder: ClusterBuilder,
        size: Size,
        template: &Template,
    ) -> Result<Self> {
        let cluster = match system {
            System::Matriarch | System::Other => start_matriarch(builder, size)?,
            System::Patroni => start_patroni(builder, Baseline::PatroniSync, size)?,
            System::PatroniDefaults => start_patroni(builder, Baseline::PatroniDefaults, size)?,
            System::Floor => {
                let cluster = builder.make()?;
                floor::start(&cluster, template)?;
                cluster
            }
        };
        let deployment = Self {
            system,
            size,
            cluster,
            variant: Variant::default(),
            template: template.clone(),
        };
        deployment.load()?;
        Ok(deployment)
    }

    /// Loads the small database into a cluster from [`start_matriarch`].
    pub fn with_variant(cluster: Cluster, variant: Variant) -> Result<Self> {
        let deployment = Self {
            system: System::Matriarch,
            size: Size::Small,
            cluster,
            variant,
            template: Template::default(),
        };
        deployment.load()?;
        Ok(deployment)
    }

    /// Creates the tables.
    fn load(&self) -> Result<()> {
        let primary = self.wait_ready()?;
        clients::create_tables(&self.cluster, primary, self.size)?;
        self.flush(primary)
    }

    /// Runs a checkpoint on every member, and writes the kernel's dirty pages.
    fn flush(&self, primary: usize) -> Result<()> {
        checkpoint_all(&self.cluster, primary)?;
        let mut sync = Command::new("sync");
        sync.arg("--file-system").arg(&self.cluster.folder);
        Host::run(sync).map(drop)
    }

    /// Waits for the system's steady state, and returns the primary.
    fn wait_ready(&self) -> Result<usize> {
        match self.system {
            System::Matriarch | System::Other => match self.variant.sync_standbys {
                0 => self.cluster.wait_replicating(TIMEOUT),
                1 => self.cluster.wait_synchronous(1, 2, TIMEOUT),
                _ => self.cluster.wait_stable_quorum(2, 2, TIMEOUT),
            },
            System::Patroni | System::PatroniDefaults => wait_for_patroni(&self.cluster),
            System::Floor => floor::wait_ready(&self.cluster),
        }
    }

    /// Establishes the state in which every trial begins: no rows of earlier clients, a checkpoint
    /// on every member and no dirty pages in the kernel. Returns the primary.
    pub fn prepare(&self) -> Result<usize> {
        let (cluster, primary) = (&self.cluster, self.wait_ready()?);
        clients::clear_rows(cluster, primary, self.size)?;
        if self.system == System::Floor {
            floor::release_wal(cluster)?;
        }
        self.flush(primary)?;
        if self.system == System::Floor {
            floor::retain_wal(cluster)?;
        }
        self.wait_ready()
    }

    /// Causes the event. A switchover request runs in the background, because it returns some time
    /// after the role change. The channel closes when it has returned, after its error if any.
    pub fn inject(&mut self, event: Event, primary: usize) -> Result<Receiver<anyhow::Error>> {
        let victim = event.victim(&self.cluster, primary);
        let cluster = &mut self.cluster;
        let (errors, receiver) = mpsc::channel();
        match (self.system, event) {
            (System::Floor, _) => floor::replace_primary(cluster, event, primary)?,

            (System::Matriarch | System::Other, Event::Switchover) => {
                let command = cluster.ctl_command(&["switchover", "--yes"])?;
                std::thread::spawn(move || send_error(&errors, Host::run(command).map(drop)));
            }
            (System::Patroni | System::PatroniDefaults, Event::Switchover) => {
                let request = switch_patroni(cluster.members[primary].http(), primary);
                cluster.start_task(async move { send_error(&errors, request.await) });
            }
            _ => event.inject(cluster, victim)?,
        }
        Ok(receiver)
    }

    /// Does what the `old` primary needs from outside to become a standby of the `new` one.
    pub fn repair(&mut self, event: Event, old: usize, new: usize) -> Result<()> {
        if self.system != System::Floor {
            let victim = event.victim(&self.cluster, old);
            return event.repair(&mut self.cluster, victim);
        }
        if event == Event::HostLost {
            let member = &mut self.cluster.members[old];
            member.kill_host()?;
            member.heal()?;
        }
        floor::rejoin(&self.cluster, &self.template, event, old, new)
    }

    /// Removes the cluster.
    pub fn close(self, keep_logs: bool) -> Result<()> {
        close(self.cluster, keep_logs)
    }
}

/// Reads the floor's configuration from a short-lived Matriarch cluster. A standby has the
/// primary's parameters and those of the WAL receiver.
pub fn read_template(size: Size) -> Result<Template> {
    let cluster = start_matriarch(ClusterBuilder::new("roles-matriarch"), size)?;
    let standby = (cluster.wait_replicating(TIMEOUT)? + 1) % cluster.members.len();
    let template = Template::read(&cluster, standby)?;
    close(cluster, false)?;
    Ok(template)
}

/// Starts Matriarch with the PostgreSQL parameters of the method.
pub fn start_matriarch(builder: ClusterBuilder, size: Size) -> Result<Cluster> {
    let mut cluster = builder.make()?;
    let line = |(name, value): (&str, &str)| format!("{name} = \"{value}\"\n");
    let parameters: Vec<String> = size.parameters().into_iter().map(line).collect();
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, HARNESS_PARAMETER, &parameters.concat())?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn start_patroni(builder: ClusterBuilder, baseline: Baseline, size: Size) -> Result<Cluster> {
    let mut cluster = builder.baseline(baseline).make()?;
    baseline.bootstrap_patroni(&mut cluster, &size.parameters())?;
    Ok(cluster)
}

/// Waits until both standbys stream and Patroni has recorded one as synchronous. Until then it
/// would promote neither.
fn wait_for_patroni(cluster: &Cluster) -> Result<usize> {
    let observe = || -> Result<usize> {
        let primary = cluster.wait_replicating(Duration::ZERO)?;
        let status = cluster.get(primary, "/cluster")?.json();
        let members = members_of(&status);
        let is_recorded = members.iter().any(|entry| entry["role"] == "sync_standby");
        let query = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        ensure!(
            is_recorded && cluster.sql(primary, query)? == ["1"],
            "{status}"
        );
        Ok(primary)
    };
    wait_until("Patroni's synchronous standby", TIMEOUT, || {
        observe().map_err(|error| format!("{error:#}"))
    })
}

async fn switch_patroni(address: String, primary: usize) -> Result<()> {
    let body = format!("{{\"leader\": \"{}\"}}", patroni::name(primary));
    let rest = format!("Content-Length: {}\r\n\r\n{body}", body.len());
    let reply = http::send("POST", &address, "/switchover", &rest, TIMEOUT).await?;
    // Patroni stops waiting after 20 s, while the switchover continues.
    ensure!(
        reply.status == 200 || reply.body.contains("status unknown"),
        "Patroni's switchover ended with status {}: {}",
        reply.status,
        reply.body
    );
    Ok(())
}

fn send_error(errors: &Sender<anyhow::Error>, result: Result<()>) {
    if let Err(error) = result {
        // Without a receiver, the trial has already failed.
        let _ = errors.send(error);
    }
}

/// Runs a checkpoint on the primary, and a restartpoint on each standby that has replayed it.
fn checkpoint_all(cluster: &Cluster, primary: usize) -> Result<()> {
    let session = Session::open(cluster, primary)?;
    session.query(cluster, "CHECKPOINT")?;
    let location = "SELECT checkpoint_lsn FROM pg_control_checkpoint()";
    let location = session.query(cluster, location)?.concat();
    let replayed = format!("SELECT 1 WHERE pg_last_wal_replay_lsn() > '{location}'");
    for standby in (0..cluster.members.len()).filter(|member| *member != primary) {
        let session = Session::open(cluster, standby)?;
        session.wait_for_row(cluster, &replayed, POLL_INTERVAL)?;
        session.query(cluster, "CHECKPOINT")?;
    }
    Ok(())
}

fn close(mut cluster: Cluster, keep_logs: bool) -> Result<()> {
    cluster.members.iter().for_each(unlink_shared_memory);
    if keep_logs {
        // A cluster that is dropped unfinished keeps them.
        return Ok(());
    }
    cluster.expect_error("");
    cluster.remove().context("remove the cluster")
}

/// Unlinks the POSIX shared memory of a server that is about to be killed, which would leak it.
fn unlink_shared_memory(member: &Member) {
    for (pid, _) in member.postgres_processes() {
        // The process may have exited, and several processes map the same segment.
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        let words = maps.split_whitespace();
        for path in words.filter(|word| word.starts_with("/dev/shm/PostgreSQL.")) {
            let _ = fs::remove_file(path);
        }
    }
}
