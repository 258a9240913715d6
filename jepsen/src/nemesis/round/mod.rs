//! One round: injects faults, observes the cluster while they persist, heals them and waits for
//! writes to resume.

mod hold;

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::members_of;
use cluster_tests::faults::slowdown::Work;
use cluster_tests::{Cluster, Member, wait_until};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::effect::{Effects, discards_copy};
use super::plan::{Plan, Role, Roles};
use super::{Active, Class, Fault, FaultQueue, Injection, begin, disturbance, heal_all, verify};
use crate::arguments::Arguments;
use crate::checker::availability::{self, Exception, Observation, Situation};
use crate::checker::no_harm::{self, Reaction};
use crate::checker::{Finding, Mode, Verdict};
use crate::history::Folder;
use crate::observer::{Copies, Incidents, Quorums};
use crate::workload::Workloads;

/// Writes must resume, and the cluster must be healthy, within this time after all faults are healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the rounds and collects what the checkers need.
pub struct Nemesis<'a> {
    arguments: &'a Arguments,
    workload: &'a Workloads,
    queue: FaultQueue,
    rng: StdRng,
    quorums: Quorums,
    copies: Copies,
    incidents: Incidents<'a>,
    /// When the cluster was last known to be healthy.
    healthy_at: Duration,
    /// Whether no fault was injected since then.
    is_healthy: bool,
    observations: Vec<Observation>,
    reactions: Vec<Reaction>,
    /// The faults of the latest round.
    evidence: Vec<String>,
    /// Why the cluster did not recover from a round. That ends the run.
    failure: Option<Finding>,
}

/// The faults of the current round.
struct Round {
    plan: Plan,
    roles: Roles,
    effects: Effects,
    /// Each fault's target, record and background work.
    faults: Vec<(usize, Injection, Active)>,
}

impl<'a> Nemesis<'a> {
    /// Prepares the rounds on a healthy cluster.
    pub fn new(
        arguments: &'a Arguments,
        cluster: &Cluster,
        workload: &'a Workloads,
        folder: &'a Folder,
    ) -> Self {
        Self {
            arguments,
            workload,
            queue: FaultQueue::new(arguments.menu()),
            rng: StdRng::seed_from_u64(arguments.seed),
            quorums: Quorums::watch(cluster),
            copies: Copies::of(cluster),
            incidents: Incidents::new(folder),
            healthy_at: clock(),
            is_healthy: false,
            observations: Vec::new(),
            reactions: Vec::new(),
            evidence: Vec::new(),
            failure: None,
        }
    }

    /// Whether the cluster failed to recover, so that further rounds would show nothing.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns the verdicts on all rounds. Call this after the final recovery.
    pub fn finish(mut self, cluster: &Cluster) -> Result<Vec<Verdict>> {
        self.record_reaction(cluster, Reaction::default())?;
        let mut verdicts = vec![Verdict::new(
            "recovery",
            "after faults were healed".to_owned(),
        )];
        verdicts[0].violations.extend(self.failure);
        if self.arguments.control().is_none() {
            verdicts.extend([
                availability::check(&self.observations),
                no_harm::check(&self.reactions),
            ]);
        }
        Ok(verdicts)
    }

    /// Runs one round and returns its faults.
    pub fn run_round(&mut self, cluster: &mut Cluster) -> Result<Vec<Injection>> {
        let Some(mut round) = self.prepare(cluster)? else {
            return Ok(Vec::new());
        };
        let situation = self.situation(cluster, round.roles.primary);
        let primary = round.roles.primary;
        let postmaster = |cluster: &Cluster| cluster.members[primary?].postmaster_pid().ok();
        let first_postmaster = postmaster(cluster);
        self.inject_all(cluster, &mut round)?;
        let observation = self.hold(cluster, &round, situation)?;
        let has_majority = observation
            .as_ref()
            .is_some_and(|seen| seen.exception != Some(Exception::NoMajority));
        let is_harmless = has_majority && !round.effects.disturbs_primary;
        let (setting, cooldown) = (round.faults[0].2.setting.take(), round.plan.cooldown);
        let session = round.faults[0].2.session.take();
        let injections = self.heal(cluster, round)?;
        if let Some(mut observation) = observation {
            observation.evidence.splice(..0, self.evidence.clone());
            observation.violation().iter().for_each(announce);
            self.observations.push(observation);
        }
        let recovered = self.recover(cluster, cooldown, setting);
        self.require(cluster, recovered)?;
        let has_lost_primary = postmaster(cluster) != first_postmaster;
        let has_lost_session = session.is_some_and(|open| disturbance::is_lost(cluster, open));
        self.record_reaction(
            cluster,
            Reaction {
                is_harmless,
                has_lost_primary,
                has_lost_session,
                ..Reaction::default()
            },
        )?;
        Ok(injections)
    }

    /// Plans a round and waits for the state that it starts from.
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<Option<Round>> {
        let control = self.arguments.control();
        let mut plan = Plan::new(
            &mut self.queue,
            cluster.members.len(),
            self.workload.has_bulk(),
            &mut self.rng,
        );
        // A daemon exits when its guard dies. Restart it, as a service manager would.
        cluster.start_all()?;
        if control.is_some() {
            // Control systems do not guarantee availability, and their known weaknesses involve the primary.
            (plan.is_held, plan.role) = (false, Role::Primary);
        } else if plan.is_held || plan.fault.is_exclusive() {
            let stable = self.wait_stable(cluster);
            self.require(cluster, stable)?;
            self.record_reaction(cluster, Reaction::default())?;
            self.copies.mark_healthy();
            self.healthy_at = clock();
        } else {
            // The fault may interrupt a rewind that an earlier round made necessary.
            let is_rejoining = |member: &usize| {
                !cluster
                    .get(*member, "/replica")
                    .is_ok_and(|reply| reply.status == 200)
            };
            (0..cluster.members.len())
                .filter(is_rejoining)
                .for_each(|member| self.copies.may_diverge(member));
        }
        self.is_healthy = false;
        Ok((!self.has_failed()).then(|| Round {
            plan,
            roles: Roles::of(cluster, control),
            effects: Effects::none(cluster),
            faults: Vec::new(),
        }))
    }

    /// The part of the situation that the operator configured.
    fn situation(&self, cluster: &Cluster, primary: Option<usize>) -> Situation {
        let reply = primary.and_then(|primary| cluster.get(primary, "/cluster").ok());
        let status = reply.map(|reply| reply.json()).unwrap_or_default();
        let (members, mode) = (members_of(&status), self.arguments.mode);
        // Bulk work makes any standby lag by more than `maximum_lag_on_failover`.
        let may_lag = mode == Mode::Async && self.workload.has_bulk();
        let is_excluded = |index: &usize| {
            let name = cluster.members[*index].name.as_str();
            may_lag
                || members
                    .iter()
                    .any(|member| member["name"] == name && member["tags"]["nofailover"] == true)
        };
        Situation {
            excluded: (0..cluster.members.len()).filter(is_excluded).collect(),
            is_async: mode == Mode::Async,
            min_standbys: if mode == Mode::Strict {
                self.arguments.k_min as usize
            } else {
                0
            },
            is_paused: status["pause"] == true,
            ..Situation::default()
        }
    }

    fn inject_all(&mut self, cluster: &mut Cluster, round: &mut Round) -> Result<()> {
        let Plan {
            fault, role, other, ..
        } = round.plan;
        // Replay would stop at the first write to a missing tablespace. `UnmountVolume` covers that.
        self.workload
            .set_tablespace_idle(fault == Fault::WithoutVolume);
        // A switchover to a lagging standby is refused.
        if self.workload.has_bulk() && fault != Fault::DuringSwitchover {
            self.workload.set_burst(true);
            std::thread::sleep(round.plan.cooldown / 3);
        }
        // A burst lasts until the first fault has struck. It would write gigabytes during an operation.
        let is_lengthy = matches!(
            fault.class(),
            Class::Operator | Class::Operation | Class::Recovery | Class::Copy
        );
        self.workload.set_burst(!is_lengthy);
        let first = round.roles.target(cluster, fault, role, other);
        let took_effect = self.inject(cluster, round, fault, first);
        self.workload
            .set_burst(fault == Fault::SlowVolumes && round.effects.is_storage_bound);
        if let Some(second) = round.plan.second {
            let target = round.roles.target(cluster, second, Role::Any, other);
            self.inject(cluster, round, second, target);
        }
        if let Some((second, hits_primary)) = round.plan.follower.filter(|_| took_effect) {
            let target = round
                .roles
                .primary
                .filter(|_| hits_primary)
                .unwrap_or(first);
            self.inject(cluster, round, second, target);
        }
        let is_dark = round
            .faults
            .iter()
            .any(|(_, injection, _)| injection.fault.class() == Class::Power);
        if is_dark && round.plan.is_held {
            cluster.start_all()?;
        }
        Ok(())
    }

    /// Injects one fault, and returns whether that succeeded.
    fn inject(
        &mut self,
        cluster: &mut Cluster,
        round: &mut Round,
        fault: Fault,
        target: usize,
    ) -> bool {
        let at = clock();
        let begun = begin(fault, cluster, target, round.plan.delay);
        let missed = begun.as_ref().err().map(|error| format!("{error:#}"));
        let mut active = begun.unwrap_or_default();
        let injection = Injection {
            at,
            fault,
            member: cluster.members[target].name.clone(),
            detail: active.detail.take(),
            was_primary: round.roles.primary == Some(target),
            was_leader: round.roles.leader == Some(target),
            was_held: round.plan.is_held,
            was_second: !round.faults.is_empty(),
            missed,
            lasted: Duration::ZERO,
        };
        round.effects.add(fault, target, round.roles.primary);
        round.roles.primary = active.successor.or(round.roles.primary);
        // A member can be promoted without ever accepting a client.
        if let Some(promoted) = active
            .successor
            .or((fault == Fault::DuringSwitchover).then_some(target))
        {
            self.copies.may_diverge(promoted);
        }
        if discards_copy(fault) {
            self.copies.discard(target);
        }
        let took_effect = injection.took_effect();
        round.faults.push((target, injection, active));
        took_effect
    }

    fn heal(&mut self, cluster: &mut Cluster, round: Round) -> Result<Vec<Injection>> {
        self.workload.set_burst(false);
        let mut injections = Vec::new();
        for (target, mut injection, _) in round.faults {
            if injection.took_effect()
                && let Err(error) = verify(injection.fault, cluster, target)
            {
                injection.missed = Some(format!("{error:#}"));
            }
            if !injection.took_effect() {
                self.queue.requeue(
                    round
                        .plan
                        .follower
                        .map_or(injection.fault, |_| round.plan.fault),
                );
            }
            injections.push(injection);
        }
        heal_all(cluster)?;
        for injection in &mut injections {
            injection.lasted = clock() - injection.at;
        }
        self.evidence = injections.iter().map(Injection::to_string).collect();
        Ok(injections)
    }

    fn recover(
        &mut self,
        cluster: &mut Cluster,
        cooldown: Duration,
        setting: Option<String>,
    ) -> Result<()> {
        wait_repaired(cluster, self.workload, clock())?;
        if self.workload.has_bulk() && self.arguments.control().is_none() {
            // The next round is held too, and a rejoin belongs to the round that caused it.
            self.wait_stable(cluster)?;
        } else {
            std::thread::sleep(cooldown);
        }
        if let Some(word) = setting {
            let settings = cluster.ctl(&["settings", "show", "-o", "json"])?;
            anyhow::ensure!(
                settings.contains(&word),
                "an acknowledged settings change was lost"
            );
        }
        Ok(())
    }

    /// Waits until all members are streaming and, unless the mode is `async`, the synchronous quorum is
    /// stable and satisfied. A backlog from bulk work must have been replayed.
    fn wait_stable(&mut self, cluster: &Cluster) -> Result<()> {
        if self.is_healthy {
            return Ok(());
        }
        let primary = wait_until("a healthy cluster", RECOVERY_TIMEOUT, || {
            let primary = match self.arguments.mode {
                Mode::Async => cluster.wait_replicating(Duration::ZERO),
                Mode::Sync | Mode::Strict => self.stable_quorum(cluster),
            };
            let primary = primary.map_err(|error| format!("{error:#}"))?;
            // A standby may keep streaming while its replacement is copied.
            let is_copying = |member: &&Member| !Work::Copy.processes(&member.host).is_empty();
            match cluster.members.iter().find(is_copying) {
                Some(member) => Err(format!("{} is running a clone or a backup", member.name)),
                None => Ok(primary),
            }
        })?;
        if self.workload.has_bulk() {
            cluster.wait_replayed(primary, RECOVERY_TIMEOUT)?;
        }
        self.is_healthy = true;
        Ok(())
    }

    /// Returns the primary if its quorum is stable and large enough. Zones may enlarge it.
    fn stable_quorum(&self, cluster: &Cluster) -> Result<usize> {
        let current = cluster.sync_standby_names(cluster.wait_primary(Duration::ZERO)?)?;
        let required = current.num_sync.max(self.arguments.sync_standbys());
        cluster.wait_stable_quorum(required, 1, Duration::ZERO)
    }

    /// Records a failed recovery.
    fn require(&mut self, cluster: &Cluster, recovered: Result<()>) -> Result<()> {
        if let Err(error) = recovered {
            let evidence = [self.evidence.clone(), vec![self.incidents.save(cluster)?]].concat();
            announce(
                self.failure
                    .insert(Finding::new(&format!("{error:#}"), evidence)),
            );
        }
        Ok(())
    }

    /// Completes `reaction` with the clones since the previous one, and records it.
    fn record_reaction(&mut self, cluster: &Cluster, mut reaction: Reaction) -> Result<()> {
        for quorum in self.quorums.since(self.healthy_at) {
            self.copies.may_diverge(quorum.primary);
        }
        reaction.clones = self.copies.take_clones(cluster);
        reaction.evidence.clone_from(&self.evidence);
        if self.arguments.control().is_none() && !reaction.violations().is_empty() {
            reaction.evidence.push(self.incidents.save(cluster)?);
            reaction.violations().iter().for_each(announce);
        }
        self.reactions.push(reaction);
        Ok(())
    }
}

fn announce(violation: &Finding) {
    eprintln!("VIOLATION {violation}");
}

fn wait_repaired(cluster: &mut Cluster, workload: &Workloads, healed: Duration) -> Result<()> {
    // A daemon whose guard was killed may have exited since the faults were healed.
    wait_until("writes to resume after healing", RECOVERY_TIMEOUT, || {
        cluster.start_all().map_err(|error| format!("{error:#}"))?;
        match workload.newest_after(healed) {
            Some(_) => Ok(()),
            None => Err(format!("{} rows, none of them new", workload.count())),
        }
    })
}
