//! The kinds of step, and their seeded order.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::health_campaign::Role;

/// From this part of a timed run on, no step restarts a daemon, because that would hide a leak.
pub(super) const LAST_PHASE: f64 = 2.0 / 3.0;

/// A fault, a harmless disturbance or an everyday task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Cut a host's power, silently.
    PowerCut,
    /// Kill a postmaster.
    KillPostgres,
    /// Kill a daemon.
    KillDaemon,
    /// Drop all of a host's packets.
    Isolation,
    /// Make the object store refuse every connection.
    StoreOutage,
    /// Interrupt the links between all members.
    Blip,
    /// Freeze all hosts.
    Stall,
    /// Occupy every CPU of the machine.
    BusyCpus,
    /// Change a parameter that needs no restart.
    Parameter,
    /// Change a parameter that needs a restart, and run `restart --pending`.
    RollingRestart,
    /// Switch over.
    Switchover,
    /// Rotate the members' passwords and the admin token.
    RotateSecrets,
    /// Reboot a host in maintenance.
    Reboot,
    /// Stop the cluster, reboot all hosts, and start it.
    StopAndStart,
    /// Read the sessions, another member's log and the history.
    Diagnose,
    /// Bring back a dropped table, and start and stop a sandbox.
    RestoreTable,
    /// Take an incremental backup.
    Backup,
    /// Verify the newest backup.
    Verify,
    /// Prune the repository.
    Prune,
    /// Replace a standby's host.
    ReplaceHost,
    /// Upgrade to the next major version, once, in the middle of the run.
    Upgrade,
}

impl Kind {
    pub(super) fn is_fault(self) -> bool {
        use Kind::*;
        matches!(
            self,
            PowerCut | KillPostgres | KillDaemon | Isolation | StoreOutage
        )
    }

    pub(super) fn is_disturbance(self) -> bool {
        matches!(self, Kind::Blip | Kind::Stall | Kind::BusyCpus)
    }

    /// A rotation reloads the daemons, which replaces their memory too.
    fn restarts_daemon(self) -> bool {
        use Kind::*;
        matches!(
            self,
            PowerCut | KillDaemon | RotateSecrets | Reboot | StopAndStart | ReplaceHost
        )
    }

    /// For each of its steps in a round, whether that concerns the primary.
    fn targets(self) -> &'static [bool] {
        use Kind::*;
        match self {
            PowerCut | KillPostgres | KillDaemon | Isolation | Reboot => &[true, false],
            Upgrade => &[],
            _ => &[false],
        }
    }

    fn draw_length(self, random: &mut StdRng) -> Duration {
        Duration::from_secs(match self {
            // A problem is sent to the webhook after 30 s.
            Kind::PowerCut | Kind::Isolation | Kind::StoreOutage => random.random_range(5..=45),
            _ if self.is_disturbance() => random.random_range(2..=8),
            _ => 0,
        })
    }
}

/// One step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// What happens.
    pub kind: Kind,
    /// The member to which it happens, or on whose host the commands run.
    pub role: Role,
    /// The length of a disturbance, or the shortest time for which a fault persists.
    pub length: Duration,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.to_possible_value().ok_or(fmt::Error)?.get_name())?;
        match (self.kind.targets().len(), self.role) {
            (2, Role::Primary) => f.write_str(" of the primary")?,
            (2, _) => f.write_str(" of a standby")?,
            _ => {}
        }
        match self.length.as_secs() {
            0 => Ok(()),
            seconds => write!(f, " for {seconds} s"),
        }
    }
}

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub enum Length {
    /// After this time.
    Time(Duration),
    /// After this many steps.
    Steps(usize),
}

/// Draws the steps in rounds, each of which has every kind.
pub struct Plan {
    pub(super) length: Length,
    kinds: Vec<Kind>,
    random: StdRng,
    round: Vec<Step>,
    drawn: usize,
    is_upgrade_due: bool,
}

impl Plan {
    /// Uses `kinds`, or all kinds if it is empty.
    pub fn new(seed: u64, length: Length, kinds: &[Kind]) -> Self {
        let kinds = match kinds {
            [] => Kind::value_variants(),
            _ => kinds,
        };
        Self {
            length,
            kinds: kinds.to_vec(),
            random: StdRng::seed_from_u64(seed),
            round: Vec::new(),
            drawn: 0,
            is_upgrade_due: kinds.contains(&Kind::Upgrade),
        }
    }

    /// The step that begins after `elapsed`, unless the run is over.
    pub fn next(&mut self, elapsed: Duration) -> Option<Step> {
        let (progress, is_timed) = match self.length {
            Length::Time(time) => (elapsed.div_duration_f64(time), true),
            Length::Steps(steps) => (self.drawn as f64 / steps as f64, false),
        };
        self.drawn += 1;
        if self.is_upgrade_due && progress >= 0.5 {
            return self.upgrade();
        }
        if progress >= 1.0 {
            return None;
        }
        let fits =
            |step: &Step| !(is_timed && progress >= LAST_PHASE && step.kind.restarts_daemon());
        self.round.retain(fits);
        if self.round.is_empty() {
            self.round = self.draw_round();
            self.round.retain(fits);
        }
        self.round.pop().or_else(|| self.upgrade())
    }

    /// The next round begins with the steps that the last phase excludes, so that every kind also
    /// meets the new version.
    fn upgrade(&mut self) -> Option<Step> {
        if !std::mem::take(&mut self.is_upgrade_due) {
            return None;
        }
        if let Length::Time(_) = self.length {
            self.round = self.draw_round();
            self.round.sort_by_key(|step| step.kind.restarts_daemon());
        }
        Some(Step {
            kind: Kind::Upgrade,
            role: Role::FirstStandby,
            length: Duration::ZERO,
        })
    }

    fn draw_round(&mut self) -> Vec<Step> {
        let mut round = Vec::new();
        for &kind in &self.kinds {
            for &is_primary in kind.targets() {
                let role = match (is_primary, self.random.random_bool(0.5)) {
                    (true, _) => Role::Primary,
                    (false, true) => Role::FirstStandby,
                    (false, false) => Role::SecondStandby,
                };
                let length = kind.draw_length(&mut self.random);
                round.push(Step { kind, role, length });
            }
        }
        round.shuffle(&mut self.random);
        round
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of two hours, if each takes a minute.
    fn steps(seed: u64) -> Vec<Step> {
        let mut plan = Plan::new(seed, Length::Time(Duration::from_secs(7200)), &[]);
        let minutes = (0..).map(|minute| Duration::from_secs(60 * minute));
        minutes.map_while(|elapsed| plan.next(elapsed)).collect()
    }

    #[test]
    fn every_kind_occurs_on_both_sides_of_one_upgrade() {
        for seed in 0..20 {
            let all = steps(seed);
            assert_eq!(all, steps(seed));
            assert_eq!((all.len(), all[60].kind), (120, Kind::Upgrade));
            for kind in Kind::value_variants() {
                for half in [&all[..60], &all[61..]] {
                    let occurs = half.iter().any(|step| step.kind == *kind);
                    assert_eq!(occurs, *kind != Kind::Upgrade, "{kind:?}, seed {seed}");
                }
            }
        }
    }

    #[test]
    fn the_last_third_restarts_no_daemon() {
        assert!(steps(1)[80..].iter().all(|it| !it.kind.restarts_daemon()));
    }
}
