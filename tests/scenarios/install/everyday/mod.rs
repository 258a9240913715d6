//! The page "Everyday tasks", with its commands as they are written there, under write load.
//!
//! A run is long, so a failed task is recorded and the next one follows.

mod access;
mod alarms;
mod database;
mod hosts;
mod page;

use std::collections::HashSet;
use std::fs;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::admin::{self, ctl, install_package};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::status::Status;
use cluster_tests::{WAIT_TIMEOUT, programs, wait_until};

use self::page::Section;

const NAMES: [&str; 4] = ["db1", "db2", "db3", "db4"];
const REPOSITORY: &str = "/srv/shared/backups";
const WRITER: &str = include_str!("../../../harness/applications/programs/writer.py");

/// The title of a section, and what runs it.
type Task = (&'static str, fn(&mut Site, &mut Section) -> Result<()>);

/// The tasks that must raise no alarm. Monitoring comes first, so that it watches the others.
const ROUTINE: &[Task] = &[
    ("Get alerts in a chat", alarms::add_chat),
    ("Scrape with Prometheus", alarms::scrape),
    ("Enable encrypted backups", database::enable_backups),
    ("Create a role and a database", database::create_role),
    ("Allow a client network", access::allow_network),
    ("Give a colleague access", access::add_colleague),
    (
        "Rotate passwords and the admin token",
        access::rotate_secrets,
    ),
    ("Rotate the CA", access::rotate_ca),
    ("Set up a firewall", access::set_up_firewall),
    ("Change a parameter", database::change_parameters),
    ("Preload pg_stat_statements or pg_cron", database::preload),
    ("Find slow queries", database::find_slow_queries),
    ("Restore a dropped table", database::restore_table),
    ("Move the data directory", hosts::move_data),
    ("Patch and reboot every host", hosts::reboot),
    ("Replace a host", hosts::replace),
    ("Prefer one host as the primary", hosts::prefer),
    ("Find out why the primary changed", hosts::explain_change),
    ("Add a read replica", hosts::add_replica),
];

const LAST: &[Task] = &[
    ("Shut down and start all hosts", hosts::shut_down),
    ("Uninstall", hosts::uninstall),
];

#[test]
fn every_task_works_under_load_and_only_real_problems_raise_an_alarm() -> Result<()> {
    page::require_sections(ROUTINE.iter().chain(LAST).map(|task| task.0))?;
    let mut site = Site::create()?;
    for task in ROUTINE {
        site.perform(task);
        let quiet = alarms::require_quiet(&mut site);
        site.record(task.0, quiet);
    }
    site.step("No alert is pending", alarms::require_none_pending);
    site.step("Real problems are reported", alarms::report_faults);
    for task in LAST {
        site.perform(task);
    }
    let logs = site.machines.require_no_errors();
    site.record("The journals", logs);
    ensure!(site.failures.is_empty(), "{}", site.failures.join("\n\n"));
    site.machines.remove();
    Ok(())
}

struct Site {
    machines: Machines,
    /// The members' hosts, in the order of [`NAMES`].
    members: Vec<Machine>,
    /// The host that replaces a member's.
    spare: Machine,
    /// Runs the writer, the chat and Prometheus.
    application: Machine,
    /// The connection options of the role `app`, without a host.
    login: String,
    /// Leads that role to the primary.
    dsn: String,
    seen: alarms::Seen,
    failures: Vec<String>,
}

impl Site {
    fn create() -> Result<Site> {
        let machines = Machines::debian_13(&install_package())?;
        let add = |name| add_host(&machines, name);
        let members = vec![add("db1")?, add("db2")?, add("db3")?];
        let (spare, application) = (add("spare")?, add("app")?);
        let first = &members[0];
        ctl(first, &format!("init --address {}", first.address()))?;
        for member in &members[1..] {
            admin::join(member, member.name(), first)?;
        }
        ctl(first, "wait --healthy --timeout 2min")?;
        let password = first.sh("cat /etc/clusterd/app-password")?;
        let login = format!(
            "dbname=app user=app connect_timeout=5 password={}",
            password.trim()
        );
        let addresses = Vec::from_iter(members.iter().chain([&spare]).map(Machine::address));
        let dsn = format!(
            "host={} target_session_attrs=read-write {login}",
            addresses.join(",")
        );
        let site = Site {
            machines,
            members,
            spare,
            application,
            login,
            dsn,
            seen: alarms::Seen::default(),
            failures: Vec::new(),
        };
        site.sql("CREATE TABLE written (number bigint PRIMARY KEY)")?;
        site.start_program("writer", WRITER, &site.dsn)?;
        site.require_writes()?;
        Ok(site)
    }

    fn perform(&mut self, (title, run): &Task) {
        self.step(title, |site| {
            let mut section = Section::read(title)?;
            let result = run(site, &mut section).and_then(|()| section.require_finished());
            site.record(title, section.require_stayed_healthy());
            result
        });
    }

    fn step(&mut self, title: &str, run: impl FnOnce(&mut Site) -> Result<()>) {
        let (started, earlier) = (Instant::now(), self.failures.len());
        println!("=== {title}");
        let result = run(self).and_then(|()| self.require_writes());
        if result.is_err() {
            self.record(title, result);
            self.repair();
        }
        let outcome = if self.failures.len() == earlier {
            "ok"
        } else {
            "FAILED"
        };
        println!("step {title}: {outcome} in {:.0?}", started.elapsed());
    }

    fn record(&mut self, title: &str, result: Result<()>) {
        if let Err(error) = result {
            let evidence = admin::keep_evidence("everyday", self.failures.len(), &self.members);
            let failure = format!("{title}: {error:#}\n{evidence}");
            println!("Error in {failure}");
            self.failures.push(failure);
        }
    }

    /// Undoes what an abandoned task may have left, so that it does not fail the next ones too.
    fn repair(&self) {
        for host in &self.members {
            if host.sh("true").is_err() {
                let _ = host.power_on();
            }
            let _ = host.sh("systemctl --no-block start clusterd");
        }
        for (host, name) in self.members.iter().zip(NAMES) {
            let _ = ctl(host, &format!("maintenance off {name}"));
        }
        let _ = ctl(&self.members[0], "wait --healthy --timeout 20s");
    }

    /// Starts a Python program on the application host.
    fn start_program(&self, name: &str, source: &str, argument: &str) -> Result<()> {
        fs::write(
            self.application.root().join(format!("srv/{name}.py")),
            source,
        )?;
        self.application.sh(&format!(
            "touch /srv/{name}.log
             systemd-run --quiet --unit={name} -p StandardOutput=append:/srv/{name}.log \
             -p StandardError=journal python3 /srv/{name}.py '{argument}'"
        ))?;
        Ok(())
    }

    /// The complete lines that such a program has printed.
    fn printed_by(&self, name: &str) -> Result<Vec<String>> {
        let log = fs::read_to_string(self.application.root().join(format!("srv/{name}.log")))?;
        let lines = log
            .split_inclusive('\n')
            .filter_map(|it| it.strip_suffix('\n'));
        Ok(lines.map(str::to_owned).collect())
    }

    /// Fails unless the writer commits again, and every row exists that was ever acknowledged.
    fn require_writes(&self) -> Result<()> {
        let before = self.printed_by("writer")?.len();
        let mut lost = eventually("the writer commits", || {
            let acknowledged = self.printed_by("writer")?;
            ensure!(acknowledged.len() > before, "{:?}", self.sql("SELECT 1"));
            Ok(acknowledged)
        })?;
        let rows = self.sql("TABLE written")?;
        let rows: HashSet<&str> = rows.lines().collect();
        lost.retain(|row| !rows.contains(row.as_str()));
        ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        Ok(())
    }

    /// Runs a script on the primary, as the application.
    fn sql(&self, script: &str) -> Result<String> {
        admin::psql(&self.application, &self.dsn, script)
    }

    fn primary_index(&self) -> Result<usize> {
        Status::read(&self.members[0])?.primary(&NAMES)
    }

    fn primary(&self) -> Result<&Machine> {
        Ok(&self.members[self.primary_index()?])
    }

    /// A standby among the first three members.
    fn standby_index(&self) -> Result<usize> {
        Ok((self.primary_index()? + 1) % 3)
    }

    fn standby(&self) -> Result<&Machine> {
        Ok(&self.members[self.standby_index()?])
    }

    /// The position of every member, with the primary's last.
    fn standbys_first(&self) -> Result<Vec<usize>> {
        let primary = self.primary_index()?;
        Ok((0..self.members.len())
            .filter(|it| *it != primary)
            .chain([primary])
            .collect())
    }

    fn require_parameter(&self, name: &str, value: &str) -> Result<()> {
        for host in &self.members {
            let found = local_sql(host, &format!("SHOW {name}"))?;
            require_text(&found, value).with_context(|| format!("{name} on {}", host.name()))?;
        }
        Ok(())
    }
}

/// Boots a host on which apt finds the packages that the page installs.
fn add_host(machines: &Machines, name: &str) -> Result<Machine> {
    let host = machines.add(name)?;
    let archives = host.root().join("var/cache/apt/archives");
    let extras = fs::read_dir(programs::cache().join("image-13-extras"));
    for package in extras.context("packages are missing; run `cargo xtask setup --all`")? {
        let package = package?;
        fs::copy(package.path(), archives.join(package.file_name()))?;
    }
    Ok(host)
}

/// Runs a script on the host's own server, as the superuser.
fn local_sql(host: &Machine, script: &str) -> Result<String> {
    admin::psql(host, "dbname=app", script)
}

fn require_text(output: &str, text: &str) -> Result<()> {
    ensure!(output.contains(text), "expected `{text}` in: {output}");
    Ok(())
}

fn eventually<T>(what: &str, check: impl Fn() -> Result<T>) -> Result<T> {
    wait_until(what, WAIT_TIMEOUT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}
