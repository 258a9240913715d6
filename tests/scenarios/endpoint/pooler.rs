//! PgBouncer is paused around switchovers and restarts of the primary. Uses real PgBouncer and
//! HAProxy with the shipped configurations.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::cluster::member::{chown_to_postgres, signal};
use cluster_tests::services::haproxy::Proxy;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use jiff::Timestamp;
use nix::sys::signal::Signal;

pub(crate) const ADMIN_PASSWORD: &str = "told-to-pause";
/// PgBouncer's address on the clients' host.
const ADDRESS: &str = "10.77.0.254:6432";
pub(crate) const PORT: &str = "6432";
/// The lines of the shipped configuration that point to HAProxy.
const HAPROXY: &str = "[databases]\n; Route every database through the HAProxy on this host.\n* = host=127.0.0.1 port=5000\n";
/// A multi-statement transaction, so that most switchovers interrupt some.
const SCRIPT: &str = "\\set row random(1, 1000)\nBEGIN;\nUPDATE counted SET n = n + 1 WHERE id = :row;\n\
     SELECT n FROM counted WHERE id = :row;\nEND;\n";

fn wanted(name: &str, limit: &str) -> ClusterBuilder {
    ClusterBuilder::new(name).config(&format!(
        "\n[pgbouncer]\naddresses = [\"{ADDRESS}\"]\nuser = \"clusterd\"\npassword = \"{ADMIN_PASSWORD}\"\n\
         pause_limit = \"{limit}\"\n"
    ))
}

pub(crate) struct Pooler {
    child: Child,
    folder: PathBuf,
}

impl Pooler {
    /// Starts PgBouncer with the shipped file, local paths and this pool mode.
    fn start(cluster: &Cluster, pool_mode: &str) -> Result<Pooler> {
        let folder = cluster.folder.join("pgbouncer");
        fs::create_dir(&folder)?;
        let pooler = Pooler::start_on(&cluster.clients, folder, pool_mode, HAPROXY)?;
        wait_until("PgBouncer leads to the primary", WAIT_TIMEOUT, || {
            psql(cluster, "postgres", "SELECT 1")
                .map(drop)
                .map_err(|error| format!("{error:#}"))
        })?;
        Ok(pooler)
    }

    /// Starts PgBouncer on `host`, with `databases` replacing the section that points to HAProxy.
    pub(crate) fn start_on(
        host: &Host,
        folder: PathBuf,
        pool_mode: &str,
        databases: &str,
    ) -> Result<Pooler> {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/pgbouncer.ini");
        let dir = folder.display();
        let text = fs::read_to_string(shipped)?
            .replace(HAPROXY, databases)
            .replace("/etc/pgbouncer/", &format!("{dir}/"))
            .replace("/var/log/postgresql/", &format!("{dir}/"))
            .replace("/var/run/postgresql/", &format!("{dir}/"))
            .replace("unix_socket_dir = /var/run/postgresql", "unix_socket_dir =")
            // Debian 12's PgBouncer lacks this setting.
            .replace("max_db_client_connections =", ";");
        let text = match pool_mode {
            "session" => text,
            // As the file's last comment says.
            _ => {
                text.replace("server_lifetime = 0", "")
                    + &format!("[users]\npostgres = pool_mode={pool_mode}\n")
            }
        };
        fs::write(folder.join("pgbouncer.ini"), text)?;
        let users = format!("\"postgres\" \"{PASSWORD}\"\n\"clusterd\" \"{ADMIN_PASSWORD}\"\n");
        fs::write(folder.join("userlist.txt"), users)?;
        let mut owner = Command::new("chown");
        ensure!(
            owner
                .args(["-R", "postgres"])
                .arg(&folder)
                .status()?
                .success()
        );
        let output = log_file(&folder.join("output"))?;
        let mut command = host.command_as_postgres(Path::new("/usr/sbin/pgbouncer"));
        command
            .arg(folder.join("pgbouncer.ini"))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command.spawn().context("start PgBouncer")?;
        Ok(Pooler { child, folder })
    }

    fn signal(&self, what: Signal) -> Result<()> {
        signal(i32::try_from(self.child.id())?, what)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("pgbouncer.log")).unwrap_or_default()
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn psql(cluster: &Cluster, database: &str, sql: &str) -> Result<String> {
    psql_at(cluster, "127.0.0.1", database, sql)
}

/// Runs a query through the PgBouncer on `host`.
pub(crate) fn psql_at(cluster: &Cluster, host: &str, database: &str, sql: &str) -> Result<String> {
    let (user, password) = match database {
        "pgbouncer" => ("clusterd", ADMIN_PASSWORD),
        _ => ("postgres", PASSWORD),
    };
    let mut psql = cluster.clients.command(Path::new("psql"));
    let conninfo = format!(
        "host={host} port={PORT} user={user} password={password} dbname={database} connect_timeout=10"
    );
    psql.args([&conninfo, "-AtXc", sql]);
    Ok(Host::run(psql)?.trim().to_owned())
}

/// `pgbench -c 8` through the pooler.
struct Load {
    child: Child,
    folder: PathBuf,
}

impl Load {
    fn start(cluster: &Cluster, host: &str) -> Result<Load> {
        let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
        cluster.sql(primary, "CREATE TABLE counted (id int PRIMARY KEY, n int)")?;
        cluster.sql(
            primary,
            "INSERT INTO counted SELECT g, 0 FROM generate_series(1, 1000) g",
        )?;
        let folder = cluster.folder.join("load");
        fs::create_dir(&folder)?;
        fs::write(folder.join("script"), SCRIPT)?;
        let output = log_file(&folder.join("output"))?;
        let program = &cluster.members[0].bin.join("pgbench");
        let mut command = cluster.clients.command(program);
        command
            .args(["-n", "-c", "8", "-j", "2", "-h", host, "-p", PORT])
            .args(["-U", "postgres", "-T", "3600", "-R", "400", "-f"])
            .arg(folder.join("script"))
            .arg("postgres")
            .env("PGPASSWORD", PASSWORD)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command.spawn().context("start pgbench")?;
        let load = Load { child, folder };
        wait_until("transactions", WAIT_TIMEOUT, || {
            match counted(cluster, host) {
                Ok(some) if some > 0 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        Ok(load)
    }

    /// Stops pgbench, checks that no client saw an error, and returns the transaction count.
    fn end(mut self) -> Result<i64> {
        // pgbench treats SIGALRM as the end of `-T`, and finishes its open transactions.
        signal(i32::try_from(self.child.id())?, Signal::SIGALRM)?;
        let status = self.child.wait()?;
        let output = fs::read_to_string(self.folder.join("output"))?;
        ensure!(status.success() && !output.contains("error"), "{output}");
        ensure!(
            output.contains("number of failed transactions: 0"),
            "{output}"
        );
        let line = output
            .lines()
            .find(|line| line.starts_with("number of transactions actually processed: "));
        let count = line.and_then(|line| line.rsplit(' ').next());
        count
            .and_then(|count| count.parse().ok())
            .with_context(|| format!("no count: {output}"))
    }
}

fn counted(cluster: &Cluster, host: &str) -> Result<i64> {
    let sum = psql_at(cluster, host, "postgres", "SELECT sum(n) FROM counted")?;
    Ok(sum.parse()?)
}

/// Whether a query through PgBouncer blocks.
fn is_paused(cluster: &Cluster) -> Result<bool> {
    let mut psql = cluster.clients.command(Path::new("timeout"));
    let conninfo =
        format!("host=127.0.0.1 port={PORT} user=postgres password={PASSWORD} dbname=postgres");
    let status = psql
        .args(["2", "psql", &conninfo, "-AtXc", "SELECT 1"])
        .output()?
        .status;
    // The exit code of `timeout` when the limit expires.
    Ok(status.code() == Some(124))
}

fn log(cluster: &Cluster, member: usize) -> String {
    fs::read_to_string(cluster.members[member].log()).unwrap_or_default()
}

/// Several switchovers and a restart: every acknowledged transaction counts once and none fails.
#[test]
fn clients_of_a_paused_pgbouncer_notice_no_switchover() -> Result<()> {
    let cluster = wanted("pooled", "3s").start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let proxy = Proxy::start(&cluster)?;
    let pooler = Pooler::start(&cluster, "transaction")?;
    switch_over_under_load(&cluster, "127.0.0.1")?;
    drop((pooler, proxy));
    cluster.finish()
}

/// The same with a PgBouncer on a database host, which the local clusterd points at the primary.
#[test]
fn local_pgbouncer_follows_the_primary_and_hides_switchovers() -> Result<()> {
    // The first member's address.
    let host = "10.77.0.1";
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("primary.ini");
    fs::write(&file, "")?;
    chown_to_postgres(dir.path())?;
    let others = format!(
        "\n[pgbouncer]\naddresses = [\"{host}:{PORT}\"]\nuser = \"clusterd\"\npassword = \"{ADMIN_PASSWORD}\"\n"
    );
    let mut cluster = ClusterBuilder::new("pooled-here").config(&others).make()?;
    ensure!(
        cluster.members[0].host.address == host,
        "{}",
        cluster.members[0].host.address
    );
    let own = cluster.members[0].config_file();
    let local = format!(
        "local = \"127.0.0.1:{PORT}\"\ninclude_file = \"{}\"\n",
        file.display()
    );
    let text = fs::read_to_string(&own)?.replace(
        "user = \"clusterd\"\n",
        &format!("user = \"clusterd\"\n{local}"),
    );
    fs::write(own, text)?;
    let folder = cluster.folder.join("pgbouncer");
    fs::create_dir(&folder)?;
    let include = format!("%include {}\n", file.display());
    let pooler = Pooler::start_on(&cluster.members[0].host, folder, "transaction", &include)?;
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_until("PgBouncer leads to the primary", WAIT_TIMEOUT, || {
        psql_at(&cluster, host, "postgres", "SELECT 1")
            .map(drop)
            .map_err(|error| format!("{error:#}"))
    })?;
    switch_over_under_load(&cluster, host)?;

    // After a failover, the first member repoints PgBouncer, so it must not be the one that fails.
    if cluster.wait_replicating(WAIT_TIMEOUT)? == 0 {
        cluster.ctl(&["switchover", "--yes"])?;
        cluster.wait_other_primary(0, WAIT_TIMEOUT)?;
    }
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    let address = "SELECT host(inet_server_addr())";
    wait_until(
        "it leads to the next primary",
        WAIT_TIMEOUT,
        || match psql_at(&cluster, host, "postgres", address) {
            Ok(found) if found == cluster.members[new].host.address => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drop(pooler);
    cluster.finish()
}

fn switch_over_under_load(cluster: &Cluster, host: &str) -> Result<()> {
    let rounds: u32 = std::env::var("SWITCHOVERS")
        .ok()
        .map_or(Ok(4), |it| it.parse())?;
    let load = Load::start(cluster, host)?;
    for round in 0..rounds {
        let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
        let begin = clock();
        // The daemon pauses the poolers, whether or not the command waits.
        match round % 2 {
            0 => cluster.ctl(&["switchover", "--yes"])?,
            _ => cluster.ctl(&["switchover", "--yes", "--no-wait"])?,
        };
        let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
        // New clients are served immediately, so PgBouncer was not resumed too early.
        let before = counted(cluster, host)?;
        wait_until("transactions on the new primary", WAIT_TIMEOUT, || {
            let address = psql_at(cluster, host, "postgres", "SELECT host(inet_server_addr())");
            match (address, counted(cluster, host)) {
                (Ok(address), Ok(now))
                    if now > before && address == cluster.members[new].host.address =>
                {
                    Ok(())
                }
                other => Err(format!("{other:?}")),
            }
        })?;
        println!(
            "round {round}: {:?} until transactions on the new primary",
            clock() - begin
        );
        ensure!(log(cluster, old).contains("PgBouncers are paused"));
    }
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    restart_under_load(cluster, primary, host, || {
        cluster.ctl(&["restart", &cluster.members[primary].name, "--yes"])
    })?;
    let done = load.end()?;
    let counted = counted(cluster, host)?;
    ensure!(counted == done, "{counted} counted, {done} acknowledged");
    println!("{done} transactions over {rounds} switchovers and a restart, none failed");
    Ok(())
}

/// Calls `restart`, and waits until `primary` has a new postmaster that the load writes to.
fn restart_under_load<T>(
    cluster: &Cluster,
    primary: usize,
    host: &str,
    restart: impl FnOnce() -> Result<T>,
) -> Result<()> {
    let old = cluster.members[primary].postmaster_pid()?;
    restart()?;
    wait_until("a new postmaster", WAIT_TIMEOUT, || {
        match cluster.members[primary].postmaster_pid() {
            Ok(pid) if pid != old => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    wait_for_marker(cluster, primary, false)?;
    let before = counted(cluster, host)?;
    wait_until(
        "transactions after the restart",
        WAIT_TIMEOUT,
        || match counted(cluster, host) {
            Ok(now) if now > before => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )
}

/// Waits until the member's record of a pause exists, or is gone.
fn wait_for_marker(cluster: &Cluster, member: usize, exists: bool) -> Result<()> {
    let marker = cluster.members[member]
        .state_dir()
        .join("pgbouncers-paused");
    wait_until("the pause marker file", WAIT_TIMEOUT, || {
        if marker.exists() == exists {
            Ok(())
        } else {
            Err(format!("{} exists: {}", marker.display(), !exists))
        }
    })
}

/// An open transaction through PgBouncer, which PAUSE waits for.
struct OpenTransaction(Child);

impl OpenTransaction {
    fn begin(cluster: &Cluster) -> Result<OpenTransaction> {
        let conninfo = format!(
            "host=127.0.0.1 port={PORT} user=postgres password={PASSWORD} dbname=postgres \
             connect_timeout=10"
        );
        let mut psql = cluster.clients.command(Path::new("psql"));
        psql.args([&conninfo, "-AtXq", "-v", "ON_ERROR_STOP=1"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut transaction = OpenTransaction(psql.spawn().context("start psql")?);
        transaction.send("BEGIN; SELECT 'begun';")?;
        let output = transaction.0.stdout.as_mut().context("no stdout pipe")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        ensure!(line.trim() == "begun", "{line}");
        Ok(transaction)
    }

    fn send(&mut self, sql: &str) -> Result<()> {
        let input = self.0.stdin.as_mut().context("no stdin pipe")?;
        Ok(writeln!(input, "{sql}")?)
    }

    fn commit(mut self) -> Result<()> {
        self.send("COMMIT;")?;
        // `wait` closes stdin, which ends psql.
        ensure!(self.0.wait()?.success(), "the open transaction failed");
        Ok(())
    }
}

/// A single member cannot switch over, so every restart is in place. PgBouncer points directly at
/// it, so no load balancer's delay hides a RESUME that comes too early.
#[test]
fn clients_of_a_paused_pgbouncer_notice_no_restart_of_the_primary() -> Result<()> {
    let host = "127.0.0.1";
    let mut cluster = wanted("pooled-restart", "10s").members(1, 0).start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let name = cluster.members[0].name.clone();
    let folder = cluster.folder.join("pgbouncer");
    fs::create_dir(&folder)?;
    let address = &cluster.members[0].host.address;
    let direct = format!("[databases]\n* = host={address} port=5432\n");
    let pooler = Pooler::start_on(&cluster.clients, folder, "transaction", &direct)?;
    wait_until("PgBouncer leads to the primary", WAIT_TIMEOUT, || {
        psql(&cluster, "postgres", "SELECT 1").map_err(|error| format!("{error:#}"))
    })?;
    let load = Load::start(&cluster, host)?;

    restart_under_load(&cluster, 0, host, || {
        let reply = cluster.send(0, "POST", "/restart", "{}")?;
        ensure!(reply.status == 200, "{}", reply.body);
        Ok(())
    })?;

    // A rolling restart that lowers a parameter, which restarts the primary in place.
    cluster.ctl(&["settings", "set", "parameters.max_connections=60"])?;
    wait_until("a restart is pending", WAIT_TIMEOUT, || {
        match cluster.get(0, "/patroni") {
            Ok(reply) if reply.json()["pending_restart"] == true => Ok(()),
            Ok(reply) => Err(reply.body),
            Err(error) => Err(format!("{error:#}")),
        }
    })?;
    restart_under_load(&cluster, 0, host, || {
        cluster.ctl(&["restart", "--pending", "--yes"])
    })?;
    ensure!(psql(&cluster, "postgres", "SHOW max_connections")? == "60");

    // A scheduled restart times out while PAUSE waits, and the shutdown follows nevertheless.
    restart_under_load(&cluster, 0, host, || {
        let transaction = OpenTransaction::begin(&cluster)?;
        let at = (Timestamp::now() + Duration::from_secs(5)).to_string();
        let restart = ["restart", &name, "--yes", "--limit", "2s"];
        cluster.ctl(&[&restart[..], &["--scheduled", at.as_str()]].concat())?;
        wait_until("the request times out", WAIT_TIMEOUT, || {
            match cluster.ctl(&["history", "-o", "json"]) {
                Ok(history) if history.contains("timed out after 2 s") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        transaction.commit()
    })?;
    let done = load.end()?;
    let counted = counted(&cluster, host)?;
    ensure!(counted == done, "{counted} counted, {done} acknowledged");

    // The daemon dies between PAUSE and the shutdown. Its successor restarts and resumes.
    let old = cluster.members[0].postmaster_pid()?;
    let transaction = OpenTransaction::begin(&cluster)?;
    let pauses = pooler.log().matches("PAUSE command issued").count();
    let mut restart = cluster.ctl_command(&["restart", &name, "--yes"])?.spawn()?;
    let paused = wait_until("another PAUSE", WAIT_TIMEOUT, || {
        let is_issued = pooler.log().matches("PAUSE command issued").count() > pauses;
        is_issued.then_some(()).ok_or("not logged".to_owned())
    });
    restart.kill()?;
    restart.wait()?;
    paused?;
    cluster.members[0].kill_daemon()?;
    transaction.commit()?;
    wait_for_marker(&cluster, 0, true)?;
    cluster.members[0].start()?;
    wait_until("a new postmaster", WAIT_TIMEOUT, || {
        match cluster.members[0].postmaster_pid() {
            Ok(pid) if pid != old => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_for_marker(&cluster, 0, false)?;
    ensure!(psql(&cluster, "postgres", "SELECT 1")? == "1");
    drop(pooler);
    cluster.finish()
}

/// A hanging PgBouncer delays a switchover by at most the limit and is resumed when it responds
/// again. If the daemon dies while PgBouncer is paused, its successor resumes it.
#[test]
fn pgbouncer_is_resumed_after_a_hang_or_daemon_crash() -> Result<()> {
    let mut cluster = wanted("resumed", "2s").start()?;
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let proxy = Proxy::start(&cluster)?;
    let pooler = Pooler::start(&cluster, "transaction")?;
    pooler.signal(Signal::SIGSTOP)?;
    let begin = clock();
    cluster.ctl(&["switchover", "--yes"])?;
    let took = clock() - begin;
    ensure!(took < Duration::from_secs(8), "{took:?}");
    ensure!(log(&cluster, first).contains("could not pause PgBouncer"));
    pooler.signal(Signal::SIGCONT)?;
    let wait_resumed = |cluster: &Cluster| {
        wait_until("PgBouncer is resumed", WAIT_TIMEOUT, || {
            match (is_paused(cluster), psql(cluster, "postgres", "SELECT 1")) {
                (Ok(false), Ok(_)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    wait_resumed(&cluster)?;
    wait_for_marker(&cluster, first, false)?;

    // The daemon dies between PAUSE and RESUME, leaving its marker file.
    let second = cluster.wait_replicating(WAIT_TIMEOUT)?;
    // A new primary sends one RESUME after a delay, which would undo the PAUSE below.
    wait_until("the new primary's RESUME", WAIT_TIMEOUT, || {
        let is_sent = log(&cluster, second).contains("pause left by the previous primary");
        is_sent.then_some(()).ok_or("not logged".to_owned())
    })?;
    psql(&cluster, "pgbouncer", "PAUSE")?;
    ensure!(is_paused(&cluster)?);
    cluster.members[second].kill_daemon()?;
    let marker = cluster.members[second]
        .state_dir()
        .join("pgbouncers-paused");
    fs::write(marker, "0123456789abcdef")?;
    cluster.members[second].start()?;
    wait_resumed(&cluster)?;
    wait_for_marker(&cluster, second, false)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(!pooler.log().is_empty());
    // The old primary's host dies while PgBouncer is paused.
    let third = cluster.wait_replicating(WAIT_TIMEOUT)?;
    psql(&cluster, "pgbouncer", "PAUSE")?;
    ensure!(is_paused(&cluster)?);
    cluster.members[third].kill_host()?;
    cluster.wait_other_primary(third, WAIT_TIMEOUT)?;
    wait_resumed(&cluster)?;
    cluster.members[third].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drop((pooler, proxy));
    cluster.finish()
}

/// With the shipped file as it is, a transaction may commit, an idle session is closed without
/// delaying the switchover, and a new client is held.
#[test]
fn sessions_of_a_paused_pgbouncer_end_between_transactions() -> Result<()> {
    let cluster = wanted("session-pool", "10s").start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let proxy = Proxy::start(&cluster)?;
    let pooler = Pooler::start(&cluster, "session")?;
    let (mut idle, open) = (
        OpenTransaction::begin(&cluster)?,
        OpenTransaction::begin(&cluster)?,
    );
    idle.send("COMMIT;")?;
    cluster.ctl(&["switchover", "--yes", "--no-wait"])?;
    wait_until("only the open transaction is left", WAIT_TIMEOUT, || {
        let sessions =
            "SELECT state FROM pg_stat_activity WHERE query ~ '^(COMMIT|SELECT .begun.);'";
        match cluster.sql(old, sessions) {
            Ok(states) if states == ["idle in transaction"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    open.commit()?;
    let address = psql(&cluster, "postgres", "SELECT host(inet_server_addr())")?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    ensure!(address == cluster.members[new].host.address, "{address}");
    idle.send("SELECT 1;")?;
    ensure!(!idle.0.wait()?.success(), "the session was moved");
    drop((pooler, proxy));
    cluster.finish()
}
