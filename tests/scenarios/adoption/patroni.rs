//! Migrates a running Patroni and etcd cluster under load, with `import-patroni` and a takeover: no
//! acknowledged row is lost, there is one short outage, and the data directories are kept.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Child;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer;
use cluster_tests::clients::writer::{Writers, clock, require_no_overlap};
use cluster_tests::cluster::config::{PASSWORD, SECRET, TOKEN};
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::cluster::member::signal;
use cluster_tests::cluster::write_private;
use cluster_tests::services::patroni::{Patroni, name};
use cluster_tests::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT, orphans, programs, wait_until};
use nix::sys::signal::Signal;
use std::time::Duration;

use super::takeover::{LONG, reported_outage};
use crate::drill::LONGEST_OUTAGE;

/// A marker file that a clone of the data directory would lack.
const MARK: &str = "only-here";

/// A typical `bootstrap.dcs`. `max_connections` and similar parameters are not in PostgreSQL's
/// files: Patroni passes them as server arguments.
const DYNAMIC: &str = r#"    ttl: 20
    loop_wait: 1
    retry_timeout: 5
    maximum_lag_on_failover: 1048576
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        max_connections: 87
        max_worker_processes: 9
        max_prepared_transactions: 5
        wal_log_hints: "on"
        archive_mode: "on"
        archive_command: /bin/true
        work_mem: 7MB
    slots:
      of_reports: {type: physical}"#;

/// The follow-up command for the slot, as the import prints it.
const AFTERWARDS: &str = "clusterctl settings set slots.of_reports=physical";

/// Further `postgresql` keys in each host's file.
const OWN: &str = r#"  parameters:
    unix_socket_directories: '..'
    dynamic_shared_memory_type: mmap
    shared_preload_libraries: pg_stat_statements
    random_page_cost: 1.5
  pg_hba:
  - local all all peer
  - local replication all peer
  - host replication replicator 0.0.0.0/0 scram-sha-256
  - host all app_reader 192.0.2.0/24 scram-sha-256
  - host all all 0.0.0.0/0 scram-sha-256
  callbacks:
    on_role_change: /bin/true
  use_unix_socket: true"#;

/// Paths that load balancers request.
const PATHS: [&str; 11] = [
    "/",
    "/primary",
    "/leader",
    "/read-write",
    "/replica",
    "/read-only",
    "/replica?lag=10MB",
    "/health",
    "/liveness",
    "/readiness",
    "/cluster",
];

type Codes = BTreeMap<(usize, &'static str), u16>;

fn codes(cluster: &Cluster) -> Result<Codes> {
    let mut found = BTreeMap::new();
    for index in 0..cluster.members.len() {
        for path in PATHS {
            found.insert((index, path), cluster.get(index, path)?.status);
        }
    }
    Ok(found)
}

/// The status codes once Patroni, which polls every few seconds, sees that its standbys have caught
/// up.
fn settled(cluster: &Cluster) -> Result<Codes> {
    wait_until("Patroni's standbys have caught up", WAIT_TIMEOUT, || {
        let found = codes(cluster).map_err(|error| format!("{error:#}"))?;
        let places = 0..cluster.members.len();
        let is_in_time = |index: &usize| found[&(*index, "/replica?lag=10MB")] == 200;
        match places.filter(is_in_time).count() {
            2 => Ok(found),
            _ => Err(format!("{found:?}")),
        }
    })
}

/// The inode and marker of a data directory, which the migration must preserve.
fn identity_of(member: &Member) -> Result<(u64, String)> {
    let mark = fs::read_to_string(member.data_dir().join(MARK))?;
    Ok((member.data_dir().metadata()?.ino(), mark))
}

/// Step 1: `show-config`, then `import-patroni` on every host. Returns each host's list of
/// unconverted settings.
fn make_configs(cluster: &Cluster, patroni: &Patroni) -> Result<Vec<String>> {
    let dynamic = cluster.folder.join("dynamic.yml");
    fs::write(&dynamic, patroni.ctl(&["show-config"])?)?;
    let all = cluster.members.iter().enumerate();
    let all: Vec<String> = all
        .map(|(index, member)| format!("{}={}", name(index), member.host.address))
        .collect();
    let mut left = Vec::new();
    for (index, member) in cluster.members.iter().enumerate() {
        let output = member.folder.join("clusterd-config");
        let mut import = member.host.command(&programs::binary_path("clusterctl")?);
        import.arg("import-patroni").arg(patroni.file(index));
        import.arg("--dynamic").arg(&dynamic);
        import.args(["--members", &all.join(",")]);
        import.arg("--folder").arg(&output);
        let text = Host::run(import)?;
        ensure!(!text.contains(PASSWORD), "a password is shown: {text}");
        left.push(fs::read_to_string(output.join("not-carried-over.txt"))?);
    }
    Ok(left)
}

/// Step 2. The hosts of this test share one file system, so each has its own `/etc/clusterd`,
/// `/run/clusterd` and `/var/lib/clusterd`; nothing else of the file is changed.
fn put_files(member: &Member) -> Result<()> {
    let made = member.folder.join("clusterd-config");
    let folder = member.folder.display();
    for entry in fs::read_dir(&made)? {
        let name = entry?.file_name();
        let text = fs::read_to_string(made.join(&name))?
            .replace("/etc/clusterd/", &format!("{folder}/"))
            .replace("/run/clusterd/", &format!("{folder}/"));
        let text = match name.to_str() {
            Some("clusterd.toml") => {
                let state = member.state_dir().display().to_string();
                // Patroni's clients in this test use plain HTTP.
                let text = text.replace("[security]\n", "[security]\nbuiltin_tls = false\n");
                text.replacen(
                    "\nname = ",
                    &format!("\nstate_dir = \"{state}\"\nname = "),
                    1,
                )
            }
            _ => text,
        };
        write_private(&member.folder.join(name), &text)?;
    }
    write_private(&member.folder.join("cluster-secret"), SECRET)?;
    write_private(&member.folder.join("admin-token"), TOKEN)?;
    let (is_good, output) = member.run_daemon(&["--check-config"])?;
    ensure!(is_good, "{}: {output}", member.name);
    Ok(())
}

/// Starts the guard as its unit would; it waits until there is a server to guard.
fn start_guard(member: &Member) -> Result<Child> {
    let log = log_file(&member.folder.join("guard.log"))?;
    let mut guard = member
        .host
        .command(&programs::binary_path("clusterd-guard")?);
    guard.arg("--socket").arg(member.folder.join("guard.sock"));
    guard.arg("--data-dir").arg(member.data_dir());
    let record = member.state_dir().join("member.json");
    guard.arg("--member-record").arg(record);
    guard.args(["--user", "postgres"]).stderr(log);
    orphans::spawn(&mut guard).context("a guard")
}

/// Step 4: a paused Patroni leaves PostgreSQL running when it exits. The primary's stops last.
fn detach_patroni(cluster: &Cluster, patroni: &mut Patroni, order: &[usize]) -> Result<()> {
    let before = postmasters(cluster)?;
    patroni.ctl(&["pause", "--wait"])?;
    for index in order {
        patroni.stop_on(*index)?;
    }
    let after = postmasters(cluster)?;
    ensure!(
        before == after,
        "PostgreSQL was restarted: {before:?} {after:?}"
    );
    Ok(())
}

fn postmasters(cluster: &Cluster) -> Result<Vec<i32>> {
    cluster.members.iter().map(Member::postmaster_pid).collect()
}

fn wait_writing(writers: &Writers) -> Result<()> {
    let since = clock();
    wait_until("the writers are writing", WAIT_TIMEOUT, || {
        let newest = writers.newest_after(since);
        newest.map(drop).ok_or_else(|| "no row since".to_owned())
    })
}

/// Creates data, a role, a changed setting and a past switchover. Returns the primary.
fn fill(cluster: &Cluster, patroni: &Patroni) -> Result<usize> {
    for sql in [
        "CREATE TABLE kept AS SELECT g AS number FROM generate_series(1, 200000) g",
        "CREATE ROLE app_reader LOGIN PASSWORD 'of-the-app'",
        "CREATE EXTENSION pg_stat_statements",
    ] {
        cluster.sql(0, sql)?;
    }
    let changed = "postgresql.parameters.work_mem=9MB";
    patroni.ctl(&["edit-config", "--force", "-q", "--set", changed])?;
    // Only the synchronous standby can be the candidate.
    let next = wait_until("a synchronous standby", WAIT_TIMEOUT, || {
        let is_it = |index: &usize| {
            cluster
                .get(*index, "/sync")
                .is_ok_and(|it| it.status == 200)
        };
        (1..3).find(is_it).ok_or_else(|| cluster.describe())
    })?;
    let (from, to) = (name(0), name(next));
    let words = ["switchover", "--leader", &from, "--candidate", &to];
    let output = patroni.ctl(&[&words[..], &["--force"]].concat())?;
    ensure!(output.contains("Successfully switched over"), "{output}");
    cluster.wait_other_primary(0, WAIT_TIMEOUT)?;
    let primary = patroni.wait_streaming(cluster)?;
    for index in 0..cluster.members.len() {
        shows(cluster, index, "SHOW work_mem", "9MB")?;
        let member = &cluster.members[index];
        fs::write(member.data_dir().join(MARK), &member.name)?;
    }
    Ok(primary)
}

fn shows(cluster: &Cluster, index: usize, sql: &str, wanted: &str) -> Result<()> {
    wait_until(sql, WAIT_TIMEOUT, || match cluster.sql(index, sql) {
        Ok(found) if found == [wanted] => Ok(()),
        other => Err(format!("on member {index}: {other:?}")),
    })
}

/// Checks that the imported settings and the server's own are in force.
fn has_everything(cluster: &Cluster, index: usize) -> Result<()> {
    let rule =
        "SELECT (count(*) > 0)::text FROM pg_hba_file_rules WHERE user_name = '{app_reader}'";
    for (sql, wanted) in [
        ("SELECT count(*)::text FROM kept", "200000"),
        ("SHOW work_mem", "9MB"),
        ("SHOW random_page_cost", "1.5"),
        ("SHOW max_connections", "87"),
        ("SHOW max_worker_processes", "9"),
        ("SHOW max_prepared_transactions", "5"),
        ("SHOW shared_preload_libraries", "pg_stat_statements"),
        ("SHOW wal_log_hints", "on"),
        (rule, "true"),
    ] {
        shows(cluster, index, sql, wanted)?;
    }
    Ok(())
}

#[test]
fn running_patroni_cluster_migrates_by_the_documented_steps() -> Result<()> {
    let mut cluster = ClusterBuilder::new("patroni").make()?;
    let mut patroni = Patroni::start(&cluster, DYNAMIC, OWN)?;
    let primary = fill(&cluster, &patroni)?;
    let order: Vec<usize> = (0..3)
        .filter(|it| *it != primary)
        .chain([primary])
        .collect();
    let member = |index: usize| &cluster.members[index];
    cluster.sql(primary, writer::TABLE)?;
    let mut options = cluster.writer_options(2);
    // Password authentication is slow in unoptimized builds.
    options.connect_timeout = Duration::from_secs(2);
    let writers = cluster.writers(&options);
    wait_writing(&writers)?;
    let (theirs, servers) = (settled(&cluster)?, postmasters(&cluster)?);
    let identities: Vec<_> = cluster
        .members
        .iter()
        .map(identity_of)
        .collect::<Result<_>>()?;

    // Steps 1 and 2: write the files while Patroni runs.
    for left in make_configs(&cluster, &patroni)? {
        for word in [
            "archive_command (shared)",
            "postgresql.callbacks",
            AFTERWARDS,
            "`..` is not an absolute path",
        ] {
            ensure!(left.contains(word), "nothing about {word:?}: {left}");
        }
    }

    for member in &cluster.members {
        put_files(member)?;
    }
    // Step 3: a dry run while Patroni is still in control.
    for index in &order {
        let (is_possible, output) = member(*index).run_daemon(&["--take-over", "--dry-run"])?;

        ensure!(is_possible, "{}: {output}", member(*index).name);
        // This is a server argument that is in none of its files.
        ensure!(output.contains("max_worker_processes = '9'"), "{output}");
    }
    // Step 4, its rollback, and step 4 again.
    detach_patroni(&cluster, &mut patroni, &order)?;
    for index in 0..3 {
        patroni.start_on(index)?;
    }
    wait_until("Patroni answers again", WAIT_TIMEOUT, || {
        let answers = (0..3).map(|index| cluster.get(index, "/patroni"));
        answers
            .collect::<Result<Vec<_>>>()
            .map_err(|error| format!("{error:#}"))
    })?;
    patroni.ctl(&["resume", "--wait"])?;
    ensure!(
        patroni.wait_streaming(&cluster)? == primary,
        "the primary changed"
    );
    wait_until("Patroni's answers", WAIT_TIMEOUT, || {
        let now = codes(&cluster).map_err(|error| format!("{error:#}"))?;
        if now == theirs {
            Ok(())
        } else {
            Err(format!("{now:?}, not {theirs:?}"))
        }
    })?;
    detach_patroni(&cluster, &mut patroni, &order)?;
    ensure!(
        postmasters(&cluster)? == servers,
        "PostgreSQL was restarted"
    );
    wait_writing(&writers)?;

    // Step 5: the standbys first, the primary last.
    let began = clock();
    let mut guards = Vec::new();
    for index in &order {
        guards.push(start_guard(&cluster.members[*index])?);
        cluster.members[*index].start_with(&["--take-over", "--yes"])?;
    }
    ensure!(
        cluster.wait_replicating(LONG)? == primary,
        "the primary changed"
    );
    cluster.ctl(&["wait", "--healthy", "--timeout", "1min"])?;
    wait_writing(&writers)?;
    patroni.stop_etcd()?;
    wait_writing(&writers)?;
    let until = clock();
    let history = writers.stop();
    require_no_overlap(&history)?;

    let (reported_gap, outage) = (
        reported_outage(&cluster.members[primary])?,
        history.outage(began, until),
    );
    let gaps = history.gaps(began, until, reported_gap.mul_f64(0.9));
    let rows = history.rows.len();
    let mut missing = 0;
    for index in 0..3 {
        missing += cluster.missing(index, &history)?.len();
    }
    eprintln!(
        "moved: rows={rows} missing={missing} outage_ms={} told_ms={} gaps={gaps:?}",
        outage.as_millis(),
        reported_gap.as_millis()
    );
    ensure!(missing == 0, "rows are lost");
    ensure!(gaps.len() == 1, "not one outage: {gaps:?}");
    ensure!(outage < LONGEST_OUTAGE, "an outage of {outage:?}");

    // The same directories, started once by clusterd, with the imported settings.
    for (index, before) in identities.iter().enumerate() {
        let member = &cluster.members[index];
        ensure!(identity_of(member)? == *before, "another directory");
        let log = fs::read_to_string(member.state_dir().join("postgres/postgresql.log"))?;
        let starts = log.matches("starting PostgreSQL").count();
        ensure!(starts == 1, "{} was started {starts} times", member.name);
        has_everything(&cluster, index)?;
    }
    wait_until("Patroni's answers, from us", WAIT_TIMEOUT, || {
        let ours = codes(&cluster).map_err(|error| format!("{error:#}"))?;
        let differ: Vec<_> = theirs
            .iter()
            .filter(|(at, code)| ours[*at] != **code)
            .collect();
        if differ.is_empty() {
            Ok(())
        } else {
            Err(format!("were {differ:?}"))
        }
    })?;
    let words: Vec<&str> = AFTERWARDS.split(' ').skip(1).chain(["--yes"]).collect();
    cluster.ctl(&words)?;
    // An imported setting can be changed like any other.
    cluster.ctl(&["settings", "set", "parameters.work_mem=11MB", "--yes"])?;
    for index in 0..3 {
        shows(&cluster, index, "SHOW work_mem", "11MB")?;
    }
    // Step 7: drop Patroni's own slots; a permanent one stays.
    let slots = "SELECT slot_name::text FROM pg_replication_slots \
                 WHERE slot_name NOT LIKE 'clusterd%' AND NOT active ORDER BY 1";
    let mut theirs: Vec<String> = order[..2].iter().map(|index| name(*index)).collect();
    theirs.sort();
    let mut found = cluster.sql(primary, slots)?;
    found.sort();
    ensure!(
        found == [&["of_reports".to_owned()], &theirs[..]].concat(),
        "other slots than Patroni's: {found:?}"
    );
    let drop_theirs = format!(
        "SELECT pg_drop_replication_slot(slot_name)::text FROM pg_replication_slots \
         WHERE slot_type = 'physical' AND NOT active AND slot_name IN ('{}')",
        theirs.join("', '")
    );
    cluster.sql(primary, &drop_theirs)?;
    for index in 0..3 {
        shows(&cluster, index, slots, "of_reports")?;
    }
    cluster.ctl(&["switchover", "--to", "pg-1", "--yes"])?;
    ensure!(cluster.wait_replicating(LONG)? == 0, "the primary changed");
    ensure!(cluster.missing(0, &history)?.is_empty(), "rows are lost");
    for member in &mut cluster.members {
        member.terminate_daemon()?;
    }
    for guard in &mut guards {
        signal(i32::try_from(guard.id())?, Signal::SIGTERM)?;
        guard.wait()?;
    }
    drop(patroni);
    cluster.finish()
}
