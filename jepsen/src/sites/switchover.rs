//! A round of `clusterctl site switchover`, with a fault at a random moment.
//!
//! The switchover may be refused or aborted. In every case the exit code is true, no row is lost,
//! and no member is rewound or cloned.

use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{Cluster, Sites, WAIT_TIMEOUT, wait_until};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::load::Load;
use super::options::Fault;
use super::round::{Outcome, Round, break_link, heal_link, random_time};

/// The exit codes of `clusterctl`.
const REFUSED: i32 = 3;
const UNREACHABLE: i32 = 4;
const TIMED_OUT: i32 = 5;
const FAILED: i32 = 7;

/// Longer than the 10 s for which a site waits for each answer.
const LONG_CUT: Duration = Duration::from_secs(12);

/// Runs one round, and sets `active` to the site that is active afterwards.
pub fn run(
    sites: &mut Sites,
    active: &mut usize,
    load: &mut Load,
    fault: Fault,
    rng: &mut StdRng,
) -> Result<Round> {
    let delay = random_time(rng, 200..2600);
    let length = match random_time(rng, 200..3000) {
        _ if fault == Fault::LongCut => LONG_CUT,
        length => length,
    };
    let victim = rng.random_range(0..sites.first.members.len());
    let before = sites.incarnations()?;

    let (old, new) = sites.by_role(*active);
    if fault == Fault::HeldStall {
        break_link(old, new, fault)?;
    }
    let mut command = start(old)?;
    let mut has_hit = false;
    if fault != Fault::HeldStall {
        sleep(delay);
        if command.try_wait()?.is_none() {
            has_hit = inject(old, new, fault, victim, length)?;
        }
    }
    let output = command.wait_with_output()?;
    has_hit |= heal_link(old, new)? > 0;
    let text = String::from_utf8_lossy(&output.stderr);
    let ended = format!("clusterctl ended with {}: {text}", output.status);

    let (has_switched, otherwise) = match output.status.code() {
        Some(0) => (true, Outcome::Aborted),
        Some(REFUSED) => (false, Outcome::Refused),
        Some(FAILED) => (false, Outcome::Aborted),
        Some(UNREACHABLE) if fault == Fault::KillActive => (false, Outcome::Refused),
        // The command lost its daemon and claims no outcome.
        Some(TIMED_OUT) if fault == Fault::KillActive => {
            (has_settled_on(new, old)?, Outcome::Aborted)
        }
        _ => bail!("{ended}"),
    };
    if has_switched {
        *active = 1 - *active;
    }
    let (primary, standby) = sites.by_role(*active);
    load.wait_for_write(primary).context(ended)?;
    load.verify(primary, |_| false)?;
    Sites::wait_switchable(primary, standby)?;
    ensure!(
        sites.incarnations()? == before,
        "a member was cloned or rewound"
    );
    let outcome = match (has_switched, has_hit) {
        (true, true) => Outcome::Completed,
        (true, false) => Outcome::Missed,
        (false, _) => otherwise,
    };
    let mut detail = match fault {
        Fault::HeldStall => "throughout".to_owned(),
        _ => format!("after {delay:?} for {length:?}"),
    };
    if let Some(cause) = text.lines().last().filter(|_| !has_switched) {
        detail.push_str(&format!("; {cause}"));
    }
    Ok(Round { outcome, detail })
}

fn start(active: &Cluster) -> Result<Child> {
    let mut command = active.ctl_command(&["site", "switchover", "--yes", "--timeout", "90s"])?;
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let child = command.stderr(Stdio::piped()).spawn();
    child.context("start clusterctl")
}

/// Injects a fault and ends it after `length`. Returns whether it had an effect.
fn inject(
    active: &mut Cluster,
    passive: &mut Cluster,
    fault: Fault,
    victim: usize,
    length: Duration,
) -> Result<bool> {
    let member = match fault {
        Fault::KillActive => &mut active.members[victim],
        Fault::KillPassive => &mut passive.members[victim],
        _ => {
            break_link(active, passive, fault)?;
            sleep(length);
            return Ok(heal_link(active, passive)? > 0);
        }
    };
    member.kill_daemon()?;
    sleep(length);
    member.start()?;
    Ok(true)
}

/// Waits until no switchover is in progress, and returns whether `site` is the active one.
fn has_settled_on(site: &Cluster, other: &Cluster) -> Result<bool> {
    let dry_run = |cluster: &Cluster| cluster.ctl(&["site", "switchover", "--dry-run"]);
    wait_until("the switchover to end", 2 * WAIT_TIMEOUT, || {
        match (dry_run(site), dry_run(other)) {
            (Ok(_), Err(_)) => Ok(true),
            (Err(_), Ok(_)) => Ok(false),
            both => Err(format!("{both:?}")),
        }
    })
}
