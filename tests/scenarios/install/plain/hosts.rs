//! The cluster's hosts, the plain server, and the application's host.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result};
use cluster_tests::debian::admin::{self, AS_POSTGRES, ctl, install_package};
use cluster_tests::debian::majors::{NAMES, share_postgres};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::programs;
use cluster_tests::status::Status;

pub(super) const NEW_MAJOR: u32 = 18;
const CLIENT: &str = include_str!("../../../harness/applications/programs/comparison.py");
const PSQL: &str = "/usr/lib/postgresql/17/bin/psql";
/// pg_partman needs psycopg2.
const INSTALL_EXTENSIONS: &str =
    "cd /srv/shared; dpkg --install postgresql-17-*.deb python3-psycopg2_*.deb";

/// Debian's 17.12 gives every column an option that conda-forge's 18.6, an earlier release, rejects.
const FORGET_COLUMN_VERSIONS: &str =
    "UPDATE pg_attribute SET attoptions = NULL WHERE attoptions::text LIKE '{pg_attver=%'";

/// Debian's server, as its administrator has set it up.
const CONFIGURE: &str = r#"cd /etc/postgresql/17/main
printf '%s\n' "listen_addresses = '*'" 'wal_level = logical' 'max_prepared_transactions = 10' >>postgresql.conf
printf '%s\n' 'host all stranger all reject' 'host all all 10.77.0.0/24 scram-sha-256' >>pg_hba.conf
"#;
const PRELOAD: &str = r#"printf '%s\n' "shared_preload_libraries = 'pg_cron'" \
    "cron.database_name = 'app'" 'cron.use_background_workers = on' >>postgresql.conf
"#;
pub(super) const RESTART: &str = "systemctl restart postgresql@17-main";

/// What the application saw, by label.
pub(super) type Seen = BTreeMap<String, String>;

/// A kind of address that `clusterctl dsn` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Address {
    Direct,
    Primary,
    Pooler,
}

pub(super) struct Hosts {
    pub(super) machines: Machines,
    pub(super) members: Vec<Machine>,
    pub(super) plain: Machine,
    /// Its server publishes `feed` to both sides, and subscribes to `orders` of each.
    pub(super) application: Machine,
}

/// Runs a script on the host's own server, as the superuser.
pub(super) fn sql(host: &Machine, database: &str, script: &str) -> Result<String> {
    let output = host.sh(&format!(
        "timeout 120 {AS_POSTGRES} env -u HOME {PSQL} -XAtqw -v ON_ERROR_STOP=1 {database} <<'SQL'\n{script}\nSQL"
    ))?;
    Ok(output.trim().to_owned())
}

/// Runs `action` for all items at once.
pub(super) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    action: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|it| scope.spawn(|| action(it))).collect();
        let results = threads.into_iter().map(|it| it.join().expect("no panic"));
        results.collect()
    })
}

impl Hosts {
    /// The first member and the plain host get the same Debian server.
    pub(super) fn create() -> Result<Hosts> {
        let machines = Machines::debian_13(&format!("{} pgbouncer keepalived", install_package()))?;
        // The pooler's driver learns from these refusals that PAUSE or RESUME is in effect.
        machines.expect_error("ERROR already suspended/paused");
        machines.expect_error("ERROR pooler is not paused");
        let members = NAMES.iter().map(|name| machines.add(name));
        let hosts = Hosts {
            members: members.collect::<Result<_>>()?,
            plain: machines.add("plain")?,
            application: machines.add("app")?,
            machines,
        };
        let shared = hosts.machines.shared();
        fs::write(shared.join("comparison.py"), CLIENT)?;
        let extras = fs::read_dir(programs::cache().join("image-13-extras"));
        for package in extras.context("packages are missing; run `cargo xtask setup --all`")? {
            let package = package?;
            fs::copy(package.path(), shared.join(package.file_name()))?;
        }
        let servers: Vec<&Machine> = hosts.members.iter().chain([&hosts.plain]).collect();
        in_parallel(&servers, |host| host.sh(INSTALL_EXTENSIONS))?;

        hosts.application.sh(&format!("{CONFIGURE}{RESTART}"))?;
        let publisher =
            "CREATE ROLE cdc LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_read_all_data;
            CREATE TABLE feed (id serial PRIMARY KEY, note text);
            CREATE PUBLICATION feed FOR TABLE feed";
        sql(&hosts.application, "postgres", publisher)?;
        let members: Vec<&str> = hosts.members.iter().map(Machine::address).collect();
        let sides = [
            ("ours", &hosts.members[0], members.join(",")),
            ("plain", &hosts.plain, hosts.plain.address().to_owned()),
        ];
        in_parallel(&sides, |(side, host, addresses)| {
            hosts.create_database(side, host, addresses)
        })?;
        Ok(hosts)
    }

    fn create_database(&self, side: &str, host: &Machine, addresses: &str) -> Result<()> {
        host.sh(&format!("{CONFIGURE}{PRELOAD}{RESTART}"))?;
        let (publisher, login) = (self.application.address(), "user=cdc password=secret");
        let schema = format!(
            "\\set side {side}\n\\set publisher 'host={publisher} dbname=postgres {login}'\n{}",
            include_str!("schema.sql")
        );
        sql(host, "postgres", &schema)?;
        let subscriber = format!(
            "CREATE DATABASE {side} TEMPLATE template0;\n\\connect {side}
             CREATE TABLE orders (id bigint PRIMARY KEY, note text);
             CREATE SUBSCRIPTION orders
             CONNECTION 'host={addresses} dbname=app {login} target_session_attrs=read-write'
             PUBLICATION orders"
        );
        sql(&self.application, "postgres", &subscriber).map(drop)
    }

    /// Installs the next major version on the members, with pg_partman, which is only SQL.
    pub(super) fn install_new_major(&self) -> Result<()> {
        let (link, prefix) = (
            share_postgres(&self.machines, NEW_MAJOR)?,
            format!("/srv/shared/postgresql-{NEW_MAJOR}"),
        );
        for host in &self.members {
            host.sh(&format!(
                "{link}; ln -s {prefix} /usr/lib/postgresql/{NEW_MAJOR}
                 cp /usr/share/postgresql/17/extension/pg_partman* {prefix}/share/extension"
            ))?;
        }
        sql(self.primary()?, "app", FORGET_COLUMN_VERSIONS).map(drop)
    }

    /// Adds the other members.
    pub(super) fn join(&self) -> Result<()> {
        let (first, others) = (&self.members[0], &self.members[1..]);
        others
            .iter()
            .try_for_each(|host| admin::join(host, host.name(), first))
    }

    pub(super) fn ctl(&self, arguments: &str) -> Result<String> {
        ctl(&self.members[0], arguments)
    }

    pub(super) fn primary(&self) -> Result<&Machine> {
        Ok(&self.members[Status::read(&self.members[0])?.primary(&NAMES)?])
    }

    /// Runs `comparison.py`.
    pub(super) fn client(&self, arguments: &str) -> Result<Seen> {
        let command = format!("timeout 600 python3 /srv/shared/comparison.py {arguments}");
        let output = self.application.sh(&command)?;
        serde_json::from_str(&output).with_context(|| output.clone())
    }
}
