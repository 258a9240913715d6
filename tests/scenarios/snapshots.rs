//! Snapshots: a whole cluster as one file, taken under load and restored on empty hosts, and their
//! failure modes.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::sql;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{POSTGRES_PORT, chown_to_postgres, fingerprint, signal};
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans, programs, wait_until};
use nix::sys::signal::Signal;
use serde_json::Value;

/// A table and its row count, updated in one transaction, so they agree in every consistent copy.
const TABLES: &str = "CREATE TABLE kept (number bigint PRIMARY KEY); CREATE TABLE total (n bigint); \
     INSERT INTO total VALUES (0)";
const ONE_MORE: &str =
    "BEGIN; UPDATE total SET n = n + 1; INSERT INTO kept SELECT n FROM total; COMMIT";
const COUNTS: &str =
    "SELECT count(*) || ' ' || coalesce(max(number), 0) || ' ' || (SELECT n FROM total) FROM kept";

/// A writer that inserts rows until it is stopped.
struct Writing {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Writing {
    fn begin(cluster: &Cluster) -> Result<Writing> {
        let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
        cluster.sql(primary, TABLES)?;
        let address = cluster.members[primary].host.address.clone();
        let config = cluster.login().config(&address, POSTGRES_PORT);
        let writing = Writing {
            stop: Arc::default(),
            acknowledged: Arc::default(),
        };
        let (stop, count) = (Arc::clone(&writing.stop), Arc::clone(&writing.acknowledged));
        cluster.start_task(async move {
            let Ok(client) = sql::connect(&config, WAIT_TIMEOUT).await else {
                return;
            };
            while !stop.load(Ordering::SeqCst) && client.batch_execute(ONE_MORE).await.is_ok() {
                count.fetch_add(1, Ordering::SeqCst);
            }
        });
        let rows = Arc::clone(&writing.acknowledged);
        wait_until("some rows", WAIT_TIMEOUT, || {
            match rows.load(Ordering::SeqCst) {
                0..20 => Err("few".to_owned()),
                _ => Ok(()),
            }
        })?;
        Ok(writing)
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }
}

/// A directory for files and binaries that outlive a cluster, accessible to user postgres.
struct Staging {
    dir: tempfile::TempDir,
}

impl Staging {
    fn new() -> Result<Staging> {
        let place = tempfile::tempdir_in(cluster_tests::reaper::scratch())?;
        std::fs::set_permissions(place.path(), std::fs::Permissions::from_mode(0o755))?;
        for name in ["clusterctl", "clusterd-backup"] {
            let to = place.path().join(name);
            std::fs::copy(programs::binary_path(name)?, &to)?;
            std::fs::set_permissions(&to, std::fs::Permissions::from_mode(0o755))?;
        }
        Ok(Staging { dir: place })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs `clusterctl snapshot restore FILE --into …` as a user would.
    fn restore(&self, cluster: &Cluster, file: &Path, into: &Path) -> Command {
        let mut command = cluster
            .clients
            .command_as_postgres(&self.path("clusterctl"));
        command.args(["snapshot", "restore"]).arg(file);
        command.arg("--into").arg(into);
        command.arg("--bin-dir").arg(&cluster.members[0].bin);
        command
    }
}

/// A copy of a file with one byte changed.
fn flipped(file: &Path, to: &Path) -> Result<()> {
    let mut bytes = std::fs::read(file)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(std::fs::write(to, bytes)?)
}

fn create(cluster: &Cluster, more: &[&str]) -> Result<String> {
    let output = cluster.ctl(&[&["snapshot", "create"], more].concat())?;
    let uuid = output.lines().find_map(|line| line.strip_prefix("uuid = "));
    let uuid = uuid.with_context(|| output.clone())?.to_owned();
    ensure!(output.contains("\nstatus = processing\n"), "{output}");
    Ok(uuid)
}

fn status(cluster: &Cluster, uuid: &str) -> Result<Value> {
    let output = cluster.ctl(&["snapshot", "status", uuid, "-o", "json"])?;
    Ok(serde_json::from_str(&output)?)
}

/// Waits until the snapshot is no longer processing, and returns its status.
fn ended(cluster: &Cluster, uuid: &str) -> Result<Value> {
    wait_until("the snapshot's end", 2 * WAIT_TIMEOUT, || {
        let found = status(cluster, uuid).map_err(|error| format!("{error:#}"))?;
        match found["status"].as_str() {
            Some("processing") | None => Err(found.to_string()),
            Some(_) => Ok(found),
        }
    })
}

/// A member's status and reason in a snapshot.
fn member_status(status: &Value, member: &str) -> (String, String) {
    let all = status["members"].as_array().cloned().unwrap_or_default();
    let found = all.into_iter().find(|it| it["name"] == member);
    let found = found.unwrap_or(Value::Null);
    let text = |key: &str| found[key].as_str().unwrap_or_default().to_owned();
    (text("status"), text("reason"))
}

fn overview(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(
        &cluster.ctl(&["overview", "-o", "json"])?,
    )?)
}

fn wait_consistent(cluster: &Cluster) -> Result<Value> {
    wait_until("every member is consistent", 2 * WAIT_TIMEOUT, || {
        let found = overview(cluster).map_err(|error| format!("{error:#}"))?;
        if found["is_consistent"] == true {
            Ok(found)
        } else {
            Err(found.to_string())
        }
    })
}

fn failing(command: Command) -> Result<(Option<i32>, String)> {
    let mut command = command;
    // It execs `clusterd-backup`, a name that the orphan reaper also matches.
    let answer = orphans::output(command.stdin(Stdio::null()))?;
    let output = [answer.stdout, answer.stderr].concat();
    ensure!(
        !answer.status.success(),
        "it did not fail: {}",
        String::from_utf8_lossy(&output)
    );
    Ok((
        answer.status.code(),
        String::from_utf8_lossy(&output).into_owned(),
    ))
}

/// From three members under load to one file, and from that file to three empty hosts.
#[test]
fn snapshot_taken_under_writes_restores_to_three_empty_hosts() -> Result<()> {
    let staging = Staging::new()?;
    let old = ClusterBuilder::new("snapshot").repository().start()?;
    old.ctl(&["settings", "set", "zones.m1=east", "zones.m2=west", "--yes"])?;
    let writing = Writing::begin(&old)?;
    let before = writing.acknowledged();
    let uuid = create(&old, &["--plain"])?;
    let tar = format!("/snapshot/{uuid}.tar");
    // There is no file while the snapshot is processing.
    let mut polls = 0;
    let done = wait_until("it is complete", 2 * WAIT_TIMEOUT, || {
        let asked = || -> Result<(u16, Value)> {
            let answer = old.send(0, "GET", &tar, "")?;
            Ok((answer.status, status(&old, &uuid)?))
        };
        let (code, found) = asked().map_err(|error| format!("{error:#}"))?;
        match found["status"].as_str() {
            Some("processing") if code == 404 => {
                polls += 1;
                Err(found.to_string())
            }
            Some("processing") => Ok(Err(anyhow::anyhow!("{code} while it was under way"))),
            _ => Ok(Ok(found)),
        }
    })??;
    ensure!(
        polls > 0,
        "inconclusive: the snapshot was never seen processing"
    );
    let after = writing.acknowledged();
    ensure!(
        after > before,
        "inconclusive: nothing was written meanwhile"
    );
    println!("{done:#}");
    for member in ["m1", "m2", "m3"] {
        ensure!(
            member_status(&done, member) == ("completed".to_owned(), String::new()),
            "{done}"
        );
    }
    let holder = done["member"].as_str().context("who has it")?.to_owned();
    let primary = old.wait_primary(WAIT_TIMEOUT)?;
    ensure!(
        old.members[primary].name != holder,
        "a standby is preferred"
    );
    let bytes = done["file"]["bytes"].as_u64().context("its size")?;

    // Over HTTP the file needs the token, and members that do not hold it redirect.
    for (index, member) in old.members.iter().enumerate() {
        let open = old.get(index, &tar)?;
        ensure!(open.status == 401, "{}: {}", member.name, open.status);
        let known = old.read(index, &format!("/snapshot/{uuid}"))?;
        ensure!(known.json()["status"] == "completed", "{}", known.body);
        let head = old.send(index, "HEAD", &tar, "")?;
        let wanted = if member.name == holder {
            format!("content-length: {bytes}")
        } else {
            format!("/snapshot/{uuid}.tar")
        };
        let code = if member.name == holder { 200 } else { 307 };
        ensure!(
            head.status == code && head.head.contains(&wanted),
            "{}",
            head.head
        );
    }
    let file = staging.path("snapshot.tar");
    let mut download = old.ctl_command(&["snapshot", "download", &uuid])?;
    let answer = download
        .stdout(File::create(&file)?)
        .stderr(Stdio::piped())
        .output()?;
    let output = String::from_utf8_lossy(&answer.stderr).into_owned();
    ensure!(
        output.trim() == format!("Downloaded {bytes} bytes successfully"),
        "{output}"
    );
    ensure!(std::fs::metadata(&file)?.len() == bytes);
    let clusters: Value = serde_json::from_str(&old.ctl(&["status", "-o", "json"])?)?;
    writing.stop.store(true, Ordering::SeqCst);
    // A copy of the repository outlives the old cluster.
    let (original, repository) = (old.repository(), staging.path("repository"));
    std::fs::create_dir(&repository)?;
    chown_to_postgres(&repository)?;
    let mut copy = old
        .clients
        .command_as_postgres(&staging.path("clusterd-backup"));
    copy.arg("copy")
        .args(old.repository_arguments())
        .arg("--to")
        .arg(&repository);
    Host::run(copy)?;
    let database = repository.join(clusters["system_identifier"].to_string().trim_matches('"'));
    let archived = fingerprint(&database)?;
    old.finish_with(&["no-backup"])?;

    // Three empty hosts.
    let more = format!(
        "\n[backup]\nrepository = \"{}\"\nbinary = \"{}\"\n",
        repository.display(),
        staging.path("clusterd-backup").display()
    );
    let mut new = ClusterBuilder::new("restored").config(&more).make()?;
    let into = new.members[1].data_dir();
    let (bad, cut) = (staging.path("flipped.tar"), staging.path("cut.tar"));
    flipped(&file, &bad)?;
    std::fs::copy(&file, &cut)?;
    File::options().write(true).open(&cut)?.set_len(bytes / 3)?;
    let nothing = fingerprint(&new.members[1].volume())?;
    for wrong in [&bad, &cut] {
        let (code, output) = failing(staging.restore(&new, wrong, &into))?;
        println!("{output}");
        ensure!(
            code == Some(3) && output.contains("is damaged"),
            "{code:?} {output}"
        );
    }
    let full = staging.path("full");
    std::fs::create_dir(&full)?;
    std::fs::write(full.join("mine"), "mine")?;
    chown_to_postgres(&full)?;
    let (code, output) = failing(staging.restore(&new, &file, &full))?;
    ensure!(
        code == Some(3) && output.contains("is not empty"),
        "{code:?} {output}"
    );
    let mut as_root = Command::new(staging.path("clusterctl"));
    as_root.args(["snapshot", "restore"]).arg(&file);
    as_root.args(["--bin-dir", "/nowhere", "--into"]).arg(&into);
    let (code, output) = failing(as_root)?;
    ensure!(
        code == Some(3) && output.contains("not as root"),
        "{code:?} {output}"
    );
    ensure!(
        fingerprint(&new.members[1].volume())? == nothing,
        "something was touched"
    );

    let output = Host::run(staging.restore(&new, &file, &into))?;
    println!("{output}");
    ensure!(
        output.contains("all files match the backup manifest"),
        "{output}"
    );
    ensure!(output.contains(&original.display().to_string()), "{output}");
    // The cluster's own roles get the passwords of the new config files.
    for member in &new.members {
        let text = std::fs::read_to_string(member.config_file())?;
        let text = text.replace(
            "replication_password = \"",
            "replication_password = \"another-",
        );
        write_private(&member.config_file(), &text)?;
    }
    new.start_all()?;
    new.wait_replicating(2 * WAIT_TIMEOUT)?;
    let seen = wait_consistent(&new)?;
    println!("{}", new.ctl(&["overview"])?);
    ensure!(
        seen["members"].as_array().map(Vec::len) == Some(3),
        "{seen}"
    );
    // On every member, the row count equals the count recorded in the snapshot.
    let mut counts = Vec::new();
    for index in 0..3 {
        counts.extend(new.sql(index, COUNTS)?);
    }
    println!("{before} acknowledged before, {after} after; count, max, recorded: {counts:?}");
    let numbers: Vec<u64> = counts[0]
        .split(' ')
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    let [count, max, recorded] = numbers[..] else {
        anyhow::bail!("{counts:?}")
    };
    ensure!(counts.iter().all(|it| *it == counts[0]), "{counts:?}");
    ensure!(count == max && count == recorded, "{counts:?}");
    // One commit may have been in flight when the counter was read.
    ensure!(
        (before..=after + 1).contains(&count),
        "{count}: not {before} to {after}"
    );

    let settings: Value = serde_json::from_str(&new.ctl(&["settings", "show", "-o", "json"])?)?;
    ensure!(settings["zones"]["m1"] == "east", "{settings}");
    let own: Value = serde_json::from_str(&new.ctl(&["status", "-o", "json"])?)?;
    ensure!(
        own["cluster_id"] != clusters["cluster_id"],
        "the old cluster's id"
    );
    ensure!(own["system_identifier"] == clusters["system_identifier"]);
    let listed: Value = serde_json::from_str(&new.ctl(&["snapshot", "list", "-o", "json"])?)?;
    ensure!(listed["origin"]["snapshot"] == uuid.as_str(), "{listed}");
    ensure!(
        listed["origin"]["cluster_id"] == clusters["cluster_id"],
        "{listed}"
    );
    ensure!(listed["snapshots"] == Value::Array(Vec::new()), "{listed}");
    let history = new.ctl(&["history"])?;
    ensure!(history.contains("restored"), "{history}");

    // The new cluster accepts writes but never archives to the old cluster's repository.
    let primary = new.wait_primary(WAIT_TIMEOUT)?;
    new.sql(primary, ONE_MORE)?;
    new.sql(primary, "SELECT pg_switch_wal()")?;
    let refused = new.ctl(&["backup", "create"]);
    let message = format!("{:#}", refused.expect_err("the old cluster's repository"));
    ensure!(message.contains("belongs to another cluster"), "{message}");
    wait_until("status reports the failure", WAIT_TIMEOUT, || {
        let output = new.status().map_err(|error| error.to_string())?;
        if output.contains("FAILING for") && output.contains("belongs to another cluster") {
            Ok(())
        } else {
            Err(output)
        }
    })?;
    ensure!(
        fingerprint(&database)? == archived,
        "something was archived there"
    );
    new.finish_with(&["archive-failing", "no-backup", "repository"])
}

/// Stops the snapshot's pg_basebackup once it runs.
fn hold(cluster: &Cluster, member: usize) -> Result<i32> {
    let pid = wait_until("a copy", WAIT_TIMEOUT, || {
        let all = cluster.members[member].host.processes();
        let copy = all.iter().find(|(_, name)| name == "pg_basebackup");
        copy.map(|(pid, _)| *pid).ok_or_else(|| format!("{all:?}"))
    })?;
    signal(pid, Signal::SIGSTOP)?;
    Ok(pid)
}

fn standbys(cluster: &Cluster) -> Result<(usize, usize)> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    Ok(((primary + 1) % 3, (primary + 2) % 3))
}

/// Invalid requests fail immediately; an unreachable member is reported as missing.
#[test]
fn snapshot_rejects_bad_requests_and_skips_unreachable_member() -> Result<()> {
    let mut cluster = ClusterBuilder::new("snapshot-bad").start()?;
    let none = "00000000-0000-4000-8000-000000000000";
    for (arguments, code, words) in [
        (&["status", none][..], 3, "000000000000 does not exist"),
        (&["status", "nonsense"], 3, "is not a valid snapshot UUID"),
        (&["download", none], 3, "000000000000 does not exist"),
        (&["create"], 3, "contains the whole database"),
        (
            &["create", "--recipient", "age1short"],
            3,
            "is not an age public key",
        ),
        (
            &["create", "--plain", "--member", "m9"],
            3,
            "m9 is not a cluster member",
        ),
    ] {
        let command = cluster.ctl_command(&[&["snapshot"], arguments].concat())?;
        let (found, output) = failing(command)?;
        ensure!(
            found == Some(code) && output.contains(words),
            "{arguments:?}: {found:?} {output}"
        );
    }
    let mut without = cluster.ctl_command(&["snapshot", "create", "--plain"])?;
    without
        .env_remove("CLUSTERCTL_TOKEN")
        .env("HOME", "/nonexistent");
    let (code, output) = failing(without)?;
    ensure!(code == Some(6), "{code:?} {output}");
    for path in [format!("/snapshot/{none}"), "/snapshot/nonsense".to_owned()] {
        ensure!(cluster.read(0, &path)?.status == 404, "{path}");
        let tar = cluster.send(0, "GET", &format!("{path}.tar"), "")?;
        ensure!(tar.status == 404, "{path}.tar: {}", tar.status);
    }
    let open = cluster.members[0].http();
    let open = cluster.run(async move {
        cluster_tests::clients::http::request("POST", &open, "/snapshot", WAIT_TIMEOUT).await
    })?;
    ensure!(open.status == 401, "{}", open.status);
    let no_options = cluster.send(0, "POST", "/snapshot", "")?;
    ensure!(
        no_options.status == 400,
        "{} {}",
        no_options.status,
        no_options.body
    );

    // One member is down; start the snapshot over HTTP.
    let (source, away) = standbys(&cluster)?;
    cluster.members[away].kill_host()?;
    let name = cluster.members[away].name.clone();
    wait_until("the member is reported inconsistent", WAIT_TIMEOUT, || {
        let seen = overview(&cluster).map_err(|error| format!("{error:#}"))?;
        let all = seen["members"].as_array().cloned().unwrap_or_default();
        let gone = all.iter().find(|it| it["name"] == name.as_str());
        if gone.is_some_and(|it| it["is_consistent"] == false) {
            Ok(())
        } else {
            Err(seen.to_string())
        }
    })?;
    let begun = cluster.send(source, "POST", "/snapshot", "{\"plain\": true}")?;
    ensure!(begun.status == 200, "{} {}", begun.status, begun.body);
    let uuid = begun.json()["uuid"].as_str().context("a uuid")?.to_owned();
    ensure!(begun.json()["status"] == "processing", "{}", begun.body);
    let found = ended(&cluster, &uuid)?;
    ensure!(found["status"] == "completed", "{found}");
    let (word, message) = member_status(&found, &name);
    ensure!(
        word == "missing" && message.contains("was unreachable"),
        "{found}"
    );

    // If the file is removed, the status reports it and no download starts.
    let holder = found["member"].as_str().context("who has it")?.to_owned();
    let holder = cluster
        .members
        .iter()
        .find(|it| it.name == holder)
        .context("a member")?;
    std::fs::remove_file(holder.state_dir().join(format!("snapshots/{uuid}.tar")))?;
    wait_until("it is missing", WAIT_TIMEOUT, || {
        let found = status(&cluster, &uuid).map_err(|error| format!("{error:#}"))?;
        if found["status"] == "missing" && found.to_string().contains("its file is missing on") {
            Ok(())
        } else {
            Err(found.to_string())
        }
    })?;
    let (code, output) = failing(cluster.ctl_command(&["snapshot", "download", &uuid])?)?;
    ensure!(
        code == Some(3) && output.contains("missing"),
        "{code:?} {output}"
    );
    cluster.finish()
}

fn wait_no_copy(cluster: &Cluster, member: usize) -> Result<()> {
    wait_until("the copy has ended", WAIT_TIMEOUT, || {
        let all = cluster.members[member].host.processes();
        if all.iter().any(|(_, name)| name == "pg_basebackup") {
            Err(format!("{all:?}"))
        } else {
            Ok(())
        }
    })
}

/// The snapshot fails instead of hanging if its member is killed, is lost, enters another epoch or
/// has no disk space.
#[test]
fn snapshot_fails_with_a_reason_when_its_member_fails() -> Result<()> {
    let mut cluster = ClusterBuilder::new("snapshot-lost").start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE large AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 100000) g")?;
    let (first, second) = standbys(&cluster)?;
    let name = |cluster: &Cluster, index: usize| cluster.members[index].name.clone();

    // Insufficient disk space is reported before anything is copied.
    cluster.members[second].limit_snapshots(16)?;
    let small = name(&cluster, second);
    let uuid = create(&cluster, &["--plain", "--member", &small])?;
    let found = ended(&cluster, &uuid)?;
    println!("{found:#}");
    ensure!(found["status"] == "failed", "{found}");
    ensure!(
        member_status(&found, &small)
            .1
            .contains("not enough disk space"),
        "{found}"
    );
    let left = std::fs::read_dir(cluster.members[second].state_dir().join("snapshots"))?;
    ensure!(
        left.flatten()
            .all(|it| it.file_name().to_string_lossy().ends_with(".begun")),
        "a copy was left"
    );

    // Its daemon is killed, and started again.
    let source = name(&cluster, first);
    let uuid = create(&cluster, &["--plain", "--member", &source])?;
    let copy = hold(&cluster, first)?;
    let other = failing(cluster.ctl_command(&["snapshot", "create", "--plain"])?)?;
    ensure!(other.1.contains("only one can run at a time"), "{other:?}");
    cluster.members[first].kill_daemon()?;
    cluster.members[first].start()?;
    let found = ended(&cluster, &uuid)?;
    println!("{found:#}");
    ensure!(found["status"] == "failed", "{found}");
    ensure!(
        member_status(&found, &source)
            .1
            .contains("stopped while taking the snapshot"),
        "{found}"
    );
    let _ = signal(copy, Signal::SIGCONT);
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    // The guard's child outlives the daemon; wait for it, so that the next `hold` does not pick it.
    wait_no_copy(&cluster, first)?;

    // Another epoch begins.
    let uuid = create(&cluster, &["--plain", "--member", &source])?;
    let copy = hold(&cluster, first)?;
    cluster.ctl(&["switchover", "--to", &small, "--yes"])?;
    let found = ended(&cluster, &uuid)?;
    println!("{found:#}");
    ensure!(found["status"] == "failed", "{found}");
    ensure!(
        member_status(&found, &source)
            .1
            .contains("changed while the snapshot was"),
        "{found}"
    );
    let _ = signal(copy, Signal::SIGCONT);
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_no_copy(&cluster, first)?;

    // Its host is lost for good.
    let uuid = wait_until("it can begin", WAIT_TIMEOUT, || {
        create(&cluster, &["--plain", "--member", &source]).map_err(|error| format!("{error:#}"))
    })?;
    hold(&cluster, first)?;
    cluster.members[first].kill_host()?;
    let found = ended(&cluster, &uuid)?;
    println!("{found:#}");
    ensure!(found["status"] == "failed", "{found}");
    ensure!(
        member_status(&found, &source)
            .1
            .contains("became unreachable"),
        "{found}"
    );
    cluster.members[first].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    // The next snapshot succeeds, and nothing remains of the failed ones.
    let uuid = wait_until("it can begin", Duration::from_secs(30), || {
        create(&cluster, &["--plain", "--member", &source]).map_err(|error| format!("{error:#}"))
    })?;
    let found = ended(&cluster, &uuid)?;
    ensure!(found["status"] == "completed", "{found}");
    let snapshot_dir = cluster.members[first].state_dir().join("snapshots");
    wait_until("only its file is left", WAIT_TIMEOUT, || {
        let left = std::fs::read_dir(&snapshot_dir).map_err(|error| error.to_string())?;
        let names: Vec<String> = left
            .flatten()
            .map(|it| it.file_name().to_string_lossy().into_owned())
            .collect();
        if names == [format!("{uuid}.tar")] {
            Ok(())
        } else {
            Err(format!("{names:?}"))
        }
    })?;
    cluster.finish()
}

/// Uses a key that is on no host, and a witness, which also contributes to the snapshot.
#[test]
fn encrypted_snapshot_with_witness_restores_only_with_its_key() -> Result<()> {
    let staging = Staging::new()?;
    let keys = staging.path("keys");
    std::fs::create_dir(&keys)?;
    chown_to_postgres(&keys)?;
    let old = ClusterBuilder::new("snapshot-key").members(2, 1).start()?;
    let key = keys.join("own.key");
    let mut generate = old
        .clients
        .command_as_postgres(&staging.path("clusterd-backup"));
    generate.args(["key", "generate"]).arg(&key);
    let reader = Host::run(generate)?.trim().to_owned();
    let primary = old.wait_primary(WAIT_TIMEOUT)?;
    old.sql(
        primary,
        "CREATE TABLE secret AS SELECT 'hush-'||g AS word FROM generate_series(1, 500) g",
    )?;
    let uuid = create(&old, &["--recipient", &reader])?;
    let found = ended(&old, &uuid)?;
    for member in ["m1", "m2", "m3"] {
        ensure!(member_status(&found, member).0 == "completed", "{found}");
    }
    let file = staging.path("snapshot.tar");
    let mut download = old.ctl_command(&["snapshot", "download", &uuid])?;
    let answer = download.stdout(File::create(&file)?).output()?;
    ensure!(answer.status.success(), "{answer:?}");
    old.finish()?;

    let mut new = ClusterBuilder::new("key-restored").members(2, 1).make()?;
    let into = new.members[0].data_dir();
    let (code, output) = failing(staging.restore(&new, &file, &into))?;
    ensure!(
        code == Some(3) && output.contains(&reader),
        "{code:?} {output}"
    );
    ensure!(!into.exists(), "something was touched");
    let mut restore = staging.restore(&new, &file, &into);
    Host::run({
        restore.arg("--identity").arg(&key);
        restore
    })?;
    new.start_all()?;
    new.wait_replicating(2 * WAIT_TIMEOUT)?;
    let seen = wait_consistent(&new)?;
    ensure!(seen.to_string().contains("Witness"), "{seen}");
    for index in 0..2 {
        let found = new.sql(
            index,
            "SELECT count(*) FROM secret WHERE word LIKE 'hush-%'",
        )?;
        ensure!(found == ["500"], "{found:?}");
    }
    new.finish()
}
