//! The long run of the whole product: one installed cluster with default settings and every feature
//! meets faults, disturbances, everyday tasks and a major upgrade under load, and is then rebuilt.

mod allowance;
mod deployment;
mod faults;
mod growth;
mod plan;
mod promises;
mod rebuild;
mod resources;
mod tasks;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use self::allowance::Allowance;
use self::deployment::Deployment;
use self::growth::Trend;
use self::plan::LAST_PHASE;
use self::promises::Primary;
use self::resources::Resources;
use crate::applications::{Mark, SteadyLoad};
use crate::clients::rows::Rows;
use crate::debian::admin::keep_evidence;
use crate::debian::majors::NAMES;
use crate::wait_until;

pub use self::plan::{Kind, Length, Plan, Step};

/// The length of a release's run, in which every resource must be judged.
pub const FULL_LENGTH: Duration = Duration::from_secs(2 * 3600);
/// Names the directory of the evidence.
const NAME: &str = "whole-product";
/// The limit of a wait. It includes a rewind, and PostgreSQL's synchronization of the slot.
const PATIENCE: Duration = Duration::from_secs(90);
/// The interval of full backups and pruning.
const BACKUP_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The results of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The steps that were run, including the rebuild.
    pub steps: usize,
    /// The acknowledged rows at the last check.
    pub rows: usize,
    /// The resources that stopped growing.
    pub bounded: usize,
    /// The resources whose samples were too few to judge.
    pub not_judged: usize,
    /// Whether the cluster was rebuilt with the same rows.
    pub is_rebuilt: bool,
    /// Broken promises and failed commands.
    pub findings: Vec<String>,
}

struct Run {
    load: SteadyLoad,
    site: Deployment,
    /// The primary at the last check.
    primary: Primary,
    /// The rows from before the rebuild.
    restored: Rows,
    logged_errors: BTreeSet<String>,
    /// When a step last killed a postmaster.
    crashed_at: Option<Instant>,
    resources: Resources,
    /// The current step, from 1, and when it began.
    number: usize,
    began: Instant,
    outcome: Outcome,
}

/// Runs the plan and the rebuild, and prints their progress. Stops after the first step with a
/// finding, or with `keep_going` when the cluster does not recover.
pub fn run(mut plan: Plan, keep_going: bool) -> Result<Outcome> {
    let mut run = Run::start()?;
    let may_continue = |run: &Run, has_recovered: bool| {
        has_recovered && (keep_going || run.outcome.findings.is_empty())
    };
    let mut has_recovered = run.check_new_cluster();
    let (started, mut backed_up) = (Instant::now(), Instant::now());
    while may_continue(&run, has_recovered)
        && let Some(step) = plan.next(started.elapsed())
    {
        let is_backup_due = backed_up.elapsed() >= BACKUP_INTERVAL;
        if is_backup_due {
            backed_up = Instant::now();
        }
        has_recovered = run.step(step, is_backup_due);
        if has_recovered {
            run.sample(started.elapsed());
        }
    }
    let may_rebuild = may_continue(&run, has_recovered);
    run.judge_resources(started.elapsed(), plan.length);
    if may_rebuild {
        run.begin("destroy all hosts, and rebuild");
        let rebuilt = run.rebuild();
        run.outcome.is_rebuilt = run.record(rebuilt);
        if run.outcome.is_rebuilt {
            run.check_new_cluster();
        }
    }
    run.outcome.steps = run.number;
    run.site.machines.remove();
    Ok(run.outcome)
}

impl Run {
    fn start() -> Result<Self> {
        let began = Instant::now();
        println!("  0 {} install", jiff::Timestamp::now().strftime("%T"));
        let mut site = Deployment::boot().context("boot the hosts")?;
        let installed = site.install();
        installed.with_context(|| format!("install; {}", keep_evidence(NAME, 0, &site.hosts)))?;
        Ok(Self {
            load: site.start_load(0)?,
            primary: Primary::find(&site)?,
            site,
            restored: Rows::new(),
            logged_errors: BTreeSet::new(),
            crashed_at: None,
            resources: Resources::default(),
            number: 0,
            began,
            outcome: Outcome::default(),
        })
    }

    fn begin(&mut self, title: &str) {
        (self.number, self.began) = (self.number + 1, Instant::now());
        let (time, primary) = (jiff::Timestamp::now(), NAMES[self.primary.member]);
        let time = time.strftime("%T");
        println!("{:3} {time} {title}; {primary} is the primary", self.number);
    }

    /// Returns whether the cluster has recovered.
    fn step(&mut self, step: Step, is_backup_due: bool) -> bool {
        self.begin(&step.to_string());
        let member = (self.primary.member + step.role as usize) % NAMES.len();
        let applied = self.apply(step, member);
        if step.kind == Kind::KillPostgres {
            self.crashed_at = Some(Instant::now());
        }
        let allowance = allowance::of(step, self.began.elapsed());
        self.note(&format!("done on {}", NAMES[member]));
        self.record(applied.context("failed action"));
        self.check(&allowance, step.kind.is_fault(), is_backup_due)
    }

    fn apply(&mut self, Step { kind, length, .. }: Step, member: usize) -> Result<()> {
        match kind {
            Kind::PowerCut => self.cut_power(member, length),
            Kind::KillPostgres => self.kill_postgres(member),
            Kind::KillDaemon => self.kill_daemon(member),
            Kind::Isolation => self.isolate(member, length),
            Kind::StoreOutage => self.break_store(member, length),
            Kind::Blip => self.blip(length),
            Kind::Stall => self.stall(length),
            Kind::BusyCpus => self.occupy_cpus(length),
            Kind::Parameter => self.change_parameter(member),
            Kind::RollingRestart => self.restart_pending(member),
            Kind::Switchover => self.ctl(member, &format!("switchover --to {}", NAMES[member])),
            Kind::RotateSecrets => self.rotate_secrets(member),
            Kind::Reboot => self.reboot(member),
            Kind::StopAndStart => self.stop_and_start(member),
            Kind::Diagnose => self.diagnose(member),
            Kind::RestoreTable => self.restore_table(member),
            Kind::Backup => self.ctl(member, "backup create --incremental"),
            Kind::Verify => self.ctl(member, "backup verify"),
            Kind::Prune => self.ctl(member, "backup prune"),
            Kind::ReplaceHost => self.replace_host(member),
            Kind::Upgrade => self.upgrade(member),
        }
    }

    /// The writers' time counts from their first commits.
    fn check_new_cluster(&mut self) -> bool {
        let writing = self.await_writes(Mark::now());
        let writing = writing.and_then(|()| self.load.take_outages().map(drop));
        self.record(writing) && self.check(&allowance::harmless(), false, false)
    }

    /// Runs every check, also after one has failed. Returns whether the cluster has recovered.
    fn check(&mut self, allowance: &Allowance, is_fault: bool, is_backup_due: bool) -> bool {
        let recovered = self.await_writes(Mark::now());
        if !self.record(recovered.and_then(|()| self.await_health())) {
            return false;
        }
        self.note("HEALTHY");
        let before = self.primary.clone();
        let mut results = vec![self.check_primary(allowance), self.check_verdict()];
        let has_failed_over = is_fault && self.primary != before;
        if is_backup_due {
            results.push(self.back_up_and_prune(self.primary.member));
            self.note("full backup and pruning");
        }
        results.extend([
            self.check_settings(),
            self.check_rows(),
            self.check_consumer(),
            self.check_restore().context("restore the latest commit"),
            self.await_health(),
            self.check_outages(allowance),
            self.check_chat(is_fault, has_failed_over),
            self.check_journals(),
        ]);
        let failures = results.into_iter().map(|result| self.record(result));
        if failures.filter(|has_passed| !has_passed).count() == 0 {
            self.note(&format!("checked {} rows", self.outcome.rows));
        }
        true
    }

    fn sample(&mut self, time: Duration) {
        // A file can disappear while its directory is measured.
        let readings = eventually("read the resources", || resources::read(&self.site));
        let added = readings.map(|readings| self.resources.add(time, readings));
        self.record(added);
    }

    /// Judges the last phase, in which no daemon was restarted.
    fn judge_resources(&mut self, elapsed: Duration, length: Length) {
        // A run that has stopped early has a finding already.
        let is_due =
            matches!(length, Length::Time(time) if (FULL_LENGTH..=elapsed).contains(&time));
        println!("Resources in the last third of the run:");
        for (trend, text) in self.resources.trends(elapsed.mul_f64(LAST_PHASE)) {
            println!("    {text}");
            let is_finding = match trend {
                Trend::Growing(_) => true,
                Trend::Bounded(_) => false,
                Trend::Unknown => is_due,
            };
            self.outcome.bounded += usize::from(matches!(trend, Trend::Bounded(_)));
            self.outcome.not_judged += usize::from(trend == Trend::Unknown);
            self.outcome.findings.extend(is_finding.then_some(text));
        }
        let saved = self.resources.save().map(|place| println!("    {place}"));
        self.record(saved);
    }

    /// Turns an error into a finding. Returns whether there was none.
    fn record(&mut self, result: Result<()>) -> bool {
        let Err(error) = result else { return true };
        let finding = format!("step {}: {error:#}", self.number);
        let evidence = keep_evidence(NAME, self.number, &self.site.hosts);
        println!("FINDING: {finding}\n{evidence}");
        self.outcome.findings.push(finding);
        false
    }

    fn note(&self, text: &str) {
        println!("    {:6.1} s  {text}", self.began.elapsed().as_secs_f64());
    }
}

/// Repeats `attempt` until it succeeds, for at most `limit`.
fn within<T>(what: &str, limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until(what, limit, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}

fn eventually<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    within(what, PATIENCE, attempt)
}
