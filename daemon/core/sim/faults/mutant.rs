//! Mutants: deliberate bugs that replace the core's behavior. The tests in `mutants.rs` verify that
//! each is caught.

use std::rc::Rc;

use cluster_core::base::durability::Mode;
use cluster_core::features::planned_work::commands::ShutdownCommand;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::DemotionStage;
use cluster_core::{Applied, ClusterState, Command, Lsn, Phase, Rejected, StampedCommand, apply};

use crate::world::World;
use crate::world::network::{Micros, SECOND};

/// Longer than any message is in flight.
const MAX_IN_FLIGHT: Micros = 2 * SECOND;

/// A deliberate bug, which shows that a check can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// No bug.
    None,
    /// The guard ignores its deadline.
    GuardNeverKills,
    /// A suspended primary resumes because its own copy of the cluster state still names it.
    ResumesOnOwnState,
    /// The leader counts the time in which it had no quorum against the primary.
    DeafLeaderAccuses,
    /// The leader grants another member before the old lease has expired.
    GrantWithoutWaiting,
    /// A new leader assumes that the old primary's lease has expired.
    NewLeaderDoesNotWait,
    /// An epoch is not durably marked as used, so it can be used again after a crash.
    PromoteWithoutUsed,
    /// A WAL receiver keeps running after the seal, undetected.
    ReceiverSurvivesDetach,
    /// A crashed primary is started as a primary.
    StartWithoutSignal,
    /// A primary that continues its timeline starts before the guard has its deadline.
    StartsPrimaryUnarmed,
    /// A server offers to continue its timeline however it has stopped.
    ContinuesAfterCrash,
    /// Clients are admitted before the start of the new epoch is on a write quorum.
    OpenBeforeActivation,
    /// The leader confirms renewals without contacting a quorum.
    LeaderAnswersAlone,
    /// A clone is taken from a member that is not the primary.
    CloneFromAnybody,
    /// A member discards unarchived WAL that the new primary lacks, as in release 0.4.0.
    DropsUnarchivedWal,
    /// No epoch is granted after the first.
    NobodyTakesOver,
    /// In `sync` mode, PostgreSQL acknowledges commits that no standby has flushed.
    AcknowledgesAlone,
    /// In `sync` mode, a standby silently loses flushed WAL in a crash.
    DiskLies,
    /// A sealed standby keeps receiving, and seals count once the lease has expired. This is safe
    /// only with correct clocks.
    SealsTrustTheLease,
    /// Once the lease has expired, the live sync quorums need not be blocked.
    LeaseReplacesBlocking,
    /// `strict` mode drops its last synchronous standbys, as `sync` mode does.
    StrictDegrades,
    /// After a stop of the whole cluster, any member counts as having the primary's last WAL.
    FinalWalNotCompared,
    /// A site is demoted although the other one may lack its final WAL position.
    FinalPositionNotChecked,
    /// A handoff promotes a member that may lack the confirmed WAL.
    ConfirmedPositionNotChecked,
    /// A site publishes its refusal of an offer but does not store it, so it can still accept.
    RefusalNotRecorded,
    /// A site that has made an offer becomes active again without waiting for a refusal.
    ReclaimsWithoutRefusal,
    /// A site without a primary chooses one without asking the other site.
    ReturningSiteDoesNotAsk,
    /// Each of two paired sites allocates the next timeline id that it has not used itself.
    TimelinesWithoutParity,
    /// A member reports a copy of its diverged data without making one.
    DivergedDataNotKept,
    /// A quorum recovery reports no loss if the synchronous standbys that it knows of survive.
    StaleQuorumProvesNoLoss,
    /// A quorum recovery does not read the WAL archive.
    RecoveryIgnoresArchive,
    /// A quorum recovery does not ask the paired site for its WAL.
    RecoveryIgnoresPairedSite,
    /// A quorum recovery continues after the last timeline id that it knows.
    RecoverySkipsNoTimelines,
    /// A survivor accepts the plan of a second, racing recovery.
    SecondPlanAccepted,
    /// Lost hosts that return choose a primary without asking the survivors.
    ReturningHostDoesNotAsk,
}

impl Mutant {
    /// The mutants of the single-cluster simulation.
    pub const ALL: [Mutant; 20] = [
        Mutant::StartsPrimaryUnarmed,
        Mutant::ContinuesAfterCrash,
        Mutant::ResumesOnOwnState,
        Mutant::DeafLeaderAccuses,
        Mutant::GuardNeverKills,
        Mutant::GrantWithoutWaiting,
        Mutant::NewLeaderDoesNotWait,
        Mutant::PromoteWithoutUsed,
        Mutant::ReceiverSurvivesDetach,
        Mutant::StartWithoutSignal,
        Mutant::OpenBeforeActivation,
        Mutant::LeaderAnswersAlone,
        Mutant::CloneFromAnybody,
        Mutant::DropsUnarchivedWal,
        Mutant::NobodyTakesOver,
        Mutant::AcknowledgesAlone,
        Mutant::DiskLies,
        Mutant::SealsTrustTheLease,
        Mutant::LeaseReplacesBlocking,
        Mutant::StrictDegrades,
    ];

    /// Parses a mutant's name.
    pub fn read(name: &str) -> Option<Mutant> {
        let mut all = Mutant::ALL.into_iter();
        all.find(|mutant| format!("{mutant:?}") == name)
    }

    pub fn new_leader_does_not_wait(self) -> bool {
        self == Mutant::NewLeaderDoesNotWait
    }

    /// Whether a WAL receiver keeps running after the seal without being reported.
    pub fn receivers_survive(self) -> bool {
        matches!(
            self,
            Mutant::ReceiverSurvivesDetach | Mutant::SealsTrustTheLease
        )
    }
}

impl World {
    /// Returns the cluster state as the mutant's leader sees it.
    pub fn mutated_state(&mut self, node: usize, actual: &Rc<ClusterState>) -> Rc<ClusterState> {
        let now = self.now;
        let leader_state = &mut self.nodes[node].leader_state;
        let is_over = leader_state.granter.lease_waited_out();
        let is_released = actual
            .latest_epoch
            .as_ref()
            .is_none_or(|epoch_state| epoch_state.phase == Phase::Released);
        leader_state.over_since = match leader_state.over_since {
            Some(since) if is_over => Some(since),
            _ => is_over.then_some(now),
        };
        let mut state = Rc::clone(actual);
        match self.mutant {
            Mutant::SealsTrustTheLease => {
                // Messages in flight when the lease expired have arrived by now.
                let is_safe = leader_state
                    .over_since
                    .is_some_and(|at| now - at > MAX_IN_FLIGHT);
                for seen in leader_state
                    .reports
                    .values_mut()
                    .filter(|_| !is_safe && !is_released)
                {
                    seen.report_mut().seal = None;
                }
            }
            Mutant::LeaseReplacesBlocking if is_over && actual.granted().is_none() => {
                Rc::make_mut(&mut state).live_quorums.clear();
            }
            Mutant::StrictDegrades => Rc::make_mut(&mut state).settings.mode = Mode::Sync,
            _ => {}
        }
        state
    }

    /// Returns the command that the mutant's leader proposes instead, if any.
    pub fn mutated_command(&mut self, node: usize, mut command: Command) -> Option<Command> {
        let state = Rc::clone(self.state_of(node));
        if let (Mutant::TimelinesWithoutParity, Command::Grant(grant)) = (self.mutant, &mut command)
        {
            let highest = state
                .site
                .reserved_timeline
                .max(Some(state.ledger.highest()));
            grant.timeline = highest?.next();
        }
        if let Command::Shutdown(ShutdownCommand::Checked { wal: Some(wal), .. }) = &mut command
            && self.mutant == Mutant::FinalWalNotCompared
        {
            wal.end.lsn = Lsn::ZERO;
        }
        let Command::Site(inner) = &mut command else {
            return Some(command);
        };
        let stage = state.site.open_demotion().map(|demotion| &demotion.stage);
        let is_offered = matches!(stage, Some(DemotionStage::Offered { .. }));
        match (self.mutant, &mut **inner) {
            (Mutant::FinalPositionNotChecked, SiteCommand::RecordFinalPosition { end, .. }) => {
                end.lsn = Lsn::ZERO;
            }
            (Mutant::ConfirmedPositionNotChecked, SiteCommand::Resolve { confirmation, .. }) => {
                confirmation.end.lsn = Lsn::ZERO;
            }
            (Mutant::RefusalNotRecorded, SiteCommand::RefuseOffer(offer)) => {
                self.site.as_mut()?.unrecorded_refusal = Some(offer.clone());
                return None;
            }
            (Mutant::ReclaimsWithoutRefusal, SiteCommand::AbortDemotion { id, .. })
                if is_offered =>
            {
                **inner = SiteCommand::ReclaimOffer { id: id.clone() };
            }
            _ => {}
        }
        Some(command)
    }
}

/// Calls `apply`, as altered by the mutant.
pub fn apply_as(
    mutant: Mutant,
    state: &mut ClusterState,
    index: u64,
    stamp: &StampedCommand,
) -> Result<Applied, Rejected> {
    match (mutant, &stamp.command) {
        (Mutant::LeaseReplacesBlocking, Command::Grant(grant)) if grant.live.is_empty() => {
            let mut live = std::mem::take(&mut state.live_quorums);
            let outcome = apply(state, index, stamp);
            live.append(&mut state.live_quorums);
            state.live_quorums = live;
            outcome
        }
        (Mutant::StrictDegrades, Command::Propose { .. }) => {
            let mode = std::mem::replace(&mut state.settings.mode, Mode::Sync);
            let outcome = apply(state, index, stamp);
            state.settings.mode = mode;
            outcome
        }
        _ => apply(state, index, stamp),
    }
}
