//! Baselines that run instead of Matriarch, to validate the test suites: a setup that is known to
//! lose rows must be reported, and one that loses none must pass.
//!
//! Patroni or the postmaster takes the daemon's place, so all faults of [`Member`] still apply.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::host::{Host, log_file};
use crate::cluster::member::{Member, POSTGRES_PORT, chown_to_postgres};
use crate::cluster::{Cluster, write_private};
use crate::orphans;
use crate::programs;
use crate::services::patroni;

/// What runs on the hosts instead of Matriarch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Baseline {
    /// A single PostgreSQL server, which the test must restart itself.
    Plain,
    /// Patroni with etcd on each host, its shortest timings and asynchronous replication.
    Patroni,
    /// The same, with `synchronous_mode`.
    PatroniSync,
    /// Patroni with `synchronous_mode` and its default timings.
    PatroniDefaults,
}

/// Timeout for Patroni's bootstrap and for cloning. Its loop runs at most once a second.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(180);

/// Additional lines of Patroni's `postgresql` section. Writers reconnect often.
const POSTGRESQL_SECTION: &str = "  parameters:
    unix_socket_directories: '..'
  pg_hba:
  - local all all trust
  - host replication replicator 0.0.0.0/0 trust
  - host all all 0.0.0.0/0 trust";

impl Baseline {
    /// How long a primary keeps its role after its manager fails. No failover happens earlier.
    pub fn lease(self) -> Duration {
        match self {
            Baseline::Plain => Duration::ZERO,
            // The minimum `ttl` that Patroni accepts.
            Baseline::Patroni | Baseline::PatroniSync => Duration::from_secs(20),
            Baseline::PatroniDefaults => Duration::from_secs(30),
        }
    }

    /// The baseline's name and version.
    pub fn version(self) -> Result<String> {
        match self {
            Baseline::Plain => Ok("plain PostgreSQL".to_owned()),
            Baseline::Patroni | Baseline::PatroniSync | Baseline::PatroniDefaults => {
                let mut command = Command::new(program()?);
                command.arg("--version");
                Ok(Host::run(command)?.trim().to_owned())
            }
        }
    }

    /// Creates the database and starts all members.
    pub(crate) fn bootstrap(self, cluster: &mut Cluster) -> Result<()> {
        if self == Baseline::Plain {
            make_database(&cluster.members[0])?;
            return cluster.start_all();
        }
        // Killed servers must not leak shared memory.
        self.bootstrap_patroni(cluster, &[("dynamic_shared_memory_type", "mmap")])
    }

    /// Starts Patroni with these PostgreSQL parameters on a cluster that was made for this baseline.
    pub fn bootstrap_patroni(
        self,
        cluster: &mut Cluster,
        parameters: &[(&str, &str)],
    ) -> Result<()> {
        let (loop_wait, retry_timeout) = match self {
            Baseline::PatroniDefaults => (10, 10),
            _ => (1, 3),
        };
        let mut dynamic = format!(
            "    ttl: {}\n    loop_wait: {loop_wait}\n    retry_timeout: {retry_timeout}\n    \
             synchronous_mode: {}\n    \
             postgresql:\n      use_pg_rewind: true\n      use_slots: true\n      parameters:",
            self.lease().as_secs(),
            self != Baseline::Patroni
        );
        for (name, value) in parameters {
            dynamic.push_str(&format!("\n        {name}: '{value}'"));
        }
        for index in 0..cluster.members.len() {
            patroni::write_files(cluster, index, &dynamic, POSTGRESQL_SECTION)?;
        }
        cluster.members.iter().try_for_each(start_etcd)?;
        cluster.members[0].start()?;
        cluster.wait_primary(BOOTSTRAP_TIMEOUT)?;
        cluster.start_all()?;
        cluster.wait_replicating(BOOTSTRAP_TIMEOUT).map(drop)
    }

    /// Starts the process that takes the daemon's place on a member.
    pub(crate) fn start_on(self, member: &Member) -> Result<Child> {
        let mut command = match self {
            Baseline::Plain => {
                let program = member.bin.join("postgres");
                let mut postgres = member.host.command_as_postgres(&program);
                postgres.arg("-D").arg(member.data_dir());
                std::os::unix::process::CommandExt::process_group(&mut postgres, 0);
                postgres
            }
            Baseline::Patroni | Baseline::PatroniSync | Baseline::PatroniDefaults => {
                start_etcd(member)?;
                patroni::command(&program()?, &member.host, &patroni::file(member))
            }
        };
        let output = log_file(&member.log())?;
        command.stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        orphans::spawn(&mut command).with_context(|| format!("start {}", member.name))
    }
}

/// The downloaded Patroni if there is one, otherwise the distribution's.
fn program() -> Result<PathBuf> {
    let fetched = programs::cache().join("patroni/bin/patroni");
    // Resolve symlinks, which may lead through a directory that the user `postgres` cannot access.
    match fetched.canonicalize() {
        Ok(program) => Ok(program),
        Err(_) => patroni::installed().map(Path::to_path_buf),
    }
}

/// Starts etcd unless it is running. It is detached, so the init process reaps it, as on a real
/// host.
fn start_etcd(member: &Member) -> Result<()> {
    let all = member.host.processes();
    if all.iter().any(|(_, name)| name == "etcd") {
        return Ok(());
    }
    let mut shell = member.host.command(Path::new("sh"));
    shell.args(["-c", "setsid \"$@\" >>\"$0\" 2>&1 </dev/null &"]);
    shell.arg(member.folder.join("etcd.log"));
    shell.args(patroni::etcd_command_line(member));
    Host::run(shell).map(drop).context("start etcd")
}

fn make_database(member: &Member) -> Result<()> {
    let mut initdb = member.host.command_as_postgres(&member.bin.join("initdb"));
    initdb.args(["--username=postgres", "--auth=trust", "--data-checksums"]);
    initdb.arg("-D").arg(member.data_dir());
    Host::run(initdb).context("initialize the plain server")?;
    let rules = "local all all trust\nhost all all 0.0.0.0/0 trust\n";
    let configuration = format!(
        "listen_addresses = '{}'\nport = {POSTGRES_PORT}\nunix_socket_directories = '{}'\n\
         dynamic_shared_memory_type = mmap\n",
        member.host.address,
        member.volume().display()
    );
    for (file, text) in [("pg_hba.conf", rules), ("postgresql.conf", &configuration)] {
        let file = member.data_dir().join(file);
        write_private(&file, text)?;
        chown_to_postgres(&file)?;
    }
    Ok(())
}
