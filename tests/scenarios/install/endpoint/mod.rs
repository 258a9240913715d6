//! The endpoint on Debian 13 hosts from the package, `init` and `join`, with four real drivers.

mod access;
mod direct;
mod faults;
mod frameworks;
mod lost_clients;
mod partitions;
mod planned;
mod pools;
mod released;
mod returning;
mod server_logins;
mod sessions;
mod sites;
mod translated;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::applications::{Applications, Mark, Target, trust};
use cluster_tests::debian::admin::{self, ctl, install_package};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::status::Status;
use cluster_tests::{WAIT_TIMEOUT, wait_until};
use serde_json::Value;

const NAMES: [&str; 3] = ["db1", "db2", "db3"];
const VIP: &str = "10.77.0.100";
const PRIMARY_VIP: &str = "10.77.0.101";
const READ_VIP: &str = "10.77.0.102";
const DNS_NAME: &str = "db.example";
/// The option with which the drivers see no error in planned work.
const SHARED: &str = "--transaction-role app";

/// The members and an application host.
struct Site {
    machines: Machines,
    members: Vec<Machine>,
    application: Machine,
    password: String,
}

impl Site {
    /// The hosts, without a cluster.
    fn boot(names: &[&str]) -> Result<Site> {
        Site::boot_with(names, &install_package())
    }

    /// Like [`Self::boot`], with another `apt-get install` command.
    fn boot_with(names: &[&str], install: &str) -> Result<Site> {
        let machines = Machines::debian_13(&format!("{install} pgbouncer keepalived"))?;
        // The pooler's driver learns from these refusals that PAUSE or RESUME is in effect. On an
        // application host, PgBouncer logs them to the journal.
        machines.expect_error("ERROR already suspended/paused");
        machines.expect_error("ERROR pooler is not paused");
        let members = names
            .iter()
            .map(|name| machines.add(name))
            .collect::<Result<Vec<_>>>()?;
        let application = machines.add("app")?;
        application.sh(&format!(
            "systemctl disable --now postgresql; echo '{VIP} {DNS_NAME}' >>/etc/hosts"
        ))?;
        Ok(Site {
            machines,
            members,
            application,
            password: String::new(),
        })
    }

    /// A pooler with transaction pooling for the role `app`.
    fn with_endpoint() -> Result<Site> {
        Site::with_pooler(SHARED)
    }

    /// The last member joins after the endpoint is enabled. The rules admit only the application host.
    fn with_pooler(options: &str) -> Result<Site> {
        let mut site = Site::boot(&NAMES)?;
        let (first, client) = (&site.members[0], site.application.address());
        ctl(
            first,
            &format!(
                "init --name db1 --address {} --allow {client}",
                first.address()
            ),
        )?;
        admin::join(&site.members[1], "db2", first)?;
        ctl(
            first,
            &format!("endpoint enable --vip {VIP} --name {DNS_NAME} {options}"),
        )?;
        admin::join(&site.members[2], "db3", first)?;
        first.sh("install -d -o postgres -g postgres /srv/shared/backups")?;
        ctl(first, "backup enable /srv/shared/backups")?;
        site.password = first
            .sh("cat /etc/clusterd/app-password")?
            .trim()
            .to_owned();
        site.wait_until_healthy()?;
        Ok(site)
    }

    /// A cluster with every address of the endpoint.
    fn with_addresses(names: &[&str]) -> Result<Site> {
        let mut site = Site::boot(names)?;
        let first = &site.members[0];
        ctl(first, &format!("init --address {}", first.address()))?;
        for member in &site.members[1..] {
            admin::join(member, member.name(), first)?;
        }
        site.ctl(&format!(
            "endpoint enable --vip {VIP} --primary-vip {PRIMARY_VIP} --read-vip {READ_VIP} {SHARED}"
        ))?;
        site.password = first
            .sh("cat /etc/clusterd/app-password")?
            .trim()
            .to_owned();
        site.ctl("wait --healthy --timeout 2min")?;
        Ok(site)
    }

    /// The string that `clusterctl dsn` prints for the application.
    fn dsn(&self, options: &str) -> Result<String> {
        Ok(self
            .ctl(&format!("dsn --dbname app --user app {options}"))?
            .trim()
            .to_owned())
    }

    /// Runs a script from the application host.
    fn psql(&self, dsn: &str, script: &str) -> Result<String> {
        admin::psql(
            &self.application,
            &format!("{dsn} password={}", self.password),
            script,
        )
    }

    /// The one host that has the address, according to the kernels.
    fn holder(&self, vip: &str) -> Result<&Machine> {
        let holds = |host: &&Machine| {
            host.sh(&format!("ip -o address show to {vip}"))
                .is_ok_and(|it| !it.is_empty())
        };
        let holders: Vec<_> = self.members.iter().filter(holds).collect();
        ensure!(holders.len() == 1, "{} hosts have {vip}", holders.len());
        Ok(holders[0])
    }

    /// Starts the four drivers at the primary's address.
    fn at_primary_address(&self) -> Result<Applications> {
        self.start([
            self.dsn("")?,
            // In place of PGSSLMODE, which the workers of a local pooler could not share.
            self.dsn("--form plain")? + "?sslmode=require",
            self.dsn("--form jdbc")?,
        ])
    }

    /// Runs `clusterctl` on a member that is up.
    fn ctl(&self, arguments: &str) -> Result<String> {
        let is_up = |member: &&Machine| member.sh("systemctl is-active clusterd").is_ok();
        ctl(
            self.members.iter().find(is_up).context("no member is up")?,
            arguments,
        )
    }

    fn wait_until_healthy(&self) -> Result<()> {
        self.ctl("wait --healthy --timeout 2min")?;
        let check = || {
            self.ctl("endpoint status")?;
            let status = Status::parse(&self.ctl("status -o json")?)?;
            ensure!(status.is_healthy(), "{status}");
            Ok(())
        };
        wait_until("the endpoint works", WAIT_TIMEOUT, || {
            check().map_err(|error| format!("{error:#}"))
        })
    }

    fn primary(&self) -> Result<&Machine> {
        let names = Vec::from_iter(self.members.iter().map(|it| it.name()));
        Ok(&self.members[Status::read(&self.members[0])?.primary(&names)?])
    }

    fn vip_holder(&self) -> Result<&Machine> {
        let status: Value = serde_json::from_str(&self.ctl("endpoint status -o json")?)?;
        let members = status["members"].as_array().context("no members")?;
        let index = members
            .iter()
            .position(|member| member["holds_vip"] == true);
        Ok(&self.members[index.context("nobody holds the VIP")?])
    }

    fn sql(&self, statement: &str) -> Result<String> {
        admin::psql(self.primary()?, "dbname=app", statement)
    }

    /// Runs a query from the application host. `options` override those of the printed string.
    fn query(&self, options: &str, statement: &str) -> Result<String> {
        let dsn = self.ctl("dsn --pooled --dbname app --user app")?;
        let connection = format!("{} password={} {options}", dsn.trim(), self.password);
        admin::psql(&self.application, &connection, statement)
    }

    /// Starts the four drivers with the printed strings.
    fn through_vip(&self) -> Result<Applications> {
        let dsn = |form| self.dsn(&format!("--pooled --form {form}"));
        self.start([dsn("libpq")?, dsn("url")?, dsn("jdbc")?])
    }

    /// Attaches the application host, and starts the four drivers on its own pooler.
    fn through_own_pooler(&self) -> Result<Applications> {
        self.start(self.attach(SHARED)?)
    }

    /// Attaches the application host, and returns the strings that this prints.
    fn attach(&self, options: &str) -> Result<[String; 3]> {
        let string = self.ctl("endpoint invite shop")?;
        self.application.sh(&format!(
            "printf '*:*:app:app:{}\\r\\n' >/root/pgpass",
            self.password
        ))?;
        let attach = format!(
            "endpoint attach {} --passfile /root/pgpass {options} -o json",
            string.trim()
        );
        let printed: Value = serde_json::from_str(&ctl(&self.application, &attach)?)?;
        let for_app = |key: &str| {
            let text = printed[key].as_str().unwrap_or_default();
            text.replace("dbname=postgres", "dbname=app")
                .replace("/postgres?", "/app?")
        };
        Ok(["dsn", "url", "jdbc"].map(for_app))
    }

    fn start(&self, [libpq, url, jdbc]: [String; 3]) -> Result<Applications> {
        let password = self.password.clone();
        trust(&self.application, self.primary()?)?;
        Applications::start(
            &self.application,
            &Target {
                libpq,
                url,
                jdbc,
                password,
            },
        )
    }
}

/// Waits until every worker commits again, and fails if a driver has had more errors since `mark`.
fn expect_errors(
    applications: &Applications,
    mark: &Mark,
    at_most: usize,
    event: &str,
) -> Result<()> {
    applications.wait_for_commits().context(event.to_owned())?;
    for observed in applications.since(mark)? {
        ensure!(observed.errors.len() <= at_most, "{event}: {observed:?}");
    }
    Ok(())
}

fn eventually(what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait_until(what, WAIT_TIMEOUT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}

type Step = fn(&Site, &[Applications; 2]) -> Result<()>;

/// The endpoint's journey, which needs installed hosts.
#[test]
fn applications_see_no_error_in_planned_work_and_recover_from_a_silent_host() -> Result<()> {
    let site = Site::with_pooler("")?;
    access::check_logins(&site)?;
    access::check_unused_databases(&site)?;
    pools::check_console_states(&site)?;
    site.wait_until_healthy()?;
    let own = site.attach("")?;
    sessions::check_and_leave(&site, &own[0]).context("session pooling")?;
    site.wait_until_healthy()?;
    let paths = [site.through_vip()?, site.start(own)?];
    let steps: [(&str, Step); 3] = [
        ("switch_over", planned::switch_over),
        ("stop_vip_holder", planned::stop_vip_holder),
        ("silence_primary", faults::silence_primary),
    ];
    for (name, step) in steps {
        step(&site, &paths)
            .and_then(|()| site.wait_until_healthy())
            .and_then(|()| paths.iter().try_for_each(Applications::require_rows))
            .with_context(|| format!("step {name}"))?;
    }
    paths.iter().try_for_each(Applications::finish)?;
    site.machines.finish()
}
