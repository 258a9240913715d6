//! The README's installation, with its commands as they are written there.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::debian::{Machine, Machines, PACKAGE};
use cluster_tests::{Runbook, WAIT_TIMEOUT, wait_until};

pub const INSTALL: &str = "apt install ./matriarch_*.deb";
pub const INIT: &str = "clusterctl init";
pub const JOIN: &str = "clusterctl join";
pub const STATUS: &str = "clusterctl status";

#[test]
fn three_fresh_hosts_form_a_cluster_that_survives_a_host_loss() -> Result<()> {
    let machines = Machines::boot(&["db1", "db2", "db3"])?;
    let hosts = [
        machines.get("db1")?,
        machines.get("db2")?,
        machines.get("db3")?,
    ];
    let [db1, db2, db3] = &hosts;
    require_commands()?;
    for host in &hosts {
        host.sh(&format!("ln -s {PACKAGE} /root/matriarch_test.deb"))?;
        // The user's answer to apt's question.
        host.sh(&format!("cd /root; echo y | {INSTALL}"))?;
    }
    let join = join_command(&db1.sh(INIT)?)?;
    db2.sh(&join)?;
    a_start_failure_is_reported(db3, &join)?;
    let printed = db3.sh(&join)?;
    let application = Application {
        machines: &machines,
        connection: connection_string(&printed)?,
        password: db3.sh("cat /etc/clusterd/app-password")?.trim().to_owned(),
    };

    // Nothing has waited since `join` returned: its exit code promises that the host may fail.
    application.sql("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")?;
    for host in &hosts {
        let output = host.sh(&format!(
            "exec 2>&1; cd /; {STATUS}; clusterctl logs; pg_isready; \
             sudo -u postgres psql -c 'SELECT pg_is_in_recovery()'"
        ))?;
        ensure!(output.contains("accepting connections"), "{output}");
        ensure!(output.contains("database system is ready"), "{output}");
    }
    for (host, expected) in [(db1, "postgres\tf"), (db2, "app\tf")] {
        host.sh("echo 'SELECT current_user, pg_is_in_recovery()' > /root/query.sql")?;
        let output = host.sh("clusterctl query -o tsv --file /root/query.sql")?;
        ensure!(output.contains(expected), "{output}");
    }

    db1.power_off()?;
    wait_until("the application writes again", WAIT_TIMEOUT, || {
        let written = application.sql("INSERT INTO orders SELECT 0 EXCEPT TABLE orders");
        written.map_err(|error| format!("{error:#}"))
    })?;
    assert_eq!(application.sql("SELECT count(*) FROM orders")?, "1001");
    db2.sh("clusterctl list")?;

    // After a reboot, Debian's own service must not start a server beside the member's.
    db1.power_on()?;
    db1.sh("clusterctl wait --healthy --timeout 2min")?;
    let standby = "SELECT pg_is_in_recovery(), count(*) FROM orders";
    let answer = db1.sh(&format!(
        "cd /; sudo -u postgres psql -At app -c '{standby}' 2>&1"
    ))?;
    assert_eq!(answer.trim(), "t|1001");
    machines.finish()
}

/// A client on another machine of the hosts' network.
struct Application<'a> {
    machines: &'a Machines,
    connection: String,
    password: String,
}

impl Application<'_> {
    fn sql(&self, statement: &str) -> Result<String> {
        let mut psql = self.machines.outside("psql");
        psql.args(["-XAt", "-c", statement, &self.connection])
            .env("PGPASSWORD", &self.password)
            .env("PGCONNECT_TIMEOUT", "2");
        Ok(Host::run(psql)?.trim().to_owned())
    }
}

/// Fails unless the README has the commands that the scenarios run for it.
pub fn require_commands() -> Result<()> {
    let readme = Runbook::read("../README.md")?.section("Install")?;
    [INSTALL, INIT, JOIN, STATUS]
        .iter()
        .try_for_each(|command| readme.require_text(command))
}

/// [`JOIN`] with the string that `init` printed.
pub fn join_command(printed: &str) -> Result<String> {
    ensure!(
        !printed.contains("join matriarch_"),
        "the string is an argument: {printed}"
    );
    let string = printed
        .split_whitespace()
        .find(|word| word.starts_with("matriarch_join"));
    let string = string.with_context(|| format!("no join string was printed: {printed}"))?;
    Ok(format!("echo {string} | {JOIN}"))
}

fn connection_string(text: &str) -> Result<String> {
    let line = text
        .lines()
        .find(|line| line.contains("target_session_attrs"));
    let line = line.with_context(|| format!("no connection string was printed: {text}"))?;
    Ok(line.trim().to_owned())
}

/// Only a real start finds that the socket's lock file cannot be created.
fn a_start_failure_is_reported(host: &Machine, join: &str) -> Result<()> {
    let obstacle = "/var/run/postgresql/.s.PGSQL.5432.lock";
    host.sh(&format!(
        "pg_dropcluster --stop $(ls /etc/postgresql) main && mkdir {obstacle}"
    ))?;
    let output = host.sh(&format!("! {join} --timeout 2min 2>&1"))?;
    ensure!(
        output.contains("cannot start") && output.contains(obstacle),
        "{output}"
    );
    host.sh(&format!("rmdir {obstacle}")).map(drop)
}
