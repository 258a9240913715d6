//! What operators do: random operations during the faults, and the runbook afterwards.

use cluster_core::change::Command;
use cluster_core::change::command::SiteCommand;
use cluster_core::model::RequestId;
use cluster_core::model::site::{Confirmation, HandoffStep};

use super::member::Member;
use super::site::Site;
use super::world::{SECOND, World, other_postgres};

/// How often an operator gives up on a forced promotion that finds no primary. Longer than any
/// fault.
const PATIENCE: u64 = 120 * SECOND;

impl World {
    fn request(&mut self, own: usize, command: SiteCommand) -> bool {
        self.commit(own, Command::Site(Box::new(command)))
    }

    fn request_id(&mut self) -> RequestId {
        RequestId(format!("r{}", self.next_id()))
    }

    pub fn operate(&mut self) {
        for own in 0..2 {
            let demotion = self.sites[own].state.site.open_demotion();
            if let Some(id) = demotion.map(|demotion| demotion.id.clone())
                && self.random.chance(40)
            {
                let cause = "aborted by an operator".to_owned();
                self.request(own, SiteCommand::AbortDemotion { id, cause });
            }
            if self.random.chance(300) {
                self.continue_handoff(own);
            }
            if !self.random.chance(50) {
                continue;
            }
            if !self.sites[own].is_passive() {
                self.operate_active(own);
            } else if self.has_forced_operations
                && (!self.reaches_other(own)
                    || self.sites[1 - own].is_passive()
                    || self.random.chance(150))
            {
                self.operate_passive(own);
            }
        }
    }

    fn operate_active(&mut self, own: usize) {
        let (id, to, by) = (self.request_id(), other_postgres(own), String::new());
        let choice = self
            .random
            .below(if self.has_forced_operations { 20 } else { 14 });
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
        let (id, by) = (self.request_id(), String::new());
        let command = match self.random.below(10) {
            0..=2 => return self.resolve(own, false),
            3..=5 => return self.resolve(own, true),
            6 => SiteCommand::CancelHandoff { by },
            7 => SiteCommand::BeginStep {
                id,
                step: HandoffStep::Deprovisioning,
                by,
            },
            _ => {
                let site = &self.sites[own];
                let other = site.received.as_ref().map(|(_, report)| report);
                let other = other.filter(|report| report.term == site.state.site.term);
                let required = other.and_then(|report| report.final_end);
                SiteCommand::Promote { id, required, by }
            }
        };
        self.request(own, command);
    }

    /// Confirms the most WAL on some of the running members. With `promotes`, the operator leaves
    /// the promotion to the leader.
    pub fn resolve(&mut self, own: usize, promotes: bool) {
        let (id, by) = (self.request_id(), String::new());
        let chosen: Vec<&Member> = self.sites[own]
            .members
            .iter()
            .filter(|member| member.is_up(self.now) && self.random.chance(850))
            .collect();
        let records = chosen.iter().map(|member| member.wal.last());
        let Some(record) = records.max_by_key(|record| record.end) else {
            return;
        };
        let members = chosen.iter();
        let confirmation = Confirmation {
            members: members
                .map(|member| (member.name.clone(), member.incarnation))
                .collect(),
            end: record.end,
            last_commit_unix_ms: None,
        };
        let resolve = SiteCommand::Resolve {
            id,
            confirmation,
            promotes,
            by,
        };
        if self.request(own, resolve)
            && let Some(handoff) = &self.sites[own].state.site.handoff
        {
            self.checks.promised.insert(handoff.id.clone(), record);
        }
    }

    /// Starts the next step of a handoff, or ends one that the primary's daemon runs.
    pub fn continue_handoff(&mut self, own: usize) {
        use HandoffStep::{Deprovisioning, Migration, Promotion, Protection, Reprovisioning};
        let Some(handoff) = &self.sites[own].state.site.handoff else {
            return;
        };
        if !handoff.is_done(HandoffStep::Resolution) {
            return;
        }
        let mut steps = [
            Promotion,
            Deprovisioning,
            Reprovisioning,
            Migration,
            Protection,
        ]
        .into_iter();
        let Some(step) = steps.find(|step| !handoff.is_done(*step)) else {
            return;
        };
        let command = match handoff.attempt(step) {
            None if step == Promotion && handoff.promote_by.is_some() => return,
            None => SiteCommand::BeginStep {
                id: handoff.id.clone(),
                step,
                by: String::new(),
            },
            Some(attempt) if matches!(step, Migration | Protection) => SiteCommand::EndStep {
                step,
                attempt,
                is_success: self.random.chance(800),
                detail: String::new(),
            },
            Some(_) => return,
        };
        self.request(own, command);
    }

    /// Resolves the states that need an operator by design, `elapsed` after the last fault began.
    pub fn follow_runbook(&mut self, elapsed: u64) {
        if !self.has_forced_operations {
            return;
        }
        let is_overdue = elapsed > 0 && elapsed.is_multiple_of(PATIENCE);
        for own in 0..2 {
            let (site, by) = (&self.sites[own], String::new());
            let promotion = site.state.site.promotion.as_ref();
            if site.is_passive() && site.state.site.handoff.is_some() {
                self.request(own, SiteCommand::CancelHandoff { by });
            } else if is_overdue && promotion.is_some_and(|promotion| !promotion.is_other_fenced) {
                let to = other_postgres(own);
                self.request(own, SiteCommand::ForceDemotion { to, by });
            } else {
                self.continue_handoff(own);
            }
        }
        let is_idle = |site: &Site| site.is_passive() && !site.state.site.is_changing_role();
        if self.sites.iter().all(is_idle) {
            let (own, id) = (self.random.index(2), self.request_id());
            let (required, by) = (None, String::new());
            self.request(own, SiteCommand::Promote { id, required, by });
        }
    }

    /// Whether one site accepts writes, every member follows it, and every operation has ended.
    pub fn has_recovered(&self) -> bool {
        let [first, second] = &self.sites;
        let ((Some(primary), None) | (None, Some(primary))) =
            (first.open_primary(), second.open_primary())
        else {
            return false;
        };
        let timeline = primary.wal.last().end.timeline;
        let is_settled = |site: &Site| {
            let (state, mut members) = (&site.state.site, site.members.iter());
            !state.is_changing_role()
                && !state.is_other_lost
                && state
                    .handoff
                    .as_ref()
                    .is_none_or(|handoff| handoff.next_step().is_none())
                && site.is_passive() == site.open_primary().is_none()
                && members.all(|member| {
                    member.is_up(self.now) && member.wal.last().end.timeline == timeline
                })
        };
        first.state.site.term == second.state.site.term && self.sites.iter().all(is_settled)
    }
}
