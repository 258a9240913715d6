//! The installed cluster, and what its administrator has put into it.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::debian::admin::{self, AS_POSTGRES, psql};
use crate::debian::{Machine, Machines};

pub const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
pub const REPOSITORY: &str = "/srv/repository";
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
            "{}
             install -d -o postgres -g postgres /srv/shared/repository {REPOSITORY}
             echo '/srv/shared/repository {REPOSITORY} none bind 0 0' >>/etc/fstab
             {}",
            admin::install_package(),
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
        admin::join(&self.hosts[member], MEMBERS[member], &self.hosts[inviter])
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
        admin::ctl(&self.hosts[member], arguments)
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
}

/// The command that installs a locale. A copy is much faster than `localedef`.
pub fn install_locale(name: &str) -> String {
    format!("cp -aT /usr/lib/locale/C.utf8 /usr/lib/locale/{name}")
}
