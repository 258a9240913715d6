//! Decides when a problem has lasted long enough to be reported, and when it has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use super::grouping::is_lost_member;
use super::routine::{Routine, Work};
use super::{Diagnosis, Health};
use crate::base::delivery::{END_AFTER, MAX_OPEN_PROBLEMS, OpenProblem, START_AFTER};
use crate::base::finding::{Finding, Property, Severity};
use crate::features::notifications::commands::WebhooksCommand;

/// How long a member in maintenance or a new one may be down unreported. This covers a reboot.
const PLANNED_START_AFTER: Duration = Duration::from_secs(600);

/// The same for a [`Property::Slow`] problem. The shipped alert waits as long.
const SLOW_START_AFTER: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Timer {
    present: Duration,
    absent: Duration,
}

/// How long each problem has been present or absent.
#[derive(Default)]
pub struct Tracker {
    timers: BTreeMap<(String, String), Timer>,
}

impl Tracker {
    /// Takes a diagnosis that stands for the last `elapsed`, and returns what should be recorded.
    pub fn observe(
        &mut self,
        diagnosis: &Diagnosis,
        routine: &Routine,
        elapsed: Duration,
    ) -> Option<WebhooksCommand> {
        let open = &routine.reported;
        for timer in self.timers.values_mut() {
            timer.absent += elapsed;
        }
        let (mut started, mut ended) = (Vec::<OpenProblem>::new(), Vec::new());
        let warnings = diagnosis
            .with(Severity::Warning)
            .filter(|it| it.code.has(Property::Notifies));
        for found in diagnosis.problems.iter().chain(warnings) {
            let timer = self
                .timers
                .entry((found.name.clone(), found.member.clone()))
                .or_default();
            timer.present += std::mem::take(&mut timer.absent).min(elapsed);
            let is_planned = routine.explains(found)
                && [Work::Maintenance, Work::Clone]
                    .iter()
                    .any(|work| routine.concerns(*work, &found.member));
            let delay = if is_planned {
                PLANNED_START_AFTER
            } else if found.code.has(Property::Slow) {
                SLOW_START_AFTER
            } else {
                START_AFTER
            };
            let is_new = !open.iter().chain(&started).any(|it| it.is(found));
            if is_new && timer.present >= delay && open.len() + started.len() < MAX_OPEN_PROBLEMS {
                started.push(OpenProblem::from(found));
            }
        }
        for problem in open {
            let timer = self
                .timers
                .entry((problem.code.clone(), problem.member.clone()))
                .or_default();
            if may_persist(problem, diagnosis) {
                timer.absent = Duration::ZERO;
            } else if timer.absent >= END_AFTER {
                ended.push(problem.clone());
            }
        }
        self.timers.retain(|_, timer| timer.absent < END_AFTER);
        let is_changed = !started.is_empty() || !ended.is_empty();
        is_changed.then_some(WebhooksCommand::RecordProblems { started, ended })
    }
}

/// An outage hides other problems, and so does a member that is down. They have not ended then.
fn may_persist(problem: &OpenProblem, diagnosis: &Diagnosis) -> bool {
    let is_evidence = |found: &Finding| {
        let counts = found.severity != Severity::Warning || found.code.has(Property::Notifies);
        counts && (problem.is(found) || is_lost_member(found) && found.member == problem.member)
    };
    diagnosis.health == Health::Unavailable || diagnosis.all.iter().any(is_evidence)
}
