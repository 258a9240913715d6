//! The kinds of step, and the seeded sequence of steps.

use std::fmt;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

/// An administrator's action, or a way in which a host differs from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Change a parameter that needs no restart.
    Setting,
    /// Change a parameter that needs a restart, and restart every member.
    RollingRestart,
    /// Restart PostgreSQL on a member.
    Restart,
    /// Restart a member's daemon.
    DaemonRestart,
    /// Shut a host down and boot it.
    Reboot,
    /// Cut a host's power and boot it.
    PowerCut,
    /// Replace a standby's host, as the runbook says.
    ReplaceHost,
    /// Change the application's password.
    AppPassword,
    /// Rotate the replication and rewind passwords.
    MemberPasswords,
    /// Rotate the admin token.
    AdminToken,
    /// Create a database.
    Database,
    /// Create an extension and a table that needs it.
    Extension,
    /// Install a locale on every host, and create a database with it.
    Locale,
    /// Declare a logical slot.
    Slot,
    /// Subscribe to a server outside the cluster.
    Subscription,
    /// Delay a standby's replay by an hour.
    DelayedStandby,
    /// Tag a standby `nofailover`.
    NoFailover,
    /// Put a standby into maintenance.
    Maintenance,
    /// Remove the locale of a database from a host.
    MissingLocale,
    /// Remove the library of an extension from a host.
    MissingLibrary,
    /// Make the repository read-only on a host.
    UnwritableRepository,
    /// Unmount the repository on a host, which leaves a writable, empty directory.
    UnmountedRepository,
    /// Have one member encrypt to a key that the other members do not use.
    DifferentKey,
    /// Give a standby a wrong replication password.
    DifferentPassword,
    /// Block the other members' connections to a standby's daemon.
    BlockedDaemon,
    /// Block the other members' connections to a standby's PostgreSQL.
    BlockedPostgres,
    /// Stop a standby's daemon.
    StoppedDaemon,
    /// Disable a host's units.
    DisabledUnit,
    /// Configure a hook on one member only.
    DifferentHook,
    /// Override a cluster setting with ALTER SYSTEM on one member.
    AlterSystem,
    /// Create a logical slot with SQL, as a consumer would.
    UndeclaredSlot,
}

/// What the verdict must do after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// It must return to HEALTHY. There is nothing to remove.
    Action,
    /// It must stay HEALTHY.
    Expected,
    /// It may stay HEALTHY only if the oracle passes.
    Fault,
    /// The oracle would pass, but there must be a problem or a warning.
    Drift,
}

impl Kind {
    pub(super) fn class(self) -> Class {
        use Kind::*;
        match self {
            Setting | RollingRestart | Restart | DaemonRestart | Reboot | PowerCut
            | ReplaceHost | AppPassword | MemberPasswords | AdminToken | Database | Extension
            | Locale | Slot | Subscription => Class::Action,
            DelayedStandby | NoFailover | Maintenance => Class::Expected,
            MissingLocale | MissingLibrary | UnwritableRepository | UnmountedRepository
            | DifferentKey | DifferentPassword | BlockedDaemon | BlockedPostgres
            | StoppedDaemon => Class::Fault,
            DisabledUnit | DifferentHook | AlterSystem | UndeclaredSlot => Class::Drift,
        }
    }

    pub(super) fn is_difference(self) -> bool {
        matches!(self.class(), Class::Fault | Class::Drift)
    }

    fn roles(self) -> &'static [Role] {
        use Kind::*;
        match self {
            ReplaceHost | DelayedStandby | NoFailover | Maintenance | DifferentPassword
            | BlockedDaemon | BlockedPostgres | StoppedDaemon => {
                &[Role::FirstStandby, Role::SecondStandby]
            }
            UndeclaredSlot => &[Role::Primary],
            _ => &[Role::Primary, Role::FirstStandby, Role::SecondStandby],
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// A member, counted from the primary at the start of the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The primary.
    Primary,
    /// The member after it.
    FirstStandby,
    /// The remaining member.
    SecondStandby,
}

/// A change, after which the verdict is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Applies these changes together.
    Apply(Vec<(Kind, Role)>),
    /// Removes every difference and expected state.
    Remove,
}

/// Draws `steps` steps from `kinds`, or from all kinds if it is empty. Every kind is used before
/// one is repeated, and a shorter plan is a prefix of a longer one.
pub fn plan(seed: u64, steps: usize, kinds: &[Kind]) -> Vec<Step> {
    let kinds = if kinds.is_empty() {
        Kind::value_variants()
    } else {
        kinds
    };
    let mut random = StdRng::seed_from_u64(seed);
    let mut plan = Vec::new();
    while plan.len() < steps {
        let mut order = kinds.to_vec();
        order.shuffle(&mut random);
        // One difference can hide another, so each occurs alone first.
        let may_overlap = !plan.is_empty();
        for kind in order {
            let mut changes = vec![with_role(kind, &mut random)];
            if kind.is_difference() && may_overlap && random.random_bool(0.5) {
                let other = draw(
                    kinds,
                    |other| other.is_difference() && other != kind,
                    &mut random,
                );
                let other = other.filter(|(_, role)| *role != changes[0].1);
                changes.extend(other);
            }
            plan.push(Step::Apply(changes));
            if kind.class() == Class::Expected {
                let action = draw(kinds, |other| other.class() == Class::Action, &mut random);
                plan.extend(action.map(|action| Step::Apply(vec![action])));
            }
            if kind.class() != Class::Action {
                plan.push(Step::Remove);
            }
        }
    }
    plan.truncate(steps);
    plan
}

fn draw(kinds: &[Kind], fits: impl Fn(Kind) -> bool, random: &mut StdRng) -> Option<(Kind, Role)> {
    let kinds: Vec<Kind> = kinds.iter().copied().filter(|kind| fits(*kind)).collect();
    let kind = *kinds.choose(random)?;
    Some(with_role(kind, random))
}

fn with_role(kind: Kind, random: &mut StdRng) -> (Kind, Role) {
    let roles = kind.roles();
    (kind, roles[random.random_range(0..roles.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_replayable_and_has_every_kind_alone() {
        for seed in 0..20 {
            let steps = plan(seed, 100, &[]);
            assert_eq!(plan(seed, 37, &[]), steps[..37]);
            for kind in Kind::value_variants() {
                let is_alone = |role: &Role| steps.contains(&Step::Apply(vec![(*kind, *role)]));
                assert!(kind.roles().iter().any(is_alone), "{kind}, seed {seed}");
            }
        }
    }
}
