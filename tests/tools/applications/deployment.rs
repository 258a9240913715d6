//! The hosts, and what the benchmark needs from the system that runs on them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use cluster_tests::applications::Target;
use cluster_tests::cluster::host::Host;
use cluster_tests::debian::admin::{self, BIN};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::programs::target_folder;
use cluster_tests::wait_until;

pub const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// A high-availability manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    Matriarch,
    Patroni,
}

/// How applications reach the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Route {
    /// The primary's address, without a pooler.
    Primary,
    /// The pooler's VIP.
    Vip,
    /// A pooler on the application host.
    LocalPooler,
    /// HAProxy in front of Patroni.
    Haproxy,
}

impl Route {
    pub fn system(self) -> System {
        match self {
            Route::Primary | Route::Vip | Route::LocalPooler => System::Matriarch,
            Route::Haproxy => System::Patroni,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Route::Primary => "Matriarch, primary's address",
            Route::Vip => "Matriarch, VIP",
            Route::LocalPooler => "Matriarch, application host",
            Route::Haproxy => "Patroni, HAProxy",
        }
    }
}

/// A running cluster. A member is a position in [`MEMBERS`].
pub trait Deployment {
    fn hosts(&self) -> &Hosts;
    /// The password of the user `app`.
    fn password(&self) -> &str;
    fn routes(&self) -> Result<Vec<(Route, Target)>>;
    /// The systemd units that contain the manager's and PostgreSQL's processes.
    fn units(&self) -> &'static str;
    fn primary(&self) -> Result<usize>;
    /// `None` if the system has no VIP.
    fn vip_holder(&self) -> Result<Option<usize>>;
    /// Without a `target`, the system chooses one.
    fn switch_over(&self, target: Option<usize>) -> Result<()>;
    /// Changes `shared_buffers`, and waits until every member needs a restart.
    fn set_shared_buffers(&self, megabytes: u32) -> Result<()>;
    fn restart_pending(&self) -> Result<()>;
    /// Waits until a proxy that follows the primary by polling has nothing left to change.
    fn wait_until_routed(&self) -> Result<()>;
    /// Waits until both standbys stream and every route is ready.
    fn wait_until_healthy(&self) -> Result<()>;
}

/// Three database hosts and one application host.
pub struct Hosts {
    pub members: Vec<Machine>,
    pub application: Machine,
    machines: Machines,
}

impl Hosts {
    /// Boots copies of a host on which `template` has run.
    pub fn boot(template: &str) -> Result<Self> {
        let machines = Machines::debian_13(template)?;
        let members = MEMBERS.iter().map(|name| machines.add(name));
        Ok(Self {
            members: members.collect::<Result<_>>()?,
            application: machines.add("application")?,
            machines,
        })
    }

    pub fn server_version(&self) -> Result<String> {
        let version = self.application.sh(&format!("{BIN}/postgres --version"))?;
        Ok(version.trim().to_owned())
    }

    /// Saves the logs of every host, and says where.
    pub fn keep_logs(&self, system: System) -> String {
        let name = format!("test-logs/applications-{}", std::process::id());
        let folder = target_folder().join(name);
        let save = |host: &Machine| {
            let mut read = Command::new("journalctl");
            read.arg("-D").arg(host.root().join("var/log/journal"));
            let file = folder.join(format!("{system:?}-{}.journal", host.name()));
            fs::create_dir_all(&folder)?;
            anyhow::Ok(fs::write(file, Host::run(read)?)?)
        };
        if system == System::Matriarch {
            eprintln!("{}", admin::keep_evidence("applications", 0, &self.members));
        }
        match self
            .members
            .iter()
            .chain([&self.application])
            .try_for_each(save)
        {
            Ok(()) => format!("the journals are in {}", folder.display()),
            Err(error) => format!("could not keep the journals: {error:#}"),
        }
    }

    pub fn remove(self) {
        self.machines.remove();
    }
}

/// A listener on the application host.
pub fn local_target(port: u16, password: &str) -> Target {
    Target {
        libpq: format!("host=127.0.0.1 port={port} dbname=app user=app"),
        url: format!("postgresql://app@127.0.0.1:{port}/app"),
        jdbc: format!("jdbc:postgresql://127.0.0.1:{port}/app"),
        password: password.to_owned(),
    }
}

/// Repeats `check` until it succeeds.
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until(what, RECOVERY_TIMEOUT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}
