//! Upgrades that fail, are undone early, or lose a host.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::BIN;
use cluster_tests::debian::majors::{TIMEOUT, UpgradeSite};
use cluster_tests::wait_until;

use super::{CONTENTS, SCHEMA, expect_everywhere, expect_no_leftovers, refusal};

/// Each phase, and what appears on the source's host when it begins.
const PHASES: [(&str, &str); 4] = [
    ("stopping", ".upgraded"),
    ("converting", ".upgraded/pg_upgrade_output.d"),
    ("relinking", ".upgraded/standby.signal"),
    ("starting", ".aside"),
];

/// Inserts numbered rows from the application host, and lists those that were acknowledged.
struct Writer<'a>(&'a UpgradeSite);

impl Writer<'_> {
    fn start(site: &UpgradeSite) -> Result<Writer<'_>> {
        site.sql("SET ROLE app; DROP TABLE IF EXISTS acked; CREATE TABLE acked (id int)")?;
        let dsn = site.ctl("dsn --dbname app --user app")?;
        site.application.sh(&format!(
            "cat >/root/write <<'END'\n\
             for i in $(seq 1000000); do\n\
             {BIN}/psql -Xq \"{} password={}\" -c \"INSERT INTO acked VALUES ($i)\" && echo $i || sleep 0.2\n\
             done >/root/acked 2>/dev/null\n\
             END\n\
             : >/root/acked; systemd-run --collect --unit writer bash /root/write",
            dsn.trim(),
            site.password
        ))?;
        let writer = Writer(site);
        writer.wait_for_commit()?;
        Ok(writer)
    }

    fn acknowledged(&self) -> Result<String> {
        Ok(std::fs::read_to_string(
            self.0.application.root().join("root/acked"),
        )?)
    }

    fn wait_for_commit(&self) -> Result<()> {
        let before = self.acknowledged()?.len();
        wait_until("a row is acknowledged", TIMEOUT, || {
            let has_grown = self.acknowledged().is_ok_and(|now| now.len() > before);
            has_grown.then_some(()).ok_or("none".to_owned())
        })
    }

    fn finish(self) -> Result<()> {
        self.wait_for_commit()?;
        self.0.application.sh("systemctl stop writer")?;
        let (acknowledged, rows) = (self.acknowledged()?, self.0.sql("TABLE acked")?);
        let rows: BTreeSet<&str> = rows.lines().collect();
        let lost: Vec<&str> = acknowledged
            .lines()
            .filter(|id| !rows.contains(id))
            .collect();
        ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        Ok(())
    }
}

/// Starts an upgrade, and returns the member with each method when `sign` appears on the primary.
fn upgrade_until<'a>(site: &'a UpgradeSite, sign: &str) -> Result<[&'a Machine; 3]> {
    let path = format!(
        "{}{}{sign}",
        site.primary()?.root().display(),
        site.data_dir
    );
    let started: serde_json::Value =
        serde_json::from_str(&site.ctl("upgrade --to 18 --no-wait -o json")?)?;
    let members = started["members"].as_array().context("no members")?;
    let with = |method: &str| {
        let found = members.iter().position(|it| it["method"] == method);
        found.map(|at| &site.members[at]).context(method.to_owned())
    };
    // Some phases are shorter than the usual polling interval.
    let deadline = Instant::now() + TIMEOUT;
    while !std::fs::exists(&path)? {
        ensure!(
            Instant::now() < deadline,
            "{path} did not appear: {}",
            site.upgrade()?
        );
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok([with("convert")?, with("relink")?, with("clone")?])
}

/// Checks the cluster in whichever version it ends, and returns it to version 14.
fn settle(site: &UpgradeSite, writer: Writer, contents: &str) -> Result<String> {
    let stage = site.wait_for_stage(&["unconfirmed", "failed", "cancelled", "undone"])?;
    if stage == "unconfirmed" {
        expect_everywhere(site, 18, contents)?;
        writer.finish()?;
        site.ctl("upgrade undo")?;
        expect_everywhere(site, 14, contents)?;
    } else {
        expect_everywhere(site, 14, contents)?;
        writer.finish()?;
    }
    expect_no_leftovers(site)?;
    Ok(stage)
}

fn start() -> Result<(UpgradeSite, String)> {
    let site = UpgradeSite::start(14, 18)?;
    site.sql(SCHEMA)?;
    let contents = site.sql(CONTENTS)?;
    Ok((site, contents))
}

#[test]
fn a_failure_or_an_early_undo_loses_no_row() -> Result<()> {
    let (site, contents) = start()?;
    // `pg_upgrade --check` accepts this view, whose column no longer exists.
    let view = "CREATE VIEW old AS SELECT checkpoints_timed FROM pg_stat_bgwriter";
    site.sql(view)?;
    let refused = refusal(&site, "upgrade --to 18")?;
    ensure!(
        refused.contains("checkpoints_timed") && refused.contains("nothing was changed"),
        "{refused}"
    );
    site.sql("DROP VIEW old")?;

    // The same view appears after the checks.
    let writer = Writer::start(&site)?;
    upgrade_until(&site, PHASES[0].1)?;
    site.sql(view)?;
    ensure!(settle(&site, writer, &contents)? == "failed");
    let upgrade = site.upgrade()?.to_string();
    ensure!(upgrade.contains("checkpoints_timed"), "{upgrade}");
    site.sql("DROP VIEW old")?;

    let writer = Writer::start(&site)?;
    upgrade_until(&site, PHASES[1].1)?;
    site.ctl("upgrade undo")?;
    ensure!(settle(&site, writer, &contents)? == "cancelled");

    let writer = Writer::start(&site)?;
    site.ctl("upgrade --to 18 --copy")?;
    ensure!(settle(&site, writer, &contents)? == "unconfirmed");
    site.machines.finish()
}

fn lose_in_each_phase(role: usize) -> Result<()> {
    let (site, contents) = start()?;
    for (phase, sign) in PHASES {
        let writer = Writer::start(&site)?;
        let victim = upgrade_until(&site, sign)?[role];
        victim.power_off()?;
        // Without it, the cluster must serve in one version or the other.
        site.wait_for_stage(&["unconfirmed", "failed", "undone"])
            .context(phase)?;
        writer.wait_for_commit().context(phase)?;
        victim.power_on()?;
        let stage = settle(&site, writer, &contents).context(phase)?;
        eprintln!("{} was lost while {phase}: {stage}", victim.name());
    }
    site.machines.finish()
}

#[test]
fn losing_the_primary_in_any_phase_loses_no_row() -> Result<()> {
    lose_in_each_phase(0)
}

#[test]
fn losing_the_relinked_standby_in_any_phase_loses_no_row() -> Result<()> {
    lose_in_each_phase(1)
}

#[test]
fn losing_the_keeper_in_any_phase_loses_no_row() -> Result<()> {
    lose_in_each_phase(2)
}
