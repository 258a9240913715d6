//! The health campaign: tests the verdict of `clusterctl status` on installed hosts, under
//! administrator actions and host differences.

mod changes;
mod oracle;
mod plan;
mod site;
mod verdict;
pub mod whole_product;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use self::changes::{Change, Removal};
use self::plan::Class;
use self::site::{MEMBERS, Site};
use self::verdict::{LIMIT, Watched, watch};
use crate::clients::sql::SWITCH_WAL;
use crate::debian::admin;
use crate::status::Status;

pub use self::plan::{Kind, Role, Step, plan};

/// A shorter alarm is not a detection: a reload alone can cause one.
const STEADY_ALARM: Duration = Duration::from_secs(2);
/// Longer than the interval of the members' reports, so that HEALTHY is not from before the step.
const STEADY_HEALTH: Duration = Duration::from_millis(800);
/// How long an expected state is watched. It also lasts through the oracle and the next step.
const EXPECTED_WATCH: Duration = Duration::from_secs(5);
/// A backup after this many runs of the oracle bounds the WAL that a restore replays.
const BACKUP_EVERY: usize = 4;

/// The results of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The steps that were run.
    pub steps: usize,
    /// The HEALTHY verdicts that the oracle confirmed.
    pub confirmed: usize,
    /// The time until each difference was reported.
    pub detections: Vec<Duration>,
    /// The time until the verdict was HEALTHY after each removal.
    pub clearances: Vec<Duration>,
    /// False verdicts and failed commands.
    pub findings: Vec<String>,
}

/// Runs the steps and prints a line for each. Stops at the first finding unless `keep_going`.
pub fn run(steps: &[Step], keep_going: bool) -> Result<Outcome> {
    let started = Instant::now();
    let mut run = Run::start(Outcome::default())?;
    println!("Installed in {} s.", started.elapsed().as_secs());
    for step in steps {
        run.outcome.steps += 1;
        run.log.clear();
        let (number, time, started) = (run.outcome.steps, jiff::Timestamp::now(), Instant::now());
        let result = run
            .step(step)
            .and_then(|()| run.site.machines.require_no_errors());
        let (line, seconds) = (run.log.join("; "), started.elapsed().as_secs_f64());
        println!("{number:3} {} {seconds:4.1} s  {line}", time.strftime("%T"));
        let Err(error) = result else { continue };
        let finding = format!("step {number} ({line}): {error:#}\n{}", run.keep_evidence());
        println!("FINDING: {finding}");
        run.outcome.findings.push(finding);
        if !keep_going {
            break;
        }
        let recovered = run.site.machines.require_no_errors();
        if let Err(error) = recovered.and_then(|()| run.step(&Step::Remove)) {
            println!("Installing a new cluster, because this one did not recover: {error:#}");
            run = Run::start(run.finish())?;
        }
    }
    Ok(run.finish())
}

struct Run {
    site: Site,
    /// The differences and expected states in force, each with its member.
    active: Vec<(Kind, usize)>,
    removals: Vec<Removal>,
    /// The warnings that the active differences caused.
    warnings: BTreeSet<String>,
    oracle_runs: usize,
    /// The parts of the current step's line.
    log: Vec<String>,
    outcome: Outcome,
}

impl Run {
    fn start(outcome: Outcome) -> Result<Self> {
        let mut run = Self {
            site: Site::install().context("install the cluster")?,
            active: Vec::new(),
            removals: Vec::new(),
            warnings: BTreeSet::new(),
            oracle_runs: 0,
            log: Vec::new(),
            outcome,
        };
        run.wait_healthy(Duration::ZERO)
            .with_context(|| run.keep_evidence())?;
        Ok(run)
    }

    fn finish(self) -> Outcome {
        self.site.machines.remove();
        self.outcome
    }

    fn step(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Apply(changes) => self.apply(changes),
            Step::Remove => self.remove(),
        }
    }

    fn apply(&mut self, changes: &[(Kind, Role)]) -> Result<()> {
        let before = Status::read(&self.site.hosts[self.observer()])?;
        let primary = before.primary(&MEMBERS)?;
        let mut affected = Vec::new();
        let started = Instant::now();
        for &(kind, role) in changes {
            let member = (primary + role as usize) % MEMBERS.len();
            let role = if member == primary {
                "primary"
            } else {
                "standby"
            };
            self.log
                .push(format!("{kind} on {role} {}", MEMBERS[member]));
            affected.push(member);
            if kind.class() != Class::Action {
                self.active.push((kind, member));
            }
            let mut change = Change {
                site: &mut self.site,
                member,
                primary,
                number: self.outcome.steps,
                removals: &mut self.removals,
            };
            change.apply(kind).context("failed action")?;
        }
        self.log.push(format!(
            "applied in {:.1} s",
            started.elapsed().as_secs_f64()
        ));
        let status = if self.has_difference() {
            let status = self.wait_reported(&before)?;
            // WAL that is due for archiving during a fault must be restorable afterwards. Two faults
            // can stop the primary.
            if self.site.admin_sql(primary, SWITCH_WAL).is_err() {
                self.log.push("no WAL switch".to_owned());
            }
            status
        } else if changes
            .iter()
            .all(|(kind, _)| kind.class() == Class::Expected)
        {
            self.stays_healthy()?
        } else {
            self.wait_healthy(STEADY_HEALTH)?.status
        };
        if status.is_healthy() {
            self.confirm(&status, &affected)?;
        }
        Ok(())
    }

    fn remove(&mut self) -> Result<()> {
        let mut affected = Vec::new();
        for (kind, member) in self.active.drain(..) {
            self.log
                .push(format!("remove {kind} on {}", MEMBERS[member]));
            affected.push(member);
        }
        while let Some(removal) = self.removals.pop() {
            removal(&self.site).context("failed removal")?;
        }
        let cleared = self.wait_healthy(STEADY_HEALTH)?;
        self.warnings.clear();
        self.outcome.clearances.extend(cleared.after);
        self.confirm(&cleared.status, &affected)
    }

    fn has_difference(&self) -> bool {
        self.active.iter().any(|(kind, _)| kind.is_difference())
    }

    /// The members, in an order that changes with each step.
    fn rotation(&self) -> [usize; 3] {
        [0, 1, 2].map(|offset| (self.outcome.steps + offset) % MEMBERS.len())
    }

    /// The member to ask. It is unaffected, so it must learn of a difference from the others.
    fn observer(&self) -> usize {
        let is_unaffected = |member: &usize| self.active.iter().all(|(_, other)| other != member);
        self.rotation().into_iter().find(is_unaffected).unwrap_or(0)
    }

    fn watch(
        &mut self,
        limit: Duration,
        steady: Duration,
        condition: impl Fn(&Status) -> bool,
    ) -> Result<Watched> {
        let watched = watch(&self.site, self.observer(), limit, steady, condition)?;
        self.log.push(match watched.after {
            Some(after) => format!("{} after {:.1} s", watched.status, after.as_secs_f64()),
            None => format!("still {} after {} s", watched.status, limit.as_secs()),
        });
        Ok(watched)
    }

    fn wait_healthy(&mut self, steady: Duration) -> Result<Watched> {
        let warnings = self.warnings.clone();
        let is_clear =
            |status: &Status| status.is_healthy() && status.warnings().is_disjoint(&warnings);
        // Before PostgreSQL 17, a standby loads its copy of a logical slot only when it starts. The
        // administrator restarts it when asked to, which can happen once for each standby.
        let mut restarts = if self.site.slots.is_empty() { 0 } else { 2 };
        loop {
            let needs_restart = |status: &Status| restarts > 0 && status.has_pending_restart();
            let watched = self.watch(LIMIT, steady, |status| {
                is_clear(status) || needs_restart(status)
            })?;
            ensure!(
                watched.after.is_some(),
                "lasting false alarm: {}",
                watched.status
            );
            if is_clear(&watched.status) {
                return Ok(watched);
            }
            restarts -= 1;
            self.log.push("restart --pending".to_owned());
            self.site
                .ctl(self.observer(), "restart --pending --timeout 1min")
                .context("failed action")?;
        }
    }

    fn stays_healthy(&mut self) -> Result<Status> {
        let Watched { status, after } = self.watch(EXPECTED_WATCH, Duration::ZERO, |status| {
            !status.is_healthy()
        })?;
        ensure!(
            after.is_none() && status.is_healthy(),
            "false alarm in an expected state: {status}"
        );
        Ok(status)
    }

    fn wait_reported(&mut self, before: &Status) -> Result<Status> {
        let is_drift = self
            .active
            .iter()
            .all(|(kind, _)| kind.class() != Class::Fault);
        let known = before.warnings();
        let Watched { status, after } = self.watch(LIMIT, STEADY_ALARM, |status| {
            !status.is_healthy() || is_drift && !status.warnings().is_subset(&known)
        })?;
        self.warnings = &status.warnings() - &known;
        match after {
            Some(after) => self.outcome.detections.push(after),
            None if is_drift || !status.is_healthy() => bail!("difference not reported in time"),
            None => {}
        }
        Ok(status)
    }

    /// Runs the oracle on a HEALTHY cluster, preferably with an `affected` member as the target.
    fn confirm(&mut self, status: &Status, affected: &[usize]) -> Result<()> {
        let primary = status.primary(&MEMBERS)?;
        let mut members = affected.iter().copied().chain(self.rotation());
        let target = members
            .find(|member| *member != primary && status.is_eligible(MEMBERS[*member]))
            .context("false HEALTHY: no standby is eligible")?;
        self.oracle_runs += 1;
        let times = oracle::check(&self.site, primary, target, &self.oracle_runs.to_string());
        self.log.push(times.context("false HEALTHY")?);
        if !self.active.contains(&(Kind::AlterSystem, target)) {
            oracle::check_setting(&self.site, target).context("false HEALTHY")?;
        }
        self.outcome.confirmed += 1;
        if self.has_difference() {
            return Ok(());
        }
        if self.oracle_runs.is_multiple_of(BACKUP_EVERY) {
            self.log.push("backup".to_owned());
            self.site
                .ctl(target, "backup create")
                .context("failed action")?;
        }
        self.wait_healthy(Duration::ZERO).map(drop)
    }

    /// Saves the status and the logs, and says where.
    fn keep_evidence(&self) -> String {
        admin::keep_evidence("health", self.outcome.steps, &self.site.hosts)
    }
}
