//! Installed hosts keep everything that one plain PostgreSQL server keeps.
//!
//! Both sides run the same seeded work. Each planned operation on the cluster is matched by a clean
//! restart of the plain server, and then everything that a client can observe is compared at each
//! printed address. A run reports all its differences.

mod exceptions;
mod hosts;
mod work;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::ctl;
use cluster_tests::wait_until;
use rand::prelude::*;

use hosts::{Address, Hosts, NEW_MAJOR, RESTART, Seen, in_parallel, sql};
use work::Work;

/// Subscriptions and pg_cron resume in their own time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);
const VERDICT: &str = "the verdict";
const ENDPOINT: &str = "endpoint enable --vip 10.77.0.100 --primary-vip 10.77.0.101";
const PRELOAD_NOTHING: &str = r#"mkdir -p /etc/clusterd/clusterd.toml.d
echo 'postgres.parameters.shared_preload_libraries = ""' >/etc/clusterd/clusterd.toml.d/preload.toml"#;
const CONSUME: &str = "SELECT count(*) FROM pg_logical_slot_get_changes('changes', NULL, NULL)";
const ORDERS: &str = "SELECT count(*), md5(string_agg(it::text, '' ORDER BY id)) FROM orders it";

macro_rules! seeds {
    ($($name:ident $seed:literal)*) => {$(
        #[test]
        fn $name() -> Result<()> {
            run($seed)
        }
    )*};
}

seeds! {
    seed_01 1 seed_02 2 seed_03 3 seed_04 4 seed_05 5 seed_06 6 seed_07 7 seed_08 8 seed_09 9 seed_10 10
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Adoption,
    Restart,
    RestartPending,
    StopAndStartAll,
    Switchover,
    MajorUpgrade,
}

struct Comparison {
    hosts: Hosts,
    work: Work,
    /// The connection strings of the cluster.
    addresses: Vec<(Address, String)>,
    /// That of the plain server.
    plain: String,
    /// A difference is reported once, although it may last.
    known: BTreeSet<String>,
    report: Vec<String>,
}

/// An observation that differs: its place and label, and the two values.
type Difference = (String, String);

fn run(seed: u64) -> Result<()> {
    use Operation::*;
    exceptions::require_documented()?;
    let hosts = Hosts::create().context("set up")?;
    let dsn = |host: &Machine| format!("host={} dbname=app", host.address());
    let mut comparison = Comparison {
        addresses: vec![(Address::Direct, dsn(&hosts.members[0]))],
        plain: dsn(&hosts.plain),
        hosts,
        work: Work::new(seed),
        known: BTreeSet::new(),
        report: Vec::new(),
    };
    let mut operations = vec![Restart, RestartPending, StopAndStartAll, Switchover];
    operations.shuffle(&mut comparison.work.random);
    for operation in [vec![Adoption], operations, vec![MajorUpgrade]].concat() {
        if let Err(error) = comparison.round(operation) {
            comparison
                .report
                .push(format!("{operation:?} failed: {error:#}"));
            break;
        }
    }
    ensure!(
        comparison.report.is_empty(),
        "differences from a plain server:\n{}",
        comparison.report.join("\n")
    );
    comparison.hosts.machines.finish()
}

fn differences(address: Address, ours: &Seen, plain: &Seen) -> Vec<Difference> {
    // Without a connection, nothing else was seen.
    if let Some(error) = ours.get("connection").or(plain.get("connection")) {
        return vec![(format!("{address:?}, connection"), error.clone())];
    }
    let labels: BTreeSet<&String> = ours.keys().chain(plain.keys()).collect();
    let compare = |label: &String| {
        let [ours, plain] = [ours, plain].map(|it| it.get(label).map_or("nothing", String::as_str));
        (ours != plain && !exceptions::allows(address, label, ours)).then(|| {
            let values = format!("{ours}, but {plain} on the plain server");
            (format!("{address:?}, {label}"), values)
        })
    };
    labels.into_iter().filter_map(compare).collect()
}

impl Comparison {
    fn round(&mut self, operation: Operation) -> Result<()> {
        eprintln!("{operation:?}");
        let batch = self.work.batch();
        self.execute(operation, &batch)?;
        self.prepare(operation)?;
        let (ours, plain) = (self.dsns().join(" "), format!("'{}'", self.plain));
        let hosts = &self.hosts;
        // A cluster that stays unhealthy can still be compared.
        let patience = if self.known.contains(VERDICT) {
            30
        } else {
            120
        };
        let mut verdict = Ok(String::new());
        let ours = knock_during(hosts, &ours, || {
            perform(hosts, operation)?;
            verdict = hosts.ctl(&format!("wait --healthy --timeout {patience}s"));
            Ok(())
        })?;
        let plain = knock_during(hosts, &plain, || hosts.plain.sh(RESTART).map(drop))?;
        self.record(operation, differences(Address::Direct, &ours, &plain));
        if let Err(error) = verdict {
            self.record(operation, vec![(VERDICT.to_owned(), format!("{error:#}"))]);
        }
        match operation {
            Operation::Adoption => self.print_addresses(false)?,
            Operation::Switchover => exceptions::follow_new_primary(&self.hosts)?,
            _ => {}
        }
        // Rows that are published only now prove that both subscriptions have resumed.
        sql(&self.hosts.application, "postgres", &self.work.feed())?;
        self.execute(
            operation,
            &["INSERT INTO orders (note) VALUES ('after')".to_owned()],
        )?;
        self.compare(operation)?;
        if operation == Operation::Adoption {
            self.hosts.join()?;
            self.print_addresses(true)?;
        }
        Ok(())
    }

    fn dsns(&self) -> Vec<String> {
        let all = self.addresses.iter();
        all.map(|(_, dsn)| format!("'{dsn}'")).collect()
    }

    fn print_addresses(&mut self, with_endpoint: bool) -> Result<()> {
        let hosts = &self.hosts;
        let print = |options: &str| -> Result<String> {
            Ok(hosts
                .ctl(&format!("dsn --dbname app {options}"))?
                .trim()
                .to_owned())
        };
        self.addresses = vec![(Address::Direct, print("")?)];
        if with_endpoint {
            hosts.ctl(ENDPOINT)?;
            self.addresses.push((Address::Primary, print("")?));
            self.addresses.push((Address::Pooler, print("--pooled")?));
        }
        Ok(())
    }

    /// Runs statements at one of the cluster's addresses and on the plain server.
    fn execute(&mut self, operation: Operation, statements: &[String]) -> Result<()> {
        let chosen = self.addresses.choose(&mut self.work.random);
        let (address, dsn) = chosen.context("no address")?;
        let input = serde_json::to_string(statements)?;
        let seen = in_parallel(&[dsn, &self.plain], |dsn| {
            self.hosts
                .client(&format!("work '{dsn}' <<'END'\n{input}\nEND"))
        })?;
        self.record(operation, differences(*address, &seen[0], &seen[1]));
        Ok(())
    }

    /// What an administrator does first. Otherwise the slot keeps unread changes, and at least one
    /// prepared transaction stays open.
    fn prepare(&mut self, operation: Operation) -> Result<()> {
        sql(&self.hosts.application, "postgres", &self.work.feed())?;
        if operation == Operation::Adoption {
            return Ok(());
        }
        if operation == Operation::MajorUpgrade {
            // An upgrade refuses prepared transactions and a slot without a connected consumer, and
            // Debian 13 has these extensions only for its own version.
            let commits = self.work.commit_prepared();
            self.execute(operation, &commits)?;
            for host in [self.hosts.primary()?, &self.hosts.plain] {
                sql(host, "app", "DROP EXTENSION pg_cron, vector CASCADE")?;
                sql(host, "app", "SELECT pg_drop_replication_slot('changes')")?;
            }
            in_parallel(&self.hosts.members, |host| host.sh(PRELOAD_NOTHING))?;
            self.hosts.ctl("reload")?;
            self.hosts.ctl("restart --pending")?;
            self.hosts.install_new_major()?;
            return self.compare(operation);
        }
        if self.work.random.random() {
            sql(&self.hosts.plain, "app", CONSUME)?;
            if let Err(error) = sql(self.hosts.primary()?, "app", CONSUME) {
                self.record(
                    operation,
                    vec![("reading the slot".to_owned(), format!("{error:#}"))],
                );
            }
            let batch = self.work.batch();
            self.execute(operation, &batch)?;
        }
        Ok(())
    }

    fn compare(&mut self, operation: Operation) -> Result<()> {
        let mut found = Ok(Vec::new());
        // The differences that outlast the wait are reported below.
        let _ = wait_until("both sides agree", SETTLE_TIMEOUT, || {
            found = self.observe();
            let mut all = found.iter().flatten();
            let is_settled = found.is_ok() && all.all(|(label, _)| self.known.contains(label));
            is_settled.then_some(()).ok_or(String::new())
        });
        self.record(operation, found?);
        Ok(())
    }

    fn observe(&self) -> Result<Vec<Difference>> {
        let (hosts, mut found) = (&self.hosts, Vec::new());
        // One address at a time, because the sessions take the same advisory lock.
        for command in ["observe", "changes"] {
            let plain = hosts.client(&format!("{command} '{}'", self.plain))?;
            for (address, dsn) in &self.addresses {
                // The pooler admits no replication role.
                if command == "observe" || *address != Address::Pooler {
                    let ours = hosts.client(&format!("{command} '{dsn}'"))?;
                    found.extend(differences(*address, &ours, &plain));
                }
            }
        }
        let received = |side| -> Result<Seen> {
            let rows = sql(&hosts.application, side, ORDERS)?;
            Ok([("rows of the subscriber".to_owned(), rows)].into())
        };
        found.extend(differences(
            Address::Direct,
            &received("ours")?,
            &received("plain")?,
        ));
        Ok(found)
    }

    fn record(&mut self, operation: Operation, found: Vec<Difference>) {
        for (label, values) in found {
            if self.known.insert(label.clone()) {
                eprintln!("  {label}: {values}");
                self.report
                    .push(format!("{operation:?}: {label}: {values}"));
            }
        }
    }
}

/// How the servers answer a permitted client while `action` runs.
fn knock_during(hosts: &Hosts, dsns: &str, action: impl FnOnce() -> Result<()>) -> Result<Seen> {
    let stop = hosts.machines.shared().join("stop");
    let seen = std::thread::scope(|scope| {
        let client = scope.spawn(|| hosts.client(&format!("knock /srv/shared/stop {dsns}")));
        let outcome = action();
        fs::write(&stop, "")?;
        outcome.and(client.join().expect("no panic"))
    });
    fs::remove_file(stop)?;
    seen
}

fn perform(hosts: &Hosts, operation: Operation) -> Result<()> {
    match operation {
        Operation::Adoption => {
            let address = hosts.members[0].address();
            hosts.ctl(&format!("init --adopt --address {address}"))?;
        }
        Operation::Restart => {
            hosts.ctl(&format!("restart {}", hosts.primary()?.name()))?;
        }
        Operation::RestartPending => {
            hosts.ctl("settings set parameters.max_connections=120")?;
            hosts.ctl("restart --pending")?;
        }
        Operation::StopAndStartAll => {
            let primary = hosts.primary()?;
            let standbys = hosts
                .members
                .iter()
                .filter(|it| it.name() != primary.name());
            for host in standbys.chain([primary]) {
                ctl(host, "local leave")?;
            }
            in_parallel(&hosts.members, Machine::shut_down)?;
            in_parallel(&hosts.members, Machine::power_on)?;
        }
        Operation::Switchover => {
            hosts.ctl("switchover")?;
        }
        Operation::MajorUpgrade => {
            hosts.ctl(&format!("upgrade --to {NEW_MAJOR}"))?;
        }
    }
    Ok(())
}
