//! Checks that writes resume in time while a fault persists, unless an exception applies.
//!
//! Exceptions follow from the injected faults and PostgreSQL's own settings. The daemon's reason
//! for waiting is never an excuse.

use std::time::Duration;

use clap::ValueEnum;

use super::{Finding, Verdict};
use crate::arguments::cli_name;

/// The situations in which writes need not resume. `docs/concepts/failover.md` has the same list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Exception {
    /// No majority of the voters can connect to each other in both directions.
    NoMajority,
    /// The primary fails while the cluster is paused.
    Paused,
    /// The primary fails, and the members that can seal may lack an acknowledged commit.
    TooFewSeals,
    /// The primary fails, and every standby is excluded by its tags, its lag or the state of its data.
    NoCandidate,
    /// In `strict` mode, fewer than `min_sync_standbys` standbys work.
    StrictWithoutStandby,
    /// The primary's volumes are slow, or those of all members are full. It keeps serving, and writes
    /// wait or fail as on a single server.
    Storage,
}

/// What the faults leave of a member, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// It works, or can restart at once.
    Working,
    /// It cannot be promoted in time, but must seal if it is a synchronous standby.
    Lagging,
    /// It only votes.
    VoteOnly,
    /// It is down or cut off.
    Down,
}

/// A primary's `synchronous_standby_names`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// The primary.
    pub primary: usize,
    /// The number of standbys that acknowledge a commit.
    pub required: usize,
    /// The listed standbys.
    pub standbys: Vec<usize>,
}

/// The cluster under the faults of a round.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// The condition of each member. A witness is at best [`Condition::VoteOnly`].
    pub members: Vec<Condition>,
    /// The members that may not be promoted even if they work.
    pub excluded: Vec<usize>,
    /// The quorums that may have acknowledged the latest commits.
    pub quorums: Vec<Quorum>,
    /// Whether a failover may lose commits.
    pub is_async: bool,
    /// The number of standbys without which commits wait.
    pub min_standbys: usize,
    /// Whether the cluster is paused.
    pub is_paused: bool,
    /// Whether storage limits the writes of a primary that must not be replaced.
    pub is_storage_bound: bool,
}

impl Situation {
    /// The first exception that applies.
    pub fn exception(&self) -> Option<Exception> {
        Exception::value_variants()
            .iter()
            .copied()
            .find(|exception| self.has(*exception))
    }

    fn has(&self, exception: Exception) -> bool {
        let at_worst =
            |worst| (0..self.members.len()).filter(move |index| self.members[*index] <= worst);
        let cannot_seal = |member: usize| self.members[member] > Condition::Lagging;
        let mut failed = self
            .quorums
            .iter()
            .filter(|quorum| cannot_seal(quorum.primary));
        match exception {
            Exception::NoMajority => {
                2 * at_worst(Condition::VoteOnly).count() <= self.members.len()
            }
            Exception::Paused => self.is_paused && failed.next().is_some(),
            Exception::TooFewSeals => {
                !self.is_async
                    && failed.any(|quorum| {
                        let unsealed = quorum
                            .standbys
                            .iter()
                            .filter(|standby| cannot_seal(**standby));
                        unsealed.count() >= quorum.required
                    })
            }
            Exception::NoCandidate => {
                failed.next().is_some()
                    && at_worst(Condition::Working).all(|member| self.excluded.contains(&member))
            }
            Exception::StrictWithoutStandby => {
                self.min_standbys > 0 && at_worst(Condition::Working).count() <= self.min_standbys
            }
            Exception::Storage => self.is_storage_bound,
        }
    }
}

/// A period without an acknowledged write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outage {
    /// Its duration.
    pub length: Duration,
    /// The part of it in which a possible candidate replayed WAL.
    pub replay: Duration,
}

impl Outage {
    /// The part that replay does not explain.
    pub fn unexplained(self) -> Duration {
        self.length.saturating_sub(self.replay)
    }
}

/// What the writers saw while the faults of one round persisted.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The faults, and where the cluster's state was saved.
    pub evidence: Vec<String>,
    /// The outage with the longest unexplained part.
    pub outage: Outage,
    /// The limit for that part.
    pub limit: Duration,
    /// Whether writes had resumed when the faults were healed.
    pub has_resumed: bool,
    /// Why writes did not need to resume.
    pub exception: Option<Exception>,
}

impl Observation {
    /// The violation, if this is one.
    pub fn violation(&self) -> Option<Finding> {
        let Outage { length, replay } = self.outage;
        let end = if self.has_resumed {
            ""
        } else {
            ", until the fault was healed"
        };
        let anomaly = format!(
            "no writes for {length:.1?}{end}; the limit is {:.1?} plus {replay:.1?} of replay",
            self.limit
        );
        (self.exception.is_none() && self.outage.unexplained() > self.limit)
            .then(|| Finding::new(&anomaly, self.evidence.clone()))
    }
}

/// Checks all held rounds.
pub fn check(observations: &[Observation]) -> Verdict {
    let count = |exception| {
        observations
            .iter()
            .filter(|round| round.exception == exception)
            .count()
    };
    let mut summary = format!("{} rounds checked during their faults", count(None));
    for exception in Exception::value_variants() {
        if let rounds @ 1.. = count(Some(*exception)) {
            summary.push_str(&format!(", {rounds} exempt as {}", cli_name(exception)));
        }
    }
    let mut verdict = Verdict::new("availability", summary);
    verdict
        .violations
        .extend(observations.iter().filter_map(Observation::violation));
    verdict
}

#[cfg(test)]
mod tests {
    use super::Condition::{Down, Lagging, VoteOnly, Working};
    use super::*;

    /// Member 0 is the primary, and needs one of `standbys` if there are any.
    fn situation(members: [Condition; 3], standbys: &[usize]) -> Situation {
        Situation {
            members: members.to_vec(),
            quorums: vec![Quorum {
                primary: 0,
                required: standbys.len().min(1),
                standbys: standbys.to_vec(),
            }],
            ..Situation::default()
        }
    }

    #[test]
    fn manual_lists_the_same_exceptions() {
        let manual = include_str!("../../../docs/concepts/failover.md");
        let table = manual
            .lines()
            .skip_while(|line| !line.starts_with("| Exception |"));
        let rows: Vec<&str> = table
            .skip(2)
            .take_while(|line| line.starts_with('|'))
            .collect();
        let row = |exception: &Exception| {
            let value = exception.to_possible_value().unwrap();
            format!("| `{}` | {} |", value.get_name(), value.get_help().unwrap())
        };
        assert_eq!(
            rows,
            Exception::value_variants()
                .iter()
                .map(row)
                .collect::<Vec<_>>()
        );
    }

    #[test]
    fn exceptions_follow_from_conditions_and_the_quorum() {
        let exception = |members, standbys| situation(members, standbys).exception();
        assert_eq!(exception([Down, Working, Working], &[1, 2]), None);
        assert_eq!(exception([Down, Lagging, Working], &[1, 2]), None);
        assert_eq!(exception([Down, VoteOnly, Working], &[2]), None);
        assert_eq!(exception([Working, VoteOnly, Down], &[1, 2]), None);
        assert_eq!(
            exception([Working, Down, Down], &[1, 2]),
            Some(Exception::NoMajority)
        );
        assert_eq!(
            exception([Down, VoteOnly, Working], &[1, 2]),
            Some(Exception::TooFewSeals)
        );
        assert_eq!(
            exception([Down, Working, Working], &[]),
            Some(Exception::TooFewSeals)
        );
    }

    #[test]
    fn pause_tags_and_strict_mode_are_exceptions_only_when_they_matter() {
        for (primary, matters) in [(Working, false), (Down, true)] {
            let base = || situation([primary, Lagging, Working], &[2]);
            for (situation, exception) in [
                (
                    Situation {
                        is_paused: true,
                        ..base()
                    },
                    Exception::Paused,
                ),
                (
                    Situation {
                        excluded: vec![2],
                        ..base()
                    },
                    Exception::NoCandidate,
                ),
                (
                    Situation {
                        min_standbys: 1,
                        ..base()
                    },
                    Exception::StrictWithoutStandby,
                ),
            ] {
                assert_eq!(situation.exception(), matters.then_some(exception));
            }
        }
    }

    #[test]
    fn only_replay_or_an_exception_excuses_a_long_outage() {
        let seconds = Duration::from_secs;
        let is_good = |length, replay, exception| {
            let outage = Outage {
                length: seconds(length),
                replay: seconds(replay),
            };
            check(&[Observation {
                outage,
                limit: seconds(8),
                exception,
                ..Observation::default()
            }])
            .is_good()
        };
        assert!(is_good(8, 0, None) && is_good(20, 12, None));
        assert!(!is_good(9, 0, None) && !is_good(20, 11, None));
        assert!(is_good(20, 0, Some(Exception::NoMajority)));
    }
}
