//! The plan of a quorum recovery, and the properties of that plan and of its first primary.

use std::collections::BTreeMap;
use std::rc::Rc;

use cluster_core::base::durability::Mode;
use cluster_core::cluster::invariants;
use cluster_core::features::quorum_recovery::plan::{
    RecoveryPlan, RecoveryRequest, Refusal, Survivor, plan,
};
use cluster_core::features::quorum_recovery::survey::archive::ArchiveState;
use cluster_core::features::sites::leader::site_report;
use cluster_core::{ClusterState, MemberName, TimelineId};

use super::checks::{intact_data, is_forced_failover};
use super::deployment::Deployment;
use super::outcomes::Outcome;
use super::recovery::{FIRST, Installation, Recovery};
use crate::faults::mutant::Mutant;
use crate::world::postgres::Data;

pub const FALSELY_LOSSLESS: &str = "no loss was reported, but an acknowledged commit is lost";
pub const ARCHIVE_IGNORED: &str = "archived WAL is left behind without consent";
pub const PAIRED_SITE_IGNORED: &str = "the paired site's WAL is left behind without consent";
pub const EPOCH_REUSED: &str = "the lost hosts used an epoch of the new generation";
pub const TWO_GENERATIONS: &str = "a survivor has joined two generations";
pub const LOST_HOST_GRANTS: &str = "the lost hosts chose a primary within reach of a survivor";

type Reports = BTreeMap<MemberName, Survivor>;

impl Deployment {
    /// Inspects the survivors and plans. `None` if one of them is unavailable.
    pub fn plan_recovery(&mut self, recovery: &Recovery) -> Option<Installation> {
        let mut reports = Reports::new();
        let mut request = RecoveryRequest {
            lost: Default::default(),
            accept_archive_loss: false,
            by: String::new(),
            unix_ms: 0,
            random: self.random.next() as u32,
        };
        for (node, name) in self.sites[recovery.site].world.names.iter().enumerate() {
            if recovery.survivors.contains(&node) {
                reports.insert(name.clone(), self.inspect(recovery, node)?);
            } else {
                request.lost.insert(name.clone());
            }
        }
        let mut planned = plan(&request, &reports);
        if matches!(planned, Err(Refusal::Archive(_))) {
            self.checks.reach(Outcome::ArchiveLossAccepted);
            request.accept_archive_loss = true;
            planned = plan(&request, &reports);
        }
        let refused = |refusal| self.checks.fail(format!("refused: {refusal}"));
        let mut made = planned.map_err(refused).ok()?;
        if recovery.moved.is_empty() {
            self.check_plan(&made, &reports);
            self.survey(recovery.site, &made, &reports);
            self.mutate(&mut made, &reports);
        } else {
            self.checks.reach(Outcome::RecoveryResumed);
        }
        self.note(recovery.site, || {
            let positions: Vec<_> = reports.values().map(|report| report.position).collect();
            format!("{:?} {positions:?} {:?}", made.record, made.warnings)
        });
        let remaining = recovery.survivors.difference(&recovery.moved).copied();
        let mut remaining: Vec<usize> = remaining.collect();
        remaining.reverse();
        Some((Rc::new(made), remaining))
    }

    fn inspect(&self, recovery: &Recovery, node: usize) -> Option<Survivor> {
        let world = self.world_of(recovery, node);
        if !world.is_responsive(node) || recovery.staged.contains_key(&node) {
            return None;
        }
        let (host, (last_entry, state)) = (&world.nodes[node], world.end_of_log(node));
        let data = world.intact_data(node);
        let is_read = state.settings.standby_cluster.is_none()
            && self.mutant != Mutant::RecoveryIgnoresArchive;
        let archive = &world.site.as_ref()?.archive;
        let contents = data.filter(|_| is_read);
        let contents = contents.map(|data| archive.contents(data.timeline()));
        let contents = contents.unwrap_or_default();
        let plan = recovery.plan.as_deref();
        let plan = plan.filter(|_| recovery.moved.contains(&node));
        Some(Survivor {
            node: host.id,
            generation: plan.map_or(FIRST, |plan| plan.record.generation),
            last_entry,
            voters: vec![state.members.values().map(|one| one.node).collect()],
            state,
            plan: plan.cloned(),
            answering: Default::default(),
            data: data.and(host.durable.incarnation),
            position: data.filter(|_| host.postgres.runs()).map(Data::wal_end),
            archive: contents
                .end()
                .map_or(ArchiveState::Absent, ArchiveState::Ends),
            contents,
        })
    }

    /// Asks the paired site for its WAL. The operator accepts the loss that the survey objects to.
    fn survey(&mut self, own: usize, plan: &RecoveryPlan, reports: &Reports) {
        if self.sites.len() == 1 || !self.reaches_other(own) {
            return;
        }
        let other = self.sites[1 - own]
            .world
            .query_leader(site_report)
            .flatten();
        let seen = other.as_ref();
        let seen = seen.filter(|_| self.mutant != Mutant::RecoveryIgnoresPairedSite);
        let survey = plan.survey(reports, seen.ok_or_else(String::new));
        if survey.objection().is_some() {
            return self.checks.reach(Outcome::PairedLossAccepted);
        }
        let follows = other.filter(|other| other.is_passive && other.term == plan.state.site.term);
        let end = follows.and_then(|other| other.end);
        let generation = plan.record.generation;
        self.checks
            .paired_ends
            .extend(end.map(|end| (generation, end)));
    }

    fn mutate(&self, made: &mut RecoveryPlan, reports: &Reports) {
        let old = &reports[&made.source].state;
        if self.mutant == Mutant::StaleQuorumProvesNoLoss {
            let mut quorums = old.live_quorums.iter();
            made.record.is_lossless = quorums.all(|quorum| {
                quorum.k > 0 && quorum.set.keys().all(|name| reports.contains_key(name))
            });
        }
        if self.mutant == Mutant::RecoverySkipsNoTimelines {
            let entries = &mut made.state.ledger.entries;
            let last = entries.last_mut().expect("the recovery's epoch");
            last.timeline = TimelineId(last.parent.0 + 1);
            made.state.latest_epoch.as_mut().expect("an epoch").timeline = last.timeline;
        }
    }

    /// Checks a new plan against the reports that it was made from.
    fn check_plan(&mut self, plan: &RecoveryPlan, reports: &Reports) {
        let latest = reports.values().max_by_key(|report| report.last_entry);
        let (old, new) = (&latest.expect("a survivor").state, &plan.state);
        let checks = &mut self.checks;
        checks.require(new.settings == old.settings, "the settings have changed");
        checks.require(new.history.starts_with(&old.history), "history is lost");
        checks.require(new.catalogue == old.catalogue, "the catalog has changed");
        checks.require(new.open_requests().is_empty(), "a request is still open");
        checks.require(new.members.keys().eq(reports.keys()), "wrong members");
        let needs_standby = old.settings.mode == Mode::Strict
            && old.settings.standby_cluster.is_none()
            && new.databases().count() == 1;
        let warns = plan.warnings.iter().any(|text| text.contains("strict"));
        checks.require(needs_standby == warns, "wrong warning about mode strict");
        for violation in invariants::check(new) {
            checks.fail(violation);
        }
        if !old.open_requests().is_empty() {
            checks.reach(Outcome::RequestCancelled);
        }
    }

    /// Runs when the first survivor starts with the plan.
    pub fn check_installed(&mut self, recovery: &Recovery, plan: &RecoveryPlan) {
        let lost = self.sites[recovery.site].state();
        self.checks
            .require(lost.epoch() < plan.record.epoch, EPOCH_REUSED);
        // The survivors cannot keep a promise to the other site that they never heard of.
        if lost.site.revision != plan.state.site.revision {
            self.checks.is_forced = true;
            self.checks.used_offers.clear();
        }
        self.checks
            .reach(match plan.state.settings.standby_cluster {
                _ if self.sites.len() == 1 => Outcome::RecoveredAlone,
                None => Outcome::RecoveredActiveSite,
                Some(_) => Outcome::RecoveredPassiveSite,
            });
    }

    /// Checks the WAL of a member that is granted the first epoch of the new generation.
    pub fn check_first_primary(&mut self, own: usize, before: &ClusterState, chosen: &Data) {
        let recovery = self.recovery.as_ref().filter(|one| one.site == own);
        let Some(plan) = recovery.and_then(|recovery| recovery.plan.as_deref()) else {
            return;
        };
        if before.epoch() != plan.record.epoch || before.is_site_promotion() {
            return;
        }
        let (world, checks) = (&self.sites[own].world, &mut self.checks);
        if is_forced_failover(before) {
            return checks.reach(Outcome::FirstPrimaryForced);
        }
        let site = world.site.as_ref().expect("a site");
        let position = |data: &Data| before.ledger.position(data.timeline(), data.end);
        let is_best = intact_data(world).all(|data| {
            data.timeline() > before.ledger.highest() || position(data) <= position(chosen)
        });
        checks.require(is_best, "a survivor has more WAL than the new primary");
        if plan.record.is_lossless {
            checks.reach(Outcome::RecoveredWithoutLoss);
            let is_kept = site.last_commit.is_none_or(|last| chosen.contains(last));
            checks.require(is_kept, FALSELY_LOSSLESS);
        }
        let paired = checks.paired_ends.get(&plan.record.generation).copied();
        checks.require(paired <= Some(chosen.wal_end()), PAIRED_SITE_IGNORED);
        let mut warnings = plan.warnings.iter();
        let is_accepted = warnings.any(|text| text.starts_with("the WAL archive"));
        let latest = site.last_commit.map(|last| last.timeline);
        let archived = latest.and_then(|timeline| site.archive.wal.get(&timeline));
        let is_replayed = archived.is_none_or(|archived| chosen.contains(archived.wal_end()));
        checks.require(is_accepted || is_replayed, ARCHIVE_IGNORED);
        let entry = before.ledger.entry(chosen.timeline());
        if entry.is_some_and(|entry| entry.incarnation.0 == 0) {
            checks.reach(Outcome::UnknownTimelineReplayed);
        }
    }
}
