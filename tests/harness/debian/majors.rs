//! Hosts from the package, `init` and `join`, with two major versions of PostgreSQL.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::admin::{self, ctl, install_package};
use super::{Machine, Machines};
use crate::cluster::host::Host;
use crate::programs::postgres_bin;
use crate::status::Status;
use crate::wait_until;

/// The members.
pub const NAMES: [&str; 3] = ["db1", "db2", "db3"];
/// The directory of the tablespace `fast` on each host.
pub const TABLESPACE: &str = "/srv/fast/tables";
/// The WAL directory on each host.
pub const WAL: &str = "/srv/wal/main";
/// Long enough for a clone on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Three members with a tablespace, a WAL volume and a preloaded extension, and an application host.
pub struct UpgradeSite {
    /// The database hosts.
    pub members: Vec<Machine>,
    /// The application host.
    pub application: Machine,
    /// The password of the role `app`.
    pub password: String,
    /// The data directory on each host.
    pub data_dir: String,
    /// All hosts.
    pub machines: Machines,
}

/// The binary directory of a major version on each host.
pub fn bin_dir(major: u32) -> String {
    format!("/srv/shared/postgresql-{major}/bin")
}

/// Copies a major version to the shared directory. Returns the script that a host must run to use it.
pub fn share_postgres(machines: &Machines, major: u32) -> Result<String> {
    let prefix = postgres_bin(Some(major))?.join("..").canonicalize()?;
    let mut copy = Command::new("cp");
    copy.arg("-a")
        .arg(&prefix)
        .arg(machines.shared().join(format!("postgresql-{major}")));
    Host::run(copy)?;
    // These builds find their time zones under the prefix of their installation.
    let parent = prefix.parent().context("no parent")?.display();
    Ok(format!(
        "mkdir -p {parent}; ln -s /srv/shared/postgresql-{major} {}",
        prefix.display()
    ))
}

impl UpgradeSite {
    /// Forms a cluster of version `from` on hosts that also have version `to`.
    pub fn start(from: u32, to: u32) -> Result<UpgradeSite> {
        let machines = Machines::debian_13(&format!("{} pgbouncer keepalived", install_package()))?;
        let mut setup = format!(
            "install -d -o postgres -g postgres -m 700 {TABLESPACE} /srv/wal; mkdir -p /etc/clusterd/clusterd.toml.d; \
             printf '[postgres]\\nwal_dir = \"{WAL}\"\\n[postgres.parameters]\\n\
             shared_preload_libraries = \"pg_stat_statements\"\\n' >/etc/clusterd/clusterd.toml.d/local.toml"
        );
        for major in [from, to] {
            setup += &format!("; {}", share_postgres(&machines, major)?);
        }
        let mut members: Vec<Machine> = Vec::new();
        for name in NAMES {
            let host = machines.add(name)?;
            host.sh(&setup)?;
            let begin = match members.first() {
                None => "init --allow 10.77.0.0/24".to_owned(),
                Some(first) => format!("join {}", ctl(first, "invite")?.trim()),
            };
            let (address, bin) = (host.address(), bin_dir(from));
            ctl(
                &host,
                &format!("{begin} --name {name} --address {address} --bin-dir {bin}"),
            )?;
            members.push(host);
        }
        let application = machines.add("app")?;
        application.sh("systemctl disable --now postgresql")?;
        let password = fs::read_to_string(members[0].root().join("etc/clusterd/app-password"))?;
        let site = UpgradeSite {
            data_dir: admin::psql(&members[0], "dbname=postgres", "SHOW data_directory")?,
            password: password.trim().to_owned(),
            members,
            application,
            machines,
        };
        site.wait_until_healthy()?;
        site.sql(&format!(
            "CREATE EXTENSION pg_stat_statements; CREATE EXTENSION amcheck;
             CREATE TABLESPACE fast OWNER app LOCATION '{TABLESPACE}';
             ALTER DATABASE app SET default_tablespace = fast;"
        ))?;
        Ok(site)
    }

    /// Runs `clusterctl` on a member that is up.
    pub fn ctl(&self, arguments: &str) -> Result<String> {
        let is_up = |member: &&Machine| member.sh("systemctl is-active clusterd").is_ok();
        ctl(
            self.members.iter().find(is_up).context("no member is up")?,
            arguments,
        )
    }

    /// Waits for the verdict HEALTHY.
    pub fn wait_until_healthy(&self) -> Result<()> {
        self.ctl("wait --healthy --timeout 170s").map(drop)
    }

    /// The primary's host.
    pub fn primary(&self) -> Result<&Machine> {
        Ok(&self.members[Status::read(&self.members[0])?.primary(&NAMES)?])
    }

    /// Runs a script in the database `app` on the primary.
    pub fn sql(&self, script: &str) -> Result<String> {
        admin::psql(self.primary()?, "dbname=app", script)
    }

    /// The output of `upgrade status`.
    pub fn upgrade(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.ctl("upgrade status -o json")?)?)
    }

    /// Waits until the upgrade is in one of these stages, and returns it.
    pub fn wait_for_stage(&self, stages: &[&str]) -> Result<String> {
        wait_until(&format!("the upgrade is {stages:?}"), TIMEOUT, || {
            let upgrade = self.upgrade().map_err(|error| format!("{error:#}"))?;
            let found = stages.iter().find(|stage| upgrade["stage"] == **stage);
            found
                .map(|stage| (*stage).to_owned())
                .ok_or(upgrade.to_string())
        })
    }
}
