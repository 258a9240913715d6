//! Checks that a harmless condition causes no failover, and that an intact standby is never cloned.

use super::{Finding, Verdict};

/// What the cluster did in one round.
#[derive(Clone, Debug, Default)]
pub struct Reaction {
    /// The faults, and where the cluster's state was saved.
    pub evidence: Vec<String>,
    /// Whether the faults left the primary working and with a majority.
    pub is_harmless: bool,
    /// Whether the primary was stopped, restarted or replaced.
    pub has_lost_primary: bool,
    /// Whether a session on the primary ended during a disturbance.
    pub has_lost_session: bool,
    /// The members whose data directory was replaced without a request.
    pub clones: Vec<Cloned>,
}

/// A member whose data directory was replaced.
#[derive(Clone, Debug)]
pub struct Cloned {
    /// The member's name.
    pub member: String,
    /// Whether it had been an undamaged standby since the cluster was last healthy.
    pub was_intact: bool,
}

impl Reaction {
    /// The harm that was done.
    pub fn violations(&self) -> Vec<Finding> {
        let mut found = self.cloned(true, "an intact standby");
        if self.is_harmless && self.has_lost_primary {
            found.push(Finding::new(
                "a harmless condition stopped the primary",
                self.evidence.clone(),
            ));
        } else if self.is_harmless && self.has_lost_session {
            found.push(Finding::new(
                "a harmless condition ended a session on the primary",
                self.evidence.clone(),
            ));
        }
        found
    }

    fn cloned(&self, was_intact: bool, role: &str) -> Vec<Finding> {
        let finding = |clone: &Cloned| {
            Finding::new(
                &format!("{}, {role}, was cloned", clone.member),
                self.evidence.clone(),
            )
        };
        self.clones
            .iter()
            .filter(|clone| clone.was_intact == was_intact)
            .map(finding)
            .collect()
    }
}

/// Checks all rounds.
pub fn check(reactions: &[Reaction]) -> Verdict {
    let harmless = reactions.iter().filter(|round| round.is_harmless).count();
    let mut verdict = Verdict::new("no harm", format!("{harmless} harmless rounds"));
    for reaction in reactions {
        verdict.violations.extend(reaction.violations());
        verdict
            .allowed
            .extend(reaction.cloned(false, "which may have diverged"));
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_session_is_harm_even_if_the_primary_survives() {
        let reaction = Reaction {
            is_harmless: true,
            has_lost_session: true,
            ..Reaction::default()
        };
        assert!(!check(&[reaction]).is_good());
    }

    #[test]
    fn failover_needs_a_harmful_fault() {
        let is_good = |is_harmless, has_lost_primary| {
            check(&[Reaction {
                is_harmless,
                has_lost_primary,
                ..Reaction::default()
            }])
            .is_good()
        };
        assert!(is_good(true, false) && is_good(false, true));
        assert!(!is_good(true, true));
    }

    #[test]
    fn clone_of_an_intact_standby_is_a_violation_under_any_fault() {
        let verdict = |was_intact| {
            let clones = vec![Cloned {
                member: "m2".to_owned(),
                was_intact,
            }];
            check(&[Reaction {
                clones,
                ..Reaction::default()
            }])
        };
        assert!(!verdict(true).is_good());
        assert!(verdict(false).is_good() && verdict(false).allowed.len() == 1);
    }
}
