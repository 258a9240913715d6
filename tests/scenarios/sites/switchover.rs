//! A site switchover loses no row and never leaves two primaries. The site campaign in `jepsen`
//! adds faults at random moments.

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, Writers, orphans, wait_until};
use serde_json::Value;

const REFUSED: i32 = 3;
const TIMED_OUT: i32 = 5;
const FAILED: i32 = 7;

fn single(name: &str) -> ClusterBuilder {
    ClusterBuilder::new(name).members(1, 0)
}

/// Writers that have their own sessions at each site, so that they would notice two primaries.
pub(super) struct Load([Writers; 2]);

impl Load {
    pub(crate) fn start(sites: &Sites) -> Result<Load> {
        let first = sites.first.start_writers(2).context("start the writers")?;
        let mut options = sites.second.writer_options(1);
        options.first = 100;
        Ok(Load([first, sites.second.writers(&options)]))
    }

    /// Waits until the site with this index acknowledges a row.
    pub(super) fn wait_for_write(&self, site: usize) -> Result<()> {
        let (since, what) = (clock(), format!("a write at site {site}"));
        wait_until(&what, WAIT_TIMEOUT, || {
            let row = self.0[site].newest_after(since);
            row.map(drop).ok_or_else(|| "none".to_owned())
        })
    }

    /// Stops the writers, and checks that `active` has every row and that no primaries overlapped.
    pub(super) fn verify(self, active: &Cluster) -> Result<()> {
        let [first, second] = self.0;
        let mut history = first.stop();
        history.merge(second.stop());
        require_no_overlap(&history)?;
        let missing = active.missing(active.wait_primary(WAIT_TIMEOUT)?, &history)?;
        ensure!(
            missing.is_empty(),
            "acknowledged rows are lost: {missing:?}"
        );
        Ok(())
    }
}

fn expect_failure(cluster: &Cluster, arguments: &[&str], code: i32, words: &str) -> Result<()> {
    let output = orphans::output(&mut cluster.ctl_command(arguments)?)?;
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    ensure!(
        output.status.code() == Some(code) && text.contains(words),
        "{arguments:?}: expected exit code {code} and `{words}`, got {}: {text}",
        output.status
    );
    Ok(())
}

#[test]
fn sites_switch_there_and_back_without_loss_or_clone() -> Result<()> {
    let sites = Sites::paired(ClusterBuilder::new("switch-a"), single("switch-b"))?;
    let (first, second) = (&sites.first, &sites.second);
    let load = Load::start(&sites)?;
    load.wait_for_write(0)?;

    first
        .ctl(&["switchover", "--yes"])
        .context("local switchover")?;
    load.wait_for_write(0)?;
    first.wait_replicating(WAIT_TIMEOUT)?;
    Sites::wait_switchable(first, second)?;
    let before = sites.incarnations()?;
    let switch = ["site", "switchover", "--yes"];
    expect_failure(second, &switch, REFUSED, "--endpoints")?;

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
    Sites::wait_switchable(second, first).context("the first site follows")?;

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
    first
        .wait_replicating(WAIT_TIMEOUT)
        .context("the first site is active")?;
    Sites::wait_standby_leader(second, WAIT_TIMEOUT).context("the second site follows")?;

    load.verify(first)?;
    ensure!(
        sites.incarnations()? == before,
        "a member was cloned or rewound"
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

    let mut settings = first.read(0, "/config")?.json();
    let slots = settings.as_object_mut().and_then(|all| all.remove("slots"));
    let reply = first.send(0, "PUT", "/config", &settings.to_string())?;
    let keeps_slot = reply.status == 200 && Some(&reply.json()["slots"]) == slots.as_ref();
    ensure!(keeps_slot, "PUT /config without {slots:?}: {}", reply.body);
    let elsewhere = ["demote-cluster", "--to", "elsewhere:5432", "--yes"];
    expect_failure(first, &elsewhere, REFUSED, "is paired with")?;
    let reply = first.send(0, "DELETE", "/site/switchover", "")?;
    ensure!(reply.status == 404, "nothing to abort: {}", reply.body);

    Sites::wait_switchable(first, second)?;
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
    expect_failure(first, &impatient, TIMED_OUT, "cancel demotion")?;
    first
        .ctl(&["cancel", "demotion", "--yes"])
        .context("abort")?;
    expect_failure(first, &impatient, TIMED_OUT, "cancel demotion")?;
    first.ctl(&["cancel", "demotion", "--yes"])?;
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
