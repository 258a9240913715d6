//! A round in which the active site loses power, the other takes over by a handoff, and the lost one
//! returns and rejoins.

use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, Sites, WAIT_TIMEOUT, wait_until};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::load::{Load, is_from};
use super::options::Fault;
use super::round::{
    Outcome, Round, break_link, ctl_json, heal_link, observed, random_time, status,
};

/// The reported time is rounded down, and the two clocks are not read at the same instant.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(50);
/// How long a returning site is watched after it has found the other one unreachable.
const UNCONFIRMED_FOR: Duration = Duration::from_secs(1);

/// Runs one round, and sets `active` to the site that took over.
pub fn run(
    sites: &mut Sites,
    active: &mut usize,
    load: &mut Load,
    fault: Fault,
    rng: &mut StdRng,
) -> Result<Round> {
    let delay = random_time(rng, 300..2000);
    // The place of the deprovisioning among the steps; `None` runs `handoff database`.
    let place = rng.random_range(0..6_usize);
    let deprovision_at = (place < 3).then_some(place);
    let (old, new) = sites.by_role(*active);
    let replicated = load.wait_replicated(old, new)?;

    break_link(old, new, fault)?;
    sleep(delay);
    old.cut_power()?;
    let lost_at = clock();

    let (token, promised) = report(new, replicated.invoked)?;
    hand_off(new, &token, deprovision_at)?;
    *active = 1 - *active;
    load.wait_for_write(new)?;
    let lost = load.verify(new, |row| row.acknowledged > promised && is_from(old, row))?;

    // After a complete cut, the lost site returns before the link does.
    let mut dropped = 0;
    if fault != Fault::Cut {
        dropped += heal_link(old, new)?;
    }
    old.start_all()?;
    if fault == Fault::Cut {
        stays_read_only(old, load, lost_at)?;
        dropped += heal_link(old, new)?;
    }
    let rejoined = load.wait_replicated(new, old);
    load.require_silent(old, |_| true, lost_at)?;
    rejoined.context("rejoin the lost site")?;
    Sites::wait_switchable(new, old)?;
    let copies = discard_copies(old, lost > 0)?;

    let outcome = if fault == Fault::None || dropped > 0 {
        Outcome::Completed
    } else {
        Outcome::Missed
    };
    let method = deprovision_at.map_or("`handoff database`", |_| "single steps");
    let detail = format!(
        "power lost after {delay:?}; {method}; {lost} rows lost after the reported time; \
         {copies} diverged copies discarded"
    );
    Ok(Round { outcome, detail })
}

/// Returns the token of a report, and its time on the harness clock. The report must cover the row
/// that was sent at `replicated`, so that it cannot pass by promising nothing.
fn report(site: &Cluster, replicated: Duration) -> Result<(String, Duration)> {
    let clock_start = SystemTime::now().duration_since(UNIX_EPOCH)? - clock();
    wait_until("a report with a recent time", WAIT_TIMEOUT, || {
        let report = ctl_json(site, &["handoff", "report-timestamp", "--all-members"]);
        let report = report.map_err(observed)?;
        let time = report["surviving"]["last_commit_unix_ms"].as_u64();
        let time = time.map(|ms| Duration::from_millis(ms).saturating_sub(clock_start));
        match (report["token"].as_str(), time) {
            (Some(token), Some(time)) if time + CLOCK_TOLERANCE >= replicated => {
                Ok((token.to_owned(), time))
            }
            _ => Err(report.to_string()),
        }
    })
}

/// Promotes the site. The protection step is left out, because the sites have no repository.
fn hand_off(site: &Cluster, token: &str, deprovision_at: Option<usize>) -> Result<()> {
    let steps = match deprovision_at {
        None => vec![vec!["database"]],
        Some(place) => {
            let mut steps = vec![
                vec!["reset-state", token],
                vec!["promote"],
                vec!["reprovision"],
                vec!["migrate"],
            ];
            steps.insert(place, vec!["deprovision"]);
            steps
        }
    };
    for step in steps {
        let arguments = [vec!["handoff"], step, vec!["--yes", "--timeout", "60s"]];
        site.ctl(&arguments.concat())?;
    }
    Ok(())
}

/// Checks that a site that cannot reach the other one waits for it instead of choosing a primary.
fn stays_read_only(site: &Cluster, load: &Load, since: Duration) -> Result<()> {
    let require_silent = || load.require_silent(site, |_| true, since);
    let waited = wait_until("the reason `site-unconfirmed`", WAIT_TIMEOUT, || {
        if require_silent().is_err() {
            return Ok(());
        }
        let status = status(site).map_err(observed)?;
        let (verdict, other) = (&status["verdicts"][0], &status["site"]["other"]);
        let is_waiting = verdict["code"] == "site-unconfirmed" && other["contact"] == "unreachable";
        is_waiting.then_some(()).ok_or(format!("{verdict} {other}"))
    });
    sleep(UNCONFIRMED_FOR);
    require_silent().and(waited)
}

/// Discards the copies of diverged data, and returns their number. A site that had rows which the
/// other lacks must have kept one.
fn discard_copies(site: &Cluster, is_required: bool) -> Result<usize> {
    let count = || -> Result<usize> {
        let status = status(site)?;
        let copies = status["site"]["diverged_copies"].as_array();
        Ok(copies.context("the status has no diverged_copies")?.len())
    };
    let copies = wait_until("a copy of the lost rows", WAIT_TIMEOUT, || {
        match count().map_err(observed)? {
            0 if is_required => Err("no copy".to_owned()),
            copies => Ok(copies),
        }
    })?;
    if copies > 0 {
        site.ctl(&["site", "discard", "--yes"])?;
        ensure!(
            count()? == 0,
            "a diverged copy is left after `site discard`"
        );
    }
    Ok(copies)
}
