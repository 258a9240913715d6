//! Recovers a survivor that missed a change of primary, from each kind of WAL archive.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{POSTGRES_PORT, chown_to_postgres};
use cluster_tests::production::Profile;
use cluster_tests::{Cluster, ClusterBuilder, Cut, Runbook, WAIT_TIMEOUT, wait_until};

use super::{
    COUNT, DRY_RUN, RECOVER, SUPERSEDED, require_failure, runbook, wait_for_value,
    wait_until_superseded,
};

const PRUNE: &str = "clusterd-backup prune --repository REPOSITORY --keep-window WINDOW --yes";
const REPLAYED: &str = "it is replayed from the archive";
const TIMELINE: &str = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";

/// The members of a cluster that has lost its majority.
struct Loss {
    survivor: usize,
    lost: [usize; 2],
    /// The last timeline of the lost members, as hexadecimal digits.
    timeline: Vec<String>,
    book: Runbook,
}

fn text(error: anyhow::Error) -> String {
    format!("{error:#}")
}

/// Creates 100 rows on every member, and returns the primary.
fn fill(cluster: &Cluster) -> Result<usize> {
    let primary = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let create = "CREATE TABLE kept AS SELECT generate_series(1, 100) AS id";
    cluster.sql(primary, create)?;
    for member in 0..3 {
        wait_for_value(cluster, member, COUNT, "100")?;
    }
    Ok(primary)
}

/// Archives 100 more rows on `primary`, loses both running members and starts the survivor.
fn lose_majority(cluster: &mut Cluster, primary: usize, survivor: usize) -> Result<Loss> {
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(1, 100)")?;
    cluster.wait_archived()?;
    let timeline = cluster.sql(primary, TIMELINE)?;
    let lost = [primary, 3 - primary - survivor];
    for member in lost {
        cluster.members[member].kill_host()?;
    }
    cluster.members[survivor].start()?;
    let book = runbook(cluster, &lost)?;
    Ok(Loss {
        survivor,
        lost,
        timeline,
        book,
    })
}

/// While the survivor is down, the others archive 100 rows on each side of a switchover.
fn miss_switchover(cluster: &mut Cluster) -> Result<Loss> {
    let old = fill(cluster)?;
    let (survivor, new) = ((old + 1) % 3, (old + 2) % 3);
    cluster.members[survivor].kill_host()?;
    cluster.sql(old, "INSERT INTO kept SELECT generate_series(1, 100)")?;
    cluster.wait_archived()?;
    let name = cluster.members[new].name.clone();
    wait_until("the switchover", 2 * WAIT_TIMEOUT, || {
        if cluster.primaries() == [new] {
            return Ok(());
        }
        let result = cluster.ctl(&["switchover", "--to", &name, "--yes"]);
        Err(format!("{result:?}"))
    })?;
    lose_majority(cluster, new, survivor)
}

/// Repeats the dry run until the survivor has started, and its output or error contains `wanted`.
fn wait_for_plan(cluster: &Cluster, loss: &Loss, wanted: &str) -> Result<String> {
    wait_until(wanted, 2 * WAIT_TIMEOUT, || {
        let output = loss.book.run(cluster, DRY_RUN, &[]).unwrap_or_else(text);
        if output.contains(wanted) {
            Ok(output)
        } else {
            Err(output)
        }
    })
}

fn require_recovered(cluster: &Cluster, loss: &Loss, rows: &str) -> Result<()> {
    wait_for_value(cluster, loss.survivor, COUNT, rows).context("the recovered rows")?;
    cluster.sql(loss.survivor, "INSERT INTO kept VALUES (0)")?;
    let timeline = cluster.sql(loss.survivor, TIMELINE)?;
    ensure!(timeline > loss.timeline, "{timeline:?} is not new");
    Ok(())
}

/// The generation that a refused prune asks for.
fn requested_generation(refusal: &str) -> Result<String> {
    let (_, rest) = refusal
        .split_once("repeat the command with --generation ")
        .with_context(|| format!("the prune was not refused: {refusal}"))?;
    let generation = rest.split_whitespace().next();
    Ok(generation.context("no generation")?.to_owned())
}

/// Checks that a prune needs the latest generation. `extra` are further arguments of each attempt.
fn require_fenced_prune(cluster: &Cluster, book: &mut Runbook, extra: &[&str]) -> Result<()> {
    book.set("REPOSITORY", &cluster.repository_arguments()[1]);
    book.set("WINDOW", "1ms");
    let prune = |more: &[&str]| book.run(cluster, PRUNE, &[extra, more].concat());
    let generation = requested_generation(&prune(&[]).unwrap_or_else(text))?;
    let (id, _) = generation.split_once('/').context("no cluster id")?;
    let earlier = format!("{id}/0000000000000001");
    require_failure(prune(&["--generation", &earlier]), 1, "a later generation")?;
    prune(&["--generation", &generation]).map(drop)
}

fn newest_history(cluster: &Cluster, member: usize) -> Result<Option<String>> {
    let mut newest = None;
    for entry in fs::read_dir(cluster.members[member].data_dir().join("pg_wal"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        newest = newest.max(Some(name).filter(|name| name.ends_with(".history")));
    }
    Ok(newest)
}

/// The lost hosts start behind a partition, which ends for both at once.
fn return_together(cluster: &mut Cluster, lost: [usize; 2]) -> Result<()> {
    let newest = |cluster: &Cluster| -> Result<_> {
        Ok(newest_history(cluster, lost[0])?.max(newest_history(cluster, lost[1])?))
    };
    let starts = |cluster: &Cluster, member: usize| {
        let log = fs::read_to_string(cluster.members[member].log()).unwrap_or_default();
        log.matches("clusterd is ready").count()
    };
    let before = newest(cluster)?;
    for member in lost {
        let earlier = starts(cluster, member);
        cluster.isolate(member)?;
        cluster.members[member].start()?;
        wait_until("the lost host starts", WAIT_TIMEOUT, || {
            let is_ready = starts(cluster, member) > earlier;
            is_ready.then_some(()).ok_or_else(|| "not yet".to_owned())
        })?;
    }
    for member in lost {
        cluster.members[member].heal()?;
    }
    for member in lost {
        wait_until_superseded(cluster, member, 1)?;
    }
    ensure!(newest(cluster)? == before, "a lost host was promoted");
    Ok(())
}

#[test]
fn adopted_database_with_tls_replays_an_unknown_timeline_and_fences_the_lost_hosts() -> Result<()> {
    let builder = ClusterBuilder::new("recover-tls").production(Profile::from_seed(15));
    let mut cluster = builder.repository().start()?;
    cluster.expect_error(SUPERSEDED);
    cluster.ctl(&["backup", "create"])?;
    let mut loss = miss_switchover(&mut cluster)?;
    wait_for_plan(&cluster, &loss, REPLAYED)?;
    let result = loss.book.run(&cluster, RECOVER, &["--yes"])?;
    ensure!(result.contains(REPLAYED), "{result}");
    require_recovered(&cluster, &loss, "300")?;

    let lost = &cluster.members[loss.lost[0]];
    let mut psql = lost.host.command_as_postgres(&lost.bin.join("psql"));
    let address = &cluster.members[loss.survivor].host.address;
    psql.args(["-w", "-c", "IDENTIFY_SYSTEM"]).arg(format!(
        "host={address} port={POSTGRES_PORT} user=replicator replication=true connect_timeout=20"
    ));
    require_failure(Host::run(psql), 2, "pg_hba.conf rejects replication")?;

    cluster.ctl(&["backup", "create"])?;
    require_fenced_prune(&cluster, &mut loss.book, &["--keep-at-least", "1"])?;
    return_together(&mut cluster, loss.lost)?;
    cluster.finish()
}

#[test]
fn an_external_archive_is_replayed_once_it_is_readable() -> Result<()> {
    let mut cluster = ClusterBuilder::new("recover-own").make()?;
    let archive = cluster.folder.join("archive");
    fs::create_dir(&archive)?;
    chown_to_postgres(&archive)?;
    let commands = format!(
        "[postgres.parameters]\n\
         archive_command = \"cp %p {0}/%f.new && mv {0}/%f.new {0}/%f\"\n\
         restore_command = \"cp {0}/%f %p\"",
        archive.display()
    );
    for member in 0..3 {
        cluster.edit_config(member, "[postgres.parameters]", &commands)?;
    }
    cluster.start_all()?;
    let loss = miss_switchover(&mut cluster)?;
    let unmounted = archive.with_extension("away");
    fs::rename(&archive, &unmounted)?;
    let refusal = wait_for_plan(&cluster, &loss, "restore_command finds none")?;
    ensure!(refusal.contains("exit status: 3"), "{refusal}");
    fs::rename(&unmounted, &archive)?;
    let result = loss.book.run(&cluster, RECOVER, &["--yes"])?;
    ensure!(result.contains(REPLAYED), "{result}");
    require_recovered(&cluster, &loss, "300")?;
    cluster.finish()
}

#[test]
fn a_diverged_survivor_leaves_pgbackrest_wal_behind_only_with_consent() -> Result<()> {
    let builder = ClusterBuilder::new("recover-pgbr").mode("async");
    let mut cluster = builder.pgbackrest().start()?;
    let survivor = fill(&cluster)?;
    cluster.wait_archived()?;
    let replication = Cut::PeersPort(cluster.peers_of(survivor), POSTGRES_PORT);
    cluster.members[survivor].cut(&replication)?;
    cluster.sql(survivor, "INSERT INTO kept VALUES (101)")?;
    // The cut stays, or the kernel would still deliver that row after the processes have died.
    cluster.members[survivor].kill_host()?;
    let primary = cluster.wait_other_primary(survivor, WAIT_TIMEOUT)?;
    let mut loss = lose_majority(&mut cluster, primary, survivor)?;

    let refusal = wait_for_plan(&cluster, &loss, "every survivor has diverged")?;
    ensure!(refusal.contains("exit status: 3"), "{refusal}");
    let accepting = ["--accept-archive-loss", "--yes"];
    let result = loss.book.run(&cluster, RECOVER, &accepting)?;
    ensure!(result.contains("not replayed: timeline"), "{result}");
    require_recovered(&cluster, &loss, "101")?;
    let arguments = cluster.repository_arguments();
    require_fenced_prune(&cluster, &mut loss.book, &[&arguments[2], &arguments[3]])?;
    cluster.finish_with(&["no-backup"])
}
