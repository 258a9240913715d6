//! The installed cluster, and what its administrator has put into it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::debian::{Machine, Machines, PACKAGE};

pub const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
pub const REPOSITORY: &str = "/srv/repository";
/// A shell pattern. Debian's wrappers in `PATH` would start Perl for every query.
pub const BIN: &str = "/usr/lib/postgresql/*/bin";
pub const AS_POSTGRES: &str = "setpriv --reuid postgres --regid postgres --init-groups";
/// A private key, on the host outside the cluster.
pub const IDENTITY: &str = "/var/lib/postgresql/backup.key";
/// The locale of the database `shop`.
pub const LOCALE: &str = "eo_XX.utf8";

/// Three members, and a host outside the cluster.
pub struct Site {
    /// The current host of each of [`MEMBERS`].
    pub hosts: Vec<Machine>,
    /// Runs the application, the restores and the publisher.
    pub outside: Machine,
    /// The public key of [`IDENTITY`].
    pub recipient: String,
    pub app_password: String,
    pub databases: BTreeSet<&'static str>,
    /// The locales that a new host needs.
    pub locales: Vec<String>,
    /// The declared logical slots, oldest first.
    pub slots: Vec<String>,
    pub is_subscribed: bool,
    /// The value in the cluster settings.
    pub work_mem_kb: usize,
    pub machines: Machines,
}

impl Site {
    /// Installs the package, runs `init` and `join`, and enables backups.
    pub fn install() -> Result<Self> {
        let machines = Machines::from_template(&format!(
            "DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends postgresql {PACKAGE}
             install -d -o postgres -g postgres /srv/shared/repository {REPOSITORY}
             echo '/srv/shared/repository {REPOSITORY} none bind 0 0' >>/etc/fstab
             {}",
            install_locale(LOCALE)
        ))?;
        let hosts = MEMBERS.iter().map(|name| machines.add(name));
        let hosts = hosts.collect::<Result<Vec<_>>>()?;
        hosts[0].sh("clusterctl init --yes --timeout 2min")?;
        let outside = machines.add("outside")?;
        let recipient = outside.sh(&format!(
            "{AS_POSTGRES} clusterd-backup key generate {IDENTITY}"
        ))?;
        let mut site = Self {
            outside,
            recipient: recipient.trim().to_owned(),
            app_password: hosts[0]
                .sh("cat /etc/clusterd/app-password")?
                .trim()
                .to_owned(),
            hosts,
            databases: BTreeSet::from(["app"]),
            locales: Vec::new(),
            slots: Vec::new(),
            is_subscribed: false,
            work_mem_kb: 5000,
            machines,
        };
        site.ctl(
            0,
            &format!(
                "settings set parameters.wal_level=logical parameters.work_mem={}kB",
                site.work_mem_kb
            ),
        )?;
        site.ctl(0, "restart db1 --timeout 1min")?;
        site.app_sql(0, "app", "CREATE TABLE marks (mark text);")?;
        site.create_database(0, "shop", LOCALE)?;
        site.app_sql(
            0,
            "shop",
            "CREATE EXTENSION hstore; CREATE TABLE items AS SELECT 'a=>1'::hstore;",
        )?;
        site.join(1, 0)?;
        site.join(2, 0)?;
        site.ctl(0, &format!("backup enable {REPOSITORY}"))?;
        Ok(site)
    }

    pub fn join(&self, member: usize, inviter: usize) -> Result<()> {
        let invitation = self.ctl(inviter, "invite")?;
        let (name, address) = (MEMBERS[member], self.hosts[member].address());
        let join = format!(
            "join {} --name {name} --address {address} --timeout 2min",
            invitation.trim()
        );
        self.ctl(member, &join).map(drop)
    }

    /// Creates a database for the application, in place of any with that name.
    pub fn create_database(
        &mut self,
        primary: usize,
        name: &'static str,
        locale: &str,
    ) -> Result<()> {
        self.admin_sql(
            primary,
            &format!(
                "DROP DATABASE IF EXISTS {name};
             CREATE DATABASE {name} OWNER app TEMPLATE template0 LOCALE '{locale}';"
            ),
        )?;
        self.databases.insert(name);
        self.app_sql(primary, name, "CREATE TABLE marks (mark text);")
            .map(drop)
    }

    /// Runs `clusterctl` as root on a member's host.
    pub fn ctl(&self, member: usize, arguments: &str) -> Result<String> {
        self.hosts[member].sh(&format!("timeout 180 clusterctl --yes {arguments}"))
    }

    /// Runs SQL as the application, over the network and with its password.
    pub fn app_sql(&self, member: usize, database: &str, sql: &str) -> Result<String> {
        let (address, password) = (self.hosts[member].address(), &self.app_password);
        let connection = format!("host={address} dbname={database} user=app password={password}");
        psql(&self.outside, &connection, sql)
    }

    /// Runs SQL as the superuser, in the database `app`.
    pub fn admin_sql(&self, member: usize, sql: &str) -> Result<String> {
        psql(&self.hosts[member], "dbname=app", sql)
    }

    /// Does the work of the slots' consumers, without which a new copy of a slot stays unusable.
    /// A slot advances at a record of running transactions; the checkpoint saves waiting 15 s for one.
    pub fn consume_slots(&self, primary: usize) -> Result<()> {
        let read = |slot| format!("SELECT FROM pg_logical_slot_get_changes('{slot}', NULL, NULL);");
        let reads: String = self.slots.iter().map(read).collect();
        self.admin_sql(primary, &format!("CHECKPOINT; {reads}"))
            .map(drop)
    }

    /// Saves each member's view of the cluster and its logs.
    pub fn keep_evidence(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        for (name, host) in MEMBERS.iter().zip(&self.hosts) {
            for (file, command) in [
                ("status.txt", "clusterctl status --verbose"),
                ("status.json", "clusterctl status -o json"),
                ("postgres.log", "clusterctl logs --lines 2000"),
            ] {
                let text = host
                    .sh(command)
                    .unwrap_or_else(|error| format!("{error:#}"));
                fs::write(folder.join(format!("{name}.{file}")), text)?;
            }
            fs::write(folder.join(format!("{name}.journal")), host.journal(10_000))?;
        }
        Ok(())
    }
}

/// The command that installs a locale. A copy is much faster than `localedef`.
pub fn install_locale(name: &str) -> String {
    format!("cp -aT /usr/lib/locale/C.utf8 /usr/lib/locale/{name}")
}

/// Runs a psql script on a host.
pub fn psql(host: &Machine, connection: &str, script: &str) -> Result<String> {
    let output = host.sh(&format!(
        "timeout 30 {AS_POSTGRES} env -u HOME {BIN}/psql -XAtqw -v ON_ERROR_STOP=1 '{connection}' <<'SQL'\n{script}\nSQL"
    ))?;
    Ok(output.trim().to_owned())
}
