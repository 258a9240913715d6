//! The installed cluster with every feature turned on, and the services around it.

use std::fs;

use anyhow::{Context, Result, ensure};
use tokio::runtime::Runtime;

use super::eventually;
use crate::applications::{SteadyLoad, Tail, quote};
use crate::cluster::{Cluster, runtime_in};
use crate::debian::admin::{self, AS_POSTGRES, ctl, install_package, psql};
use crate::debian::majors::{NAMES, bin_dir, share_postgres};
use crate::debian::{Machine, Machines};
use crate::services::object_store::Store;

/// The major versions before and after the upgrade.
pub const MAJORS: [u32; 2] = [17, 18];
pub const SLOT: &str = "cdc";
/// Above the addresses of the hosts, of which each replacement takes a new one.
const ADDRESSES: &str = "--primary-vip 10.77.0.201 --read-vip 10.77.0.202 --vip 10.77.0.203";
/// With the default of a week, pruning would delete nothing during a run.
const KEEP_WINDOW: &str = "5min";
/// The role and the password of the consumer.
const CONSUMER: &str = "consumer";
const CHAT: &str = include_str!("../../applications/programs/chat.py");
/// Where a host that restores has the private key and the store's credentials.
const KEYS: &str = "/var/lib/postgresql";

/// The connection strings that the application was given at the start. They never change.
#[derive(Default)]
pub struct Addresses {
    pub primary: String,
    pub pooler: String,
    pub read: String,
    consumer: String,
}

/// Three members, an object store, and a host outside the cluster.
pub struct Deployment {
    /// The current host of each of [`NAMES`].
    pub hosts: Vec<Machine>,
    /// Runs the application, the consumer, the chat and the restores.
    pub outside: Machine,
    pub addresses: Addresses,
    pub major: u32,
    /// The parameters that the administrator has set, with the values that `SHOW` must print.
    pub parameters: Vec<(&'static str, String)>,
    /// The messages that the webhook has delivered.
    pub chat: Tail,
    pub store: Store,
    runtime: Runtime,
    password: String,
    /// The private key of the backups.
    identity: String,
    /// The script that installs both major versions on a host.
    install_majors: String,
    pub machines: Machines,
}

impl Deployment {
    /// Boots hosts that have only the packages, and starts the store and the chat.
    pub fn boot() -> Result<Self> {
        let machines = Machines::debian_13(&format!("{} pgbouncer keepalived", install_package()))?;
        let runtime = runtime_in(machines.clients().namespace.clone())?;
        let scripts = MAJORS.map(|major| share_postgres(&machines, major));
        let install_majors = scripts.into_iter().collect::<Result<Vec<_>>>()?.join("\n");
        let outside = machines.add("outside")?;
        fs::write(outside.root().join("srv/chat.py"), CHAT)?;
        let identity = outside.sh(&format!(
            "{install_majors}
             systemctl disable --now postgresql
             systemd-run --quiet --unit=chat -p StandardOutput=append:/srv/chat.log \
             -p StandardError=journal python3 /srv/chat.py
             clusterd-backup key generate /root/backup.key >&2; cat /root/backup.key"
        ))?;
        let mut site = Self {
            hosts: Vec::new(),
            chat: Tail::new(outside.root().join("srv/chat.log")),
            outside,
            addresses: Addresses::default(),
            major: MAJORS[0],
            parameters: Vec::new(),
            store: Store::start(machines.clients(), &runtime)?,
            runtime,
            password: String::new(),
            identity,
            install_majors,
            machines,
        };
        site.give_keys(&site.outside)?;
        site.boot_members("")?;
        Ok(site)
    }

    /// Boots a new host for every member. `suffix` makes their names unique.
    pub fn boot_members(&mut self, suffix: &str) -> Result<()> {
        let hosts = NAMES.map(|name| self.add_host(&format!("{name}{suffix}")));
        self.hosts = hosts.into_iter().collect::<Result<_>>()?;
        Ok(())
    }

    pub fn add_host(&self, name: &str) -> Result<Machine> {
        let host = self.machines.add(name)?;
        host.sh(&self.install_majors)?;
        Ok(host)
    }

    /// Forms the cluster and turns everything on, as the guides say.
    pub fn install(&mut self) -> Result<()> {
        self.init("")?;
        self.set_parameter(0, "wal_level", "logical")?;
        self.ctl(0, "restart db1")?;
        self.join(1, 0)?;
        self.join(2, 0)?;
        let first = &self.hosts[0];
        self.password = first.sh("cat /etc/clusterd/app-password")?.trim().into();
        let schema = format!(
            "CREATE ROLE {CONSUMER} LOGIN REPLICATION PASSWORD '{CONSUMER}';
             SET ROLE app; CREATE TABLE written (number bigint PRIMARY KEY);"
        );
        psql(first, "dbname=app", &schema)?;
        self.write_keys(first, "/root")?;
        let (repository, keys) = (Cluster::store_url(), key_options("/root"));
        self.ctl(0, &format!("backup enable {repository} {keys}"))?;
        self.ctl(0, &format!("settings set keep_window={KEEP_WINDOW}"))?;
        self.connect_clients()?;
        let dsn = |options: &str| {
            let printed = self.ctl(0, &format!("dsn --dbname app {options}"));
            printed.map(|it| it.trim().to_owned())
        };
        self.addresses = Addresses {
            primary: dsn("--user app")?,
            pooler: dsn("--user app --pooled")?,
            read: dsn("--user app --role replica")?,
            consumer: dsn(&format!("--user {CONSUMER}"))? + &format!(" password={CONSUMER}"),
        };
        Ok(())
    }

    /// Runs `init` on the first host.
    pub fn init(&self, options: &str) -> Result<String> {
        let (address, bin) = (self.hosts[0].address(), bin_dir(self.major));
        let host = format!("--name {} --address {address} --bin-dir {bin}", NAMES[0]);
        self.ctl(0, &format!("init {host} {options}"))
    }

    pub fn join(&self, member: usize, inviter: usize) -> Result<()> {
        let options = format!("--bin-dir {}", bin_dir(self.major));
        let (host, inviter) = (&self.hosts[member], &self.hosts[inviter]);
        admin::join_with(host, NAMES[member], inviter, &options)
    }

    /// Sets up what a restore does not bring back: the endpoint, the webhook and the slot. The
    /// first member must be the primary.
    pub fn connect_clients(&mut self) -> Result<()> {
        self.ctl(
            0,
            &format!("endpoint enable {ADDRESSES} --transaction-role app"),
        )?;
        let url = format!("http://{}:8080/hook", self.outside.address());
        self.ctl(0, &format!("webhook add chat --format slack --url {url}"))?;
        self.test_chat()?;
        let slot = format!("settings set 'slots.{SLOT}=logical app test_decoding'");
        self.ctl(0, &slot)?;
        eventually("the slot exists", || self.require_slots(1))
    }

    /// Fails unless the first member has `count` slots of the consumer that can be read.
    pub fn require_slots(&self, count: usize) -> Result<()> {
        let query = format!(
            "SELECT count(confirmed_flush_lsn) FROM pg_replication_slots WHERE slot_name = '{SLOT}'"
        );
        let found = psql(&self.hosts[0], "dbname=app", &query)?;
        ensure!(found == count.to_string(), "there are {found}");
        Ok(())
    }

    /// Shows that a silent chat is not a broken one.
    pub fn test_chat(&mut self) -> Result<()> {
        self.ctl(0, "webhook test chat")?;
        let messages = self.chat.read()?;
        ensure!(messages.contains("test"), "the chat has only: {messages}");
        Ok(())
    }

    /// Starts the writers, with numbers from `first`, and the consumer.
    pub fn start_load(&self, first: u64) -> Result<SteadyLoad> {
        let to = &self.addresses;
        let (targets, consumer) = ([&*to.primary, &*to.pooler], (SLOT, &*to.consumer));
        SteadyLoad::start(&self.outside, &self.password, targets, first, consumer)
    }

    pub fn set_parameter(&mut self, member: usize, name: &'static str, value: &str) -> Result<()> {
        self.ctl(member, &format!("settings set parameters.{name}={value}"))?;
        self.parameters.retain(|(other, _)| *other != name);
        self.parameters.push((name, value.to_owned()));
        Ok(())
    }

    /// Lets `postgres` on `host` read the repository, with [`Self::key_options`].
    pub fn give_keys(&self, host: &Machine) -> Result<()> {
        self.write_keys(host, KEYS)?;
        let chown = format!("chown postgres {KEYS}/backup.key {KEYS}/s3.toml");
        host.sh(&chown).map(drop)
    }

    pub fn key_options() -> String {
        key_options(KEYS)
    }

    /// The options with which `clusterd-backup` reads the repository.
    pub fn repository_options() -> String {
        format!(
            "--repository {} {}",
            Cluster::store_url(),
            key_options(KEYS)
        )
    }

    /// Lists the backups and audits the archive, on a host that has the keys.
    pub fn inspect_repository(host: &Machine) -> Result<()> {
        let tool = format!("timeout 180 {AS_POSTGRES} clusterd-backup");
        let (repository, options) = (Cluster::store_url(), Self::repository_options());
        host.sh(&format!(
            "{tool} list --repository {repository} --credentials {KEYS}/s3.toml
             {tool} audit {options}"
        ))?;
        Ok(())
    }

    fn write_keys(&self, host: &Machine, folder: &str) -> Result<()> {
        let [identity, credentials] =
            [&self.identity, &self.store.credentials()].map(|it| quote(it));
        host.sh(&format!(
            "umask 077; cd {folder}; printf %s {identity} >backup.key; printf %s {credentials} >s3.toml"
        ))?;
        Ok(())
    }

    /// The key and the size of every object in the store.
    pub fn objects(&self) -> Result<Vec<(String, u64)>> {
        self.store.objects(&self.runtime)
    }

    /// Runs `clusterctl` as root on a member's host.
    pub fn ctl(&self, member: usize, arguments: &str) -> Result<String> {
        ctl(&self.hosts[member], arguments)
    }

    /// Runs SQL as the application, at one of the [`Addresses`].
    pub fn sql_at(&self, dsn: &str, sql: &str) -> Result<String> {
        let connection = format!("{dsn} password={}", self.password);
        psql(&self.outside, &connection, sql).with_context(|| format!("use {dsn}"))
    }

    /// Runs SQL as the application, at a member's own address.
    pub fn sql_on(&self, member: usize, sql: &str) -> Result<String> {
        let address = self.hosts[member].address();
        let dsn = format!("host={address} dbname=app user=app connect_timeout=10");
        self.sql_at(&dsn, sql)
    }
}

fn key_options(folder: &str) -> String {
    format!("--identity {folder}/backup.key --credentials {folder}/s3.toml")
}
