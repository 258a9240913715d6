//! Deadline rules for a process set, as pure logic. The caller passes in the current time.
//!
//! The guard accepts deadlines only for the set's epoch, and only moves them forward. Once it has
//! started a kill, the epoch is fenced and can never be armed again. See
//! `docs/internals/design.md`, section 6.

use crate::processes::Process;
use crate::protocol::{Arm, ProcessId, Refusal, RefusalCode, SetStatus, Suspension};

/// A deadline more than an hour away indicates an arithmetic error in the caller. The longest
/// configurable lease is far shorter.
const FARTHEST_DEADLINE_NS: u64 = 3_600_000_000_000;

/// One postmaster and all its descendants.
#[derive(Debug, Clone)]
pub struct ProcessSet {
    /// A new id for each start.
    pub id: u64,
    /// The postmaster, or `None` after it has exited.
    pub postmaster: Option<ProcessId>,
    /// When the postmaster was started.
    pub started_ns: u64,
    /// The epoch and deadline, or `None` for a standby.
    pub armed: Option<Arm>,
    /// Whether the set was killed, so that none of its processes can run user code again.
    pub is_killed: bool,
    /// Whether any of the postmaster's sockets may have been made to refuse connections.
    pub may_refuse_connections: bool,
    /// Whether its control group has a freezer.
    pub can_suspend: bool,
    /// Set if the deadline suspends the set.
    pub suspension: Option<Suspension>,
    /// Set while it is suspended.
    pub frozen: Option<Frozen>,
}

/// A suspension in progress.
#[derive(Debug, Clone)]
pub struct Frozen {
    /// When freezing began.
    pub since_ns: u64,
    /// Whether it is verified that no process can run.
    pub is_verified: bool,
    /// The processes that were sent SIGSTOP.
    pub stopped: Vec<Process>,
}

impl ProcessSet {
    /// The status reported to clients.
    pub fn status(&self) -> SetStatus {
        SetStatus {
            set_id: self.id,
            postmaster: self.postmaster,
            started_ns: self.started_ns,
            armed: self.armed,
            is_spent: self.is_killed,
            can_suspend: self.can_suspend,
            suspends: self.suspension.is_some(),
            is_suspended: self.frozen.is_some(),
        }
    }

    /// When this set must stop running.
    pub fn runs_until_ns(&self) -> Option<u64> {
        let lead_ns = self.suspension.map_or(0, |it| it.lead_ns);
        Some(self.armed?.kill_at_ns.saturating_sub(lead_ns))
    }

    /// When the guard must next act on this set. The limits of a suspension count from its start, which
    /// is late if the whole host has stalled.
    pub fn deadline_ns(&self) -> Option<u64> {
        let Some((frozen, suspension)) = self.frozen.as_ref().zip(self.suspension) else {
            return self.runs_until_ns();
        };
        let limit_ns = if frozen.is_verified {
            suspension.limit_ns
        } else {
            suspension.lead_ns
        };
        Some(frozen.since_ns.saturating_add(limit_ns))
    }
}

/// The epochs that can never be armed again. This lasts for the lifetime of the guard process.
#[derive(Debug, Clone, Copy, Default)]
pub struct FencedEpochs(Option<u64>);

impl FencedEpochs {
    /// The highest fenced epoch.
    pub fn highest(self) -> Option<u64> {
        self.0
    }

    /// Fences an epoch and all older ones.
    pub fn fence(&mut self, epoch: u64) {
        self.0 = Some(self.0.map_or(epoch, |highest| highest.max(epoch)));
    }

    fn covers(self, epoch: u64) -> bool {
        self.0.is_some_and(|highest| epoch <= highest)
    }
}

/// Applies an `Arm` request and returns the deadline in effect.
///
/// # Errors
///
/// The epoch is fenced or is not the set's, or the deadline is invalid. The set is then unchanged.
pub fn arm(
    set: &mut ProcessSet,
    fenced: FencedEpochs,
    requested: Arm,
    now_ns: u64,
) -> Result<Arm, Refusal> {
    let refuse = |code, message| Err(Refusal { code, message });
    if fenced.covers(requested.epoch) {
        let message = format!(
            "epoch {} is fenced: the guard has ended all epochs up to {}",
            requested.epoch,
            fenced.highest().unwrap_or(requested.epoch)
        );
        return refuse(RefusalCode::EpochBurnt, message);
    }
    if let Some(current) = set.armed
        && current.epoch != requested.epoch
    {
        let message = format!(
            "the process set is bound to epoch {}, not {}",
            current.epoch, requested.epoch
        );
        return refuse(RefusalCode::WrongEpoch, message);
    }
    if requested.kill_at_ns > requested.valid_until_ns {
        let message = "the kill deadline is after the lease expiry".to_owned();
        return refuse(RefusalCode::BadDeadline, message);
    }
    if requested.kill_at_ns > now_ns.saturating_add(FARTHEST_DEADLINE_NS) {
        let message = "the deadline is more than an hour away".to_owned();
        return refuse(RefusalCode::BadDeadline, message);
    }
    match set.armed {
        // The deadline never moves back, so return the one in effect.
        Some(current) if requested.kill_at_ns <= current.kill_at_ns => Ok(current),
        Some(_) | None if requested.kill_at_ns <= now_ns => refuse(
            RefusalCode::BadDeadline,
            "the deadline has already passed".to_owned(),
        ),
        Some(_) | None => {
            set.armed = Some(requested);
            Ok(requested)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby() -> ProcessSet {
        ProcessSet {
            id: 9,
            postmaster: None,
            started_ns: 1,
            armed: None,
            is_killed: false,
            may_refuse_connections: false,
            can_suspend: false,
            suspension: None,
            frozen: None,
        }
    }

    fn wanted(epoch: u64, kill_at_ns: u64) -> Arm {
        Arm {
            set_id: 9,
            epoch,
            valid_until_ns: kill_at_ns + 10,
            kill_at_ns,
        }
    }

    #[test]
    fn the_first_arm_binds_the_set_to_its_epoch() {
        let mut set = standby();
        assert_eq!(set.deadline_ns(), None);
        assert_eq!(
            arm(&mut set, FencedEpochs::default(), wanted(3, 100), 50),
            Ok(wanted(3, 100))
        );
        for other in [2, 4] {
            let refusal = arm(&mut set, FencedEpochs::default(), wanted(other, 200), 50);
            assert_eq!(
                refusal.map_err(|refusal| refusal.code),
                Err(RefusalCode::WrongEpoch)
            );
        }
        assert_eq!(set.deadline_ns(), Some(100));
    }

    #[test]
    fn a_deadline_moves_only_forwards() {
        let mut set = standby();
        let fenced = FencedEpochs::default();
        assert_eq!(
            arm(&mut set, fenced, wanted(3, 100), 50),
            Ok(wanted(3, 100))
        );
        assert_eq!(arm(&mut set, fenced, wanted(3, 90), 50), Ok(wanted(3, 100)));
        assert_eq!(
            arm(&mut set, fenced, wanted(3, 120), 50),
            Ok(wanted(3, 120))
        );
    }

    #[test]
    fn fenced_and_older_epochs_are_refused_for_every_process_set() {
        let mut fenced = FencedEpochs::default();
        fenced.fence(5);
        fenced.fence(4);
        for epoch in [4, 5] {
            let refusal = arm(&mut standby(), fenced, wanted(epoch, 100), 50);
            assert_eq!(
                refusal.map_err(|refusal| refusal.code),
                Err(RefusalCode::EpochBurnt)
            );
        }
        assert!(arm(&mut standby(), fenced, wanted(6, 100), 50).is_ok());
    }

    #[test]
    fn invalid_deadline_does_not_bind_epoch() {
        let mut set = standby();
        let late = Arm {
            set_id: 9,
            epoch: 1,
            valid_until_ns: 99,
            kill_at_ns: 100,
        };
        let far = wanted(1, 50 + FARTHEST_DEADLINE_NS + 1);
        for invalid in [late, far, wanted(1, 50), wanted(1, 49)] {
            let refusal = arm(&mut set, FencedEpochs::default(), invalid, 50);
            assert_eq!(
                refusal.map_err(|refusal| refusal.code),
                Err(RefusalCode::BadDeadline)
            );
        }
        assert_eq!(set.armed, None);
    }
}
