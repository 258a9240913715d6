//! A site switchover loses no row and never leaves two primaries, even if the link fails.

use std::process::Output;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::{
    Cluster, ClusterBuilder, History, Sites, WAIT_TIMEOUT, Writers, orphans, wait_until,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

const REFUSED: i32 = 3;
const TIMED_OUT: i32 = 5;
const FAILED: i32 = 7;

fn single(name: &str) -> ClusterBuilder {
    ClusterBuilder::new(name).members(1, 0)
}

/// Writers that have their own sessions at each site, so that they would notice two primaries.
struct Load([Writers; 2]);

impl Load {
    fn start(sites: &Sites) -> Result<Load> {
        let first = sites.first.start_writers(2).context("start the writers")?;
        let mut options = sites.second.writer_options(1);
        options.first = 100;
        Ok(Load([first, sites.second.writers(&options)]))
    }

    /// Waits until the site with this index acknowledges a row.
    fn wait_for_write(&self, site: usize) -> Result<()> {
        let (since, what) = (clock(), format!("a write at site {site}"));
        wait_until(&what, WAIT_TIMEOUT, || {
            let row = self.0[site].newest_after(since);
            row.map(drop).ok_or_else(|| "none".to_owned())
        })
    }

    /// Stops the writers, and checks that `active` has every row and that no primaries overlapped.
    fn verify(self, active: &Cluster) -> Result<History> {
        let [first, second] = self.0;
        let mut history = first.stop();
        history.merge(second.stop());
        require_no_overlap(&history)?;
        let missing = active.missing(active.wait_primary(WAIT_TIMEOUT)?, &history)?;
        ensure!(
            missing.is_empty(),
            "acknowledged rows are lost: {missing:?}"
        );
        Ok(history)
    }
}

/// A `clusterctl` process.
struct Running(JoinHandle<std::io::Result<Output>>);

impl Running {
    fn start(cluster: &Cluster, arguments: &[&str]) -> Result<Running> {
        let mut command = cluster.ctl_command(arguments)?;
        Ok(Running(thread::spawn(move || {
            orphans::output(&mut command)
        })))
    }

    /// Returns the exit code and all output.
    fn finish(self) -> Result<(i32, String)> {
        let output = self
            .0
            .join()
            .map_err(|_| anyhow!("the thread panicked"))??;
        let text = [output.stdout, output.stderr].concat();
        let code = output.status.code().context("clusterctl was killed")?;
        Ok((code, String::from_utf8_lossy(&text).into_owned()))
    }
}

fn expect_failure(cluster: &Cluster, arguments: &[&str], code: i32, words: &str) -> Result<()> {
    let (actual, output) = Running::start(cluster, arguments)?.finish()?;
    ensure!(
        actual == code && output.contains(words),
        "{arguments:?}: expected exit code {code} and `{words}`, got {actual}: {output}"
    );
    Ok(())
}

fn wait_until_ready(active: &Cluster) -> Result<()> {
    wait_until("a dry run that passes", 2 * WAIT_TIMEOUT, || {
        let result = active.ctl(&["site", "switchover", "--dry-run"]);
        result.map(drop).map_err(|error| format!("{error:#}"))
    })
}

/// The incarnations of all members, which change when a member is cloned or rewound.
fn incarnations(sites: &Sites) -> Result<Vec<Value>> {
    let mut all = Vec::new();
    for cluster in [&sites.first, &sites.second] {
        let listed: Value =
            serde_json::from_str(&cluster.ctl(&["members", "list", "-o", "json"])?)?;
        for member in listed.as_array().context("not a list")? {
            ensure!(!member["incarnation"].is_null(), "no incarnation: {member}");
            all.push(member["incarnation"].clone());
        }
    }
    Ok(all)
}

#[test]
fn sites_switch_there_and_back_without_loss_or_clone() -> Result<()> {
    let sites = Sites::paired(ClusterBuilder::new("switch-a"), single("switch-b"))?;
    let (first, second) = (&sites.first, &sites.second);
    let load = Load::start(&sites)?;
    load.wait_for_write(0)?;

    let local_start = clock();
    first
        .ctl(&["switchover", "--yes"])
        .context("local switchover")?;
    load.wait_for_write(0)?;
    let local_end = clock();
    first.wait_healthy(WAIT_TIMEOUT)?;
    wait_until_ready(first)?;
    let before = incarnations(&sites)?;
    let switch = ["site", "switchover", "--yes"];
    expect_failure(second, &switch, REFUSED, "--endpoints")?;

    let there_start = clock();
    let output = first.ctl(&[
        "site",
        "switchover",
        "--yes",
        "--reason",
        "power",
        "-o",
        "json",
    ]);
    let output: Value = serde_json::from_str(&output.context("switch to the second site")?)?;
    ensure!(
        output["primary"] == second.members[0].name.as_str(),
        "{output}"
    );
    load.wait_for_write(1)?;
    let there_end = clock();
    Sites::wait_standby_leader(first, WAIT_TIMEOUT).context("the first site follows")?;
    wait_until_ready(second)?;

    let back_start = clock();
    wait_until(
        "the switch back over REST",
        2 * WAIT_TIMEOUT,
        || match second.send(0, "POST", "/site/switchover", r#"{"request_id": "back"}"#) {
            Ok(reply) if reply.status == 200 => Ok(()),
            Ok(reply) => Err(format!("{} {}", reply.status, reply.body)),
            Err(error) => Err(format!("{error:#}")),
        },
    )?;
    load.wait_for_write(0)?;
    let back_end = clock();
    first
        .wait_healthy(WAIT_TIMEOUT)
        .context("the first site is active")?;
    Sites::wait_standby_leader(second, WAIT_TIMEOUT).context("the second site follows")?;

    let history = load.verify(first)?;
    ensure!(
        incarnations(&sites)? == before,
        "a member was cloned or rewound"
    );
    println!(
        "write outage: local switchover {:?}, site switchover {:?}, and back {:?}",
        history.outage(local_start, local_end),
        history.outage(there_start, there_end),
        history.outage(back_start, back_end),
    );
    sites.finish()
}

#[test]
fn a_site_stays_active_when_the_other_is_unreachable() -> Result<()> {
    let sites = Sites::paired(single("stay-a"), single("stay-b"))?;
    let (first, second) = (&sites.first, &sites.second);
    let load = Load::start(&sites)?;
    let document = r#"{"postgresql": {"parameters": {"work_mem": "8MB"}}}"#;
    let refuses_put = |step: &str| -> Result<()> {
        let reply = second.send(0, "PUT", "/config", document)?;
        let is_refused = reply.status == 400 && reply.body.contains("promote-cluster");
        ensure!(is_refused, "{step}: {} {}", reply.status, reply.body);
        Ok(())
    };
    refuses_put("PUT /config on a paired site")?;

    let mut settings = first.get(0, "/config")?.json();
    let slots = settings.as_object_mut().and_then(|all| all.remove("slots"));
    let reply = first.send(0, "PUT", "/config", &settings.to_string())?;
    let keeps_slot = reply.status == 200 && Some(&reply.json()["slots"]) == slots.as_ref();
    ensure!(keeps_slot, "PUT /config without {slots:?}: {}", reply.body);
    let elsewhere = ["demote-cluster", "--to", "elsewhere:5432", "--yes"];
    expect_failure(first, &elsewhere, REFUSED, "is paired with")?;
    let reply = first.send(0, "DELETE", "/site/switchover", "")?;
    ensure!(reply.status == 404, "nothing to abort: {}", reply.body);

    wait_until_ready(first)?;
    sites.cut_link()?;
    wait_until("a dry run that fails", WAIT_TIMEOUT, || {
        match first.ctl(&["site", "switchover", "--dry-run"]) {
            Err(error) if format!("{error:#}").contains("is unreachable") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    expect_failure(
        first,
        &["site", "switchover", "--yes"],
        REFUSED,
        "is unreachable",
    )?;
    load.wait_for_write(0)
        .context("after the refused switchover")?;

    sites.heal_link()?;
    for cluster in [second, first] {
        cluster
            .ctl(&["site", "unpair", "--yes"])
            .context("unpair")?;
    }
    Sites::wait_standby_leader(second, WAIT_TIMEOUT).context("stream without a pairing")?;
    refuses_put("PUT /config on an unpaired site")?;
    wait_until(
        "a warning about the running source",
        WAIT_TIMEOUT,
        || match second.ctl(&["promote-cluster", "--dry-run"]) {
            Ok(output) if output.contains("is a running primary") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;

    sites.cut_link()?;
    let to = Sites::address(second);
    let impatient = ["demote-cluster", "--to", &to, "--yes", "--timeout", "1s"];
    expect_failure(first, &impatient, TIMED_OUT, "site abort")?;
    first.ctl(&["site", "abort", "--yes"]).context("abort")?;
    expect_failure(first, &impatient[..4], FAILED, "accepts writes")?;
    refuses_put("PUT /config while the link is cut")?;
    first
        .sql(0, "CREATE TABLE after_abort ()")
        .context("write after the abort")?;
    load.wait_for_write(0)?;
    sites.heal_link()?;
    load.verify(first)?;
    sites.finish()
}

fn parameter(name: &str, default: u64) -> Result<u64> {
    match std::env::var(name) {
        Ok(text) => text.parse().with_context(|| format!("{name}={text}")),
        Err(_) => Ok(default),
    }
}

/// `SITE_SWITCHES` sets the number of attempts, and `SITE_SEED` the moments of the faults.
#[test]
fn switchovers_with_link_faults_lose_nothing_and_never_overlap() -> Result<()> {
    let (attempts, seed) = (parameter("SITE_SWITCHES", 4)?, parameter("SITE_SEED", 1)?);
    let mut random = StdRng::seed_from_u64(seed);
    let sites = Sites::paired(single("faults-a"), single("faults-b"))?;
    let clusters = [&sites.first, &sites.second];
    let load = Load::start(&sites)?;
    let before = incarnations(&sites)?;
    let (mut active, mut completed) = (0, 0);
    for attempt in 1..=attempts {
        let delay = Duration::from_millis(random.random_range(500..3000));
        // Every fourth fault outlasts the time for which a site waits for an answer.
        let length = Duration::from_millis(match attempt % 4 {
            0 => 12_000,
            _ => random.random_range(200..3000),
        });
        let step = format!("attempt {attempt} of seed {seed}: cut after {delay:?} for {length:?}");
        wait_until_ready(clusters[active]).context(step.clone())?;
        let switchover = Running::start(clusters[active], &["site", "switchover", "--yes"])?;
        thread::sleep(delay);
        sites.cut_link()?;
        thread::sleep(length);
        sites.heal_link()?;
        let (code, output) = switchover.finish()?;
        println!("{step}: exit code {code}\n{output}");
        match code {
            0 => (active, completed) = (1 - active, completed + 1),
            REFUSED | FAILED => {}
            _ => bail!("{step}: exit code {code}: {output}"),
        }
        load.wait_for_write(active).context(step.clone())?;
        let passive = clusters[1 - active];
        Sites::wait_standby_leader(passive, 2 * WAIT_TIMEOUT).context(step)?;
    }
    let history = load.verify(clusters[active])?;
    ensure!(
        incarnations(&sites)? == before,
        "a member was cloned or rewound"
    );
    ensure!(attempts < 4 || completed > 0, "no switchover completed");
    let rows = history.rows.len();
    println!("{completed} of {attempts} switchovers completed; all {rows} rows are present");
    sites.finish()
}
