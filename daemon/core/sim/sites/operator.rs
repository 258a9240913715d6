//! What operators do: random site operations during the faults, and the runbook afterwards.

use std::collections::BTreeSet;

use cluster_core::cluster::view::CopyState;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::leader::{member_wal, survival};
use cluster_core::features::sites::role_change;
use cluster_core::features::sites::state::HandoffStep;
use cluster_core::{MemberName, RequestId};

use super::deployment::{Deployment, NAMES, Profile, STEP, Site};
use crate::world::network::{Micros, SECOND};

/// How long an operator waits before forcing a failover within a site that finds no candidate.
const FAILOVER_DELAY: Micros = 20 * SECOND;
/// How often an operator gives up on a forced promotion that finds no primary.
const PATIENCE: Micros = 60 * SECOND;

impl Deployment {
    fn request_id(&mut self, own: usize) -> RequestId {
        RequestId(format!("{}-{}", self.now / STEP, NAMES[own]))
    }

    pub fn operate(&mut self) {
        let may_force = self.profile != Profile::Planned;
        for own in 0..self.sites.len() {
            if self.now.is_multiple_of(SECOND) {
                self.sites[own].world.replace_wiped_members();
                self.continue_steps(own);
            }
            if self.sites.len() == 1 {
                return;
            }
            let demotion = self.sites[own].state().site.open_demotion();
            if let Some(id) = demotion.map(|demotion| demotion.id.clone())
                && self.random.chance(8)
            {
                let cause = "aborted by an operator".to_owned();
                self.request(own, SiteCommand::AbortDemotion { id, cause });
            }
            if may_force && self.random.chance(5) {
                self.discard(own);
            }
            let is_rare = self.profile == Profile::PairedRecovery;
            if !self.random.chance(if is_rare { 3 } else { 8 }) {
                continue;
            }
            if !self.sites[own].is_passive() {
                self.operate_active(own, may_force);
            } else if may_force
                && (!self.reaches_other(own)
                    || self.sites[1 - own].is_passive()
                    || self.random.chance(200))
            {
                self.operate_passive(own);
            }
        }
    }

    fn operate_active(&mut self, own: usize, may_force: bool) {
        let (id, to, by) = (
            self.request_id(own),
            self.sites[own].other_postgres(),
            String::new(),
        );
        let choice = self.random.below(if may_force { 20 } else { 14 });
        let command = match choice {
            0..=16 => SiteCommand::BeginDemotion {
                id,
                to,
                is_switchover: choice < 14,
                by,
            },
            17 => SiteCommand::ForceDemotion { to, by },
            _ => SiteCommand::ConfirmActive { by },
        };
        self.request(own, command);
    }

    fn operate_passive(&mut self, own: usize) {
        let (id, by) = (self.request_id(own), String::new());
        match self.random.below(10) {
            choice @ 0..=5 => self.resolve(own, choice < 3, 850),
            6 => self.request(own, SiteCommand::CancelHandoff { by }),
            7 => {
                let step = HandoffStep::Deprovisioning;
                self.request(own, SiteCommand::BeginStep { id, step, by });
            }
            _ => self.promote(own),
        }
    }

    /// `promote-cluster`.
    fn promote(&mut self, own: usize) {
        let (id, by) = (self.request_id(own), String::new());
        if let Some(required) = self.sites[own]
            .world
            .query_leader(role_change::required_end)
        {
            self.request(own, SiteCommand::Promote { id, required, by });
        }
    }

    /// Confirms what survives on the usable members, of which each takes part with a chance of
    /// `per_mille`. With `promotes`, the operator leaves the promotion to the leader.
    pub fn resolve(&mut self, own: usize, promotes: bool, per_mille: u64) {
        let (id, by) = (self.request_id(own), String::new());
        let world = &mut self.sites[own].world;
        let mut chosen: BTreeSet<MemberName> = world.names.iter().cloned().collect();
        chosen.retain(|_| self.random.chance(per_mille));
        let found = world.query_leader(|view| {
            chosen.retain(|name| member_wal(view, name).is_ok());
            survival(view, &chosen, None).ok()
        });
        let Some(confirmation) = found.flatten().map(|found| found.confirmation) else {
            return;
        };
        self.checks.confirmed[own] = Some(confirmation.end);
        let resolve = SiteCommand::Resolve {
            id,
            confirmation,
            promotes,
            by,
        };
        self.request(own, resolve);
    }

    /// Ends the steps that the primary's daemon runs, and starts those that need an operator.
    pub fn continue_steps(&mut self, own: usize) {
        use cluster_core::features::sites::state::handoff::HandoffStep::{
            Deprovisioning, Migration, Promotion, Protection, Reprovisioning,
        };
        let (site, may_force) = (&self.sites[own], self.profile != Profile::Planned);
        let Some(handoff) = site.state().site.handoff.clone() else {
            return;
        };
        let has_primary = site.world.open_primary().is_some();
        for step in [Migration, Protection] {
            if let Some(attempt) = handoff.attempt(step).filter(|_| has_primary) {
                let end = SiteCommand::EndStep {
                    step,
                    attempt,
                    is_success: !may_force || self.random.chance(800),
                    detail: String::new(),
                    test_restore: None,
                };
                self.request(own, end);
            }
        }
        let steps = [
            Promotion,
            Deprovisioning,
            Reprovisioning,
            Migration,
            Protection,
        ];
        if let Some(step) = steps.into_iter().find(|step| !handoff.is_done(*step))
            && may_force
            && handoff.is_done(HandoffStep::Resolution)
            && !handoff.is_running(step)
            && (step != Promotion || handoff.promote_by.is_none())
        {
            let (id, by) = (handoff.id, String::new());
            self.request(own, SiteCommand::BeginStep { id, step, by });
        }
    }

    /// `site discard`, if a member has a copy of diverged data or no space for one.
    fn discard(&mut self, own: usize) {
        let world = &self.sites[own].world;
        let mut hosts = world.nodes.iter();
        if self.lacks_space(own) || hosts.any(|host| !host.postgres.diverged.is_empty()) {
            let by = String::new();
            self.request(own, SiteCommand::DiscardDiverged { by });
        }
    }

    fn lacks_space(&self, own: usize) -> bool {
        let world = &self.sites[own].world;
        let mut found = (0..world.nodes.len()).filter_map(|node| world.divergence(node));
        found.any(|divergence| matches!(divergence.copy, CopyState::NoSpace(_)))
    }

    /// Resolves the states that need an operator by design, `elapsed` after the faults have ended.
    pub fn follow_runbook(&mut self, elapsed: Micros) {
        if !elapsed.is_multiple_of(SECOND) {
            return;
        }
        for own in 0..self.sites.len() {
            self.sites[own].world.replace_wiped_members();
            if elapsed > FAILOVER_DELAY {
                self.sites[own].world.accept_loss();
            }
            self.continue_steps(own);
        }
        if matches!(self.profile, Profile::Planned | Profile::Recovery) {
            return;
        }
        let is_overdue = elapsed > 0 && elapsed.is_multiple_of(PATIENCE);
        for own in 0..2 {
            let (site, by) = (&self.sites[own], String::new());
            let promotion = site.state().site.promotion.as_ref();
            if site.is_passive() && site.state().site.handoff.is_some() {
                self.request(own, SiteCommand::CancelHandoff { by });
            } else if is_overdue && promotion.is_some_and(|promotion| !promotion.is_other_fenced) {
                let to = self.sites[own].other_postgres();
                self.request(own, SiteCommand::ForceDemotion { to, by });
            } else if self.lacks_space(own) {
                self.discard(own);
            }
        }
        let is_idle = |site: &Site| site.is_passive() && !site.state().site.is_changing_role();
        if self.sites.iter().all(is_idle) {
            let own = self.random.index(2);
            self.promote(own);
        }
    }

    /// What is missing until one site accepts writes, every member follows it, and every operation
    /// has ended.
    pub fn unsettled(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let active = self.sites.iter().filter(|site| !site.is_passive());
        if active.count() != 1 {
            problems.push("not exactly one site is active".to_owned());
        }
        if self.recovery.as_ref().is_some_and(|one| !one.has_ended()) {
            problems.push("the quorum recovery has not ended".to_owned());
        }
        for (site, name) in self.sites.iter().zip(NAMES) {
            let (state, mut own) = (&site.state().site, site.problems());
            let step = state.handoff.as_ref().and_then(|all| all.next_step());
            own.extend(step.map(|step| format!("the {step} has not ended")));
            if state.is_changing_role() || state.is_other_lost {
                own.push("its role is not settled".to_owned());
            }
            if state.term != self.sites[0].state().site.term {
                own.push("it is in another term".to_owned());
            }
            problems.extend(own.iter().map(|problem| format!("{name}: {problem}")));
        }
        problems
    }
}
