//! Scheduled switchovers and restarts, and maintenance mode.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};
use jiff::Timestamp;
use jiff::tz::Offset;
use serde_json::{Value, json};

use crate::drill::{Drill, LONGEST_OUTAGE};

/// Short enough to wait for, long enough for the steps that come first.
const SOON: Duration = Duration::from_secs(12);
/// How long after its due time to watch for something that must not happen.
const PAST: Duration = Duration::from_secs(4);

fn wall() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// The time `length` from now, since the Unix epoch and as text with offset +02:00.
fn in_a_while(length: Duration) -> Result<(Duration, String)> {
    let due = wall() + length;
    let at = Timestamp::from_millisecond(i64::try_from(due.as_millis())?)?;
    let text = at.display_with_offset(Offset::constant(2)).to_string();
    Ok((Duration::from_millis(u64::try_from(due.as_millis())?), text))
}

fn ctl_json(cluster: &Cluster, words: &[&str]) -> Result<Value> {
    let text = cluster.ctl(&[words, &["-o", "json"]].concat())?;
    Ok(serde_json::from_str(&text)?)
}

/// The time and reason of each history event of this kind.
fn events(cluster: &Cluster, what: &str) -> Result<Vec<(Duration, String)>> {
    let history = ctl_json(cluster, &["history"])?;
    let lines = history.as_array().context("a list")?.iter();
    let lines = lines.filter(|line| line["what"] == what);
    let events = lines.map(|line| {
        let at = Duration::from_millis(line["at_unix_ms"].as_u64().unwrap_or_default());
        (at, line["reason"].as_str().unwrap_or_default().to_owned())
    });
    Ok(events.collect())
}

fn wait_past(deadline: Duration) -> Result<()> {
    let limit = SOON + PAST + WAIT_TIMEOUT;
    wait_until("the time", limit, || match wall() {
        now if now > deadline => Ok(()),
        now => Err(format!("{:?} to go", deadline.saturating_sub(now))),
    })
}

/// A scheduled switchover is visible on every member, blocks a second one, and runs on time but not
/// earlier. Another one is cancelled and does not run.
#[test]
fn scheduled_switchover_runs_on_time_unless_cancelled() -> Result<()> {
    let cluster = ClusterBuilder::new("scheduled").start()?;
    let drill = Drill::begin(&cluster)?;
    let first = drill.primary;
    let to = (first + 1) % 3;
    let (from_name, to_name) = (
        cluster.members[first].name.clone(),
        cluster.members[to].name.clone(),
    );
    let (due, at) = in_a_while(SOON)?;
    let ask = ["switchover", "--candidate", &to_name, "--scheduled", &at];
    let ask = [&ask[..], &["--from", &from_name, "--yes"]].concat();
    let dry = cluster.ctl(&[&ask[..], &["--dry-run"]].concat())?;
    ensure!(dry.contains("Nothing was changed"), "{dry}");
    cluster.ctl(&ask)?;
    for member in 0..3 {
        wait_until("it is shown by every member", WAIT_TIMEOUT, || {
            let shown = cluster
                .get(member, "/cluster")
                .map_err(|it| it.to_string())?;
            let shown = shown.json()["scheduled_switchover"].clone();
            let wanted = json!({ "at": &at, "from": &from_name, "to": &to_name });
            if shown == wanted {
                Ok(())
            } else {
                Err(format!("{shown}, not {wanted}"))
            }
        })?;
    }
    let second = cluster.ctl(&["switchover", "--scheduled", &at, "--yes"]);
    let second = second
        .err()
        .map(|message| format!("{message:#}"))
        .unwrap_or_default();
    ensure!(second.contains("is already scheduled for"), "{second}");
    let status = cluster.status()?;
    ensure!(status.contains("Scheduled"), "{status}");

    drill.wait_takeover(&cluster)?;
    let begun = events(&cluster, "request")?;
    let (when, text) = begun.last().context("a request")?;
    ensure!(text.contains("(scheduled for"), "{text}");
    ensure!(*when >= due, "begun {:?} early", due - *when);
    ensure!(
        *when < due + Duration::from_secs(30),
        "{:?} late",
        *when - due
    );
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    let (due, at) = in_a_while(SOON)?;
    cluster.ctl(&["switchover", "--scheduled", &at, "--yes"])?;
    let taken = cluster.ctl(&["flush", "switchover", "--reason", "not tonight"])?;
    ensure!(taken.contains("Cancelled"), "{taken}");
    let again = cluster.ctl(&["flush", "switchover"]);
    ensure!(again.is_err(), "there is nothing to cancel");
    wait_past(due)?;
    holds_for("the primary does not change", PAST, || {
        match cluster.primaries() {
            all if all == [to] => Ok(()),
            all => Err(format!("{all:?}")),
        }
    })?;
    let cancellations = events(&cluster, "unscheduled")?;
    ensure!(
        cancellations
            .iter()
            .any(|(_, it)| it.contains("not tonight")),
        "{cancellations:?}"
    );
    let (history, outage) = drill.end(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    let missing = cluster.missing(to, &history)?;
    ensure!(missing.is_empty(), "rows are lost: {missing:?}");
    cluster.finish()
}

/// The leader that recorded the schedule fails before it is due. The schedule is cluster state and
/// survives.
fn a_scheduled_switchover_survives_the_loss_of_the_raft_leader(
    cluster: &mut Cluster,
) -> Result<()> {
    let drill = Drill::begin(cluster)?;
    let first = drill.primary;
    let leader = wait_until("a leader that is not the primary", WAIT_TIMEOUT, || {
        let status = ctl_json(cluster, &["status"]).map_err(|message| format!("{message:#}"))?;
        let leader = status["raft_leader"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let index = cluster.members.iter().position(|it| it.name == leader);
        index
            .filter(|index| *index != first)
            .ok_or(format!("`{leader}` leads"))
    })?;
    let to = 3 - first - leader;
    let (due, at) = in_a_while(SOON)?;
    cluster.ctl(&["switchover", "--scheduled", &at, "--yes"])?;
    cluster.members[leader].kill_host()?;
    let new = drill.wait_takeover(cluster)?;
    ensure!(new == to, "the only standby that is left");
    let begun = events(cluster, "request")?;
    let (when, text) = begun.last().context("a request")?;
    ensure!(text.contains("(scheduled for") && *when >= due, "{text}");
    cluster.members[leader].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, _) = drill.end(cluster)?;
    let missing = cluster.missing(to, &history)?;
    ensure!(missing.is_empty(), "rows are lost: {missing:?}");
    Ok(())
}
step!(a_scheduled_switchover_survives_the_loss_of_the_raft_leader);

/// Over HTTP, as Patroni scripts do: one scheduled restart runs, one fails its conditions, and one
/// is deleted.
#[test]
fn restarts_are_scheduled_over_http_and_bound_to_their_conditions() -> Result<()> {
    let cluster = ClusterBuilder::new("schedrestart").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let [bound, free] = [(primary + 1) % 3, (primary + 2) % 3];
    let started = "SELECT pg_postmaster_start_time()::text";
    let before = [cluster.sql(bound, started)?, cluster.sql(free, started)?];
    let (due, at) = in_a_while(SOON)?;
    let post = |member: usize, body: Value| -> Result<(u16, String)> {
        let answer = cluster.send(member, "POST", "/restart", &body.to_string())?;
        Ok((answer.status, answer.body))
    };
    let taken = (202, "Restart scheduled".to_owned());
    let forbidden = json!({ "schedule": &at, "role": "primary" });
    ensure!(
        post(bound, forbidden)? == taken,
        "the role must be checked only when the restart is due"
    );
    ensure!(post(free, json!({ "schedule": &at }))? == taken);
    let second = post(free, json!({ "schedule": &at }))?;
    let refused = (409, "Another restart is already scheduled".to_owned());
    ensure!(second == refused, "{second:?}");
    ensure!(post(primary, json!({ "schedule": &at }))? == taken);
    let deleted = cluster.send(primary, "DELETE", "/restart", "")?;
    ensure!(
        deleted.body == "scheduled restart deleted",
        "{}",
        deleted.body
    );
    let list = cluster.ctl(&["list", "-o", "tsv"])?;
    ensure!(list.contains("Scheduled restart"), "{list}");

    wait_until(
        "another postmaster",
        SOON + WAIT_TIMEOUT,
        || match cluster.sql(free, started) {
            Ok(now) if now != before[1] => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    ensure!(wall() >= due, "the restart ran early");
    wait_until("the other one is dropped", WAIT_TIMEOUT, || {
        let dropped =
            events(&cluster, "schedule-dropped").map_err(|message| format!("{message:#}"))?;
        match dropped.as_slice() {
            [(_, text)] if text.ends_with("is replica, not primary") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(
        cluster.sql(bound, started)? == before[0],
        "the member was restarted"
    );
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    cluster.finish()
}

/// A standby in maintenance leaves the sync quorum before the command returns, and is not promoted
/// when the primary fails. Maintenance expires automatically.
#[test]
fn member_in_maintenance_leaves_quorum_and_is_not_promoted() -> Result<()> {
    let mut cluster = ClusterBuilder::new("maintained").start()?;
    let drill = Drill::begin(&cluster)?;
    let first = drill.primary;
    let [second, third] = [(first + 1) % 3, (first + 2) % 3];
    let name = |member: usize| cluster.members[member].name.clone();
    let (primary, kept, taken) = (name(first), name(second), name(third));
    let on = |cluster: &Cluster, words: &[&str]| -> Result<(bool, String)> {
        let words = [&["maintenance", "on"], words].concat();
        let output = cluster.ctl_command(&words)?.output()?;
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok((output.status.success(), text))
    };
    let (is_done, output) = on(&cluster, &[&primary])?;
    ensure!(!is_done && output.contains("switch over first"), "{output}");
    cluster.ctl(&["maintenance", "on", &taken, "--for", "1h"])?;
    let status = ctl_json(&cluster, &["status"])?;
    ensure!(
        status["maintenance"][0]["member"] == taken.as_str(),
        "{status:#}"
    );
    let rules = status["rules"].as_array().context("rules")?;
    let names = |rule: &Value, member: &str| {
        let members = rule["members"].as_array();
        members.is_some_and(|all| all.iter().any(|it| it == member))
    };
    ensure!(!rules.iter().any(|rule| names(rule, &taken)), "{rules:#?}");
    ensure!(rules.iter().any(|rule| names(rule, &kept)), "{rules:#?}");
    let (is_done, output) = on(&cluster, &[&kept])?;
    ensure!(!is_done && output.contains("--force"), "{output}");
    let begun = events(&cluster, "maintenance")?;
    ensure!(begun.len() == 1, "{begun:?}");

    // Load balancers stop sending it reads.
    wait_until("its replica check fails", WAIT_TIMEOUT, || {
        let answer = cluster.get(third, "/replica");
        match answer.map(|it| it.status) {
            Ok(503) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let (is_done, output) = {
        let words = ["switchover", "--to", &taken, "--yes"];
        let output = cluster.ctl_command(&words)?.output()?;
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), text)
    };
    ensure!(!is_done && output.contains("is in maintenance"), "{output}");

    // The primary fails, and the other standby is promoted regardless of WAL position.
    cluster.members[first].kill_host()?;
    ensure!(drill.wait_takeover(&cluster)? == second);
    // Repeating the command changes the end time and needs no `--force`, because no standby is lost
    // by it.
    cluster.ctl(&["maintenance", "on", &taken, "--for", "2s", "--no-wait"])?;
    wait_until("maintenance expires", SOON + WAIT_TIMEOUT, || {
        let ended = events(&cluster, "maintenance-ended").map_err(|error| error.to_string())?;
        match ended.as_slice() {
            [(_, message)] if message.contains("its time is up") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    cluster.members[first].start()?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == second);
    // A standby that is not needed joins the sync quorum only after 30 seconds.
    wait_until("the standby is synchronous again", 2 * WAIT_TIMEOUT, || {
        let status = ctl_json(&cluster, &["status"]).map_err(|error| error.to_string())?;
        match status["rules"].as_array() {
            Some(rules) if rules.iter().any(|rule| names(rule, &taken)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let (_, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}
