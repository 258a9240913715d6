//! Turns findings into the verdict. No decision depends on it.

mod grouping;
pub mod lasting;
pub mod routine;
#[cfg(test)]
mod tests;

use crate::base::finding::{Finding, Severity};
use routine::Routine;

/// The health of the cluster. The names are released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Health {
    /// There is no problem.
    Healthy,
    /// Clients are served, but there is a problem.
    Degraded,
    /// Clients are not served, or this member cannot tell.
    Unavailable,
}

/// The facts that tell a cause from its effects.
#[derive(Clone, Debug, Default)]
pub struct Situation<'a> {
    /// Whether the cluster serves its clients.
    pub is_serving: bool,
    /// Whether this member reaches a majority of the voters.
    pub has_quorum: bool,
    /// Whether commits wait for missing synchronous standbys.
    pub commits_wait: bool,
    /// The standby leader of a passive site.
    pub standby_leader: Option<&'a str>,
    /// The members whose server runs without streaming.
    pub running: Vec<&'a str>,
}

/// The verdict, and the findings behind it.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    /// The verdict.
    pub health: Health,
    /// One entry for each cause of a problem.
    pub problems: Vec<Finding>,
    /// Every finding, including those that are effects of another.
    pub all: Vec<Finding>,
}

impl Diagnosis {
    /// Judges the findings, which are in the order in which they are shown.
    pub fn of(mut all: Vec<Finding>, situation: &Situation, routine: &Routine) -> Diagnosis {
        let is_expected = |found: &Finding| situation.is_serving && routine.explains(found);
        let is_harmless = all
            .iter()
            .all(|found| !found.is_problem() || is_expected(found));
        for found in all.iter_mut().filter(|found| found.is_problem()) {
            // Beside a real problem, a member that is down on purpose may be the cause of it.
            if is_expected(found) && (is_harmless || !grouping::is_lost_member(found)) {
                found.severity = Severity::Expected;
            }
        }
        let mut problems = all.clone();
        problems.retain(Finding::is_problem);
        grouping::group(situation, &mut problems);
        let health = match (situation.is_serving, problems.is_empty()) {
            (false, _) => Health::Unavailable,
            (true, false) => Health::Degraded,
            (true, true) => Health::Healthy,
        };
        Diagnosis {
            health,
            problems,
            all,
        }
    }

    /// The findings of this severity.
    pub fn with(&self, severity: Severity) -> impl Iterator<Item = &Finding> {
        self.all
            .iter()
            .filter(move |found| found.severity == severity)
    }
}
