//! Failover readiness checks that apply to every member, including a witness.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::{CheckResult, lease_survives};
use cluster_core::base::finding::Code;
use cluster_core::base::lease::Preset;

use crate::raft::{ClusterStore, Reserve};
use crate::reconcile::background::Findings;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A volume that takes longer to sync one small file is reported as hanging.
const WRITE_LIMIT: Duration = Duration::from_secs(5);
/// The remedy for an address that has changed.
pub(crate) const MOVE_REMEDY: &str = "on each host that has a new address, run `clusterctl local move NAME=HOST...` with all \
                           new addresses";

/// Checks the volume of `state_dir` and maintains its reserve, until the runtime ends.
pub async fn watch_state_volume(state_dir: PathBuf, reserve: Reserve, findings: Arc<Findings>) {
    let report = |outcome: io::Result<()>| {
        let result = outcome.map_or_else(
            |error| failure(&state_dir, &error),
            |()| CheckResult::Passed,
        );
        findings.set_check(Code::StateVolume, Some(result));
    };
    findings.require_check(Code::StateVolume, CHECK_INTERVAL);
    let mut tick = interval(CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let (directory, reserve) = (state_dir.clone(), reserve.clone());
        let mut probing = tokio::task::spawn_blocking(move || probe(&directory, &reserve));
        let ended = match tokio::time::timeout(WRITE_LIMIT, &mut probing).await {
            Ok(ended) => ended,
            Err(_elapsed) => {
                let message = format!("a write has been hanging for more than {WRITE_LIMIT:?}");
                report(Err(io::Error::other(message)));
                // Another attempt would only block another thread.
                probing.await
            }
        };
        report(ended.unwrap_or_else(|error| Err(error.into())));
    }
}

/// Creates and syncs a new file, as sealing does. Overwriting one would succeed on a full volume.
fn probe(state_dir: &Path, reserve: &Reserve) -> io::Result<()> {
    reserve.release_for_state_files();
    reserve.replenish()?;
    let path = state_dir.join("write-check");
    let mut file = File::create(&path)?;
    fs::remove_file(&path)?;
    file.write_all(b"clusterd\n")?;
    file.sync_data()
}

fn failure(state_dir: &Path, error: &io::Error) -> CheckResult {
    let action = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free space on the volume or enlarge it"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            "check the kernel log and remount the volume read-write"
        }
        io::ErrorKind::PermissionDenied => {
            "make the directory writable for the user that clusterd runs as"
        }
        _ => "check the volume and the kernel log",
    };
    CheckResult::failed(
        format!("state_dir {}: {error}", state_dir.display()),
        format!(
            "{action}; a member that cannot write there cannot vote or take part in a failover"
        ),
    )
}

/// Maintains the checks `inbound-calls`, `outdated-address` and `raft-timers`. A member that the
/// leader cannot call still sends reports, so it would otherwise look healthy.
pub async fn watch_raft(store: ClusterStore, findings: Arc<Findings>) {
    findings.require_check(Code::InboundCalls, CHECK_INTERVAL);
    let (mut role, mut applied) = (store.role(), store.watch());
    let mut tick = interval(CHECK_INTERVAL);
    loop {
        let is_unreachable = role.borrow_and_update().is_unreachable;
        findings.set_check(Code::InboundCalls, Some(inbound_calls(is_unreachable)));
        let outdated = store.outdated_addresses();
        let result = (!outdated.is_empty()).then(|| CheckResult::of(&outdated, MOVE_REMEDY));
        findings.set_check(Code::OutdatedAddress, result);
        let state = Arc::clone(&applied.borrow_and_update().state);
        let formed = state.identity.as_ref();
        let result = formed.map(|_| raft_timers(state.settings.preset, store.timers().election()));
        findings.set_check(Code::RaftTimers, result);
        let changed = tokio::select! {
            changed = role.changed() => changed,
            changed = applied.changed() => changed,
            _ = tick.tick() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

fn inbound_calls(is_unreachable: bool) -> CheckResult {
    if !is_unreachable {
        return CheckResult::Passed;
    }
    CheckResult::failed(
        "it reaches the other members, but the Raft leader does not reach it, so it cannot vote or take part in a failover",
        "allow connections from the other members to its gRPC port, and check its advertised address",
    )
}

fn raft_timers(preset: Preset, election: Duration) -> CheckResult {
    if lease_survives(preset, election) {
        return CheckResult::Passed;
    }
    let preset = preset.as_str();
    CheckResult::failed(
        format!(
            "a Raft election can take {election:?} on this member, too long for the lease of preset \
             {preset}; losing the Raft leader could stop the primary"
        ),
        format!("set raft_preset = \"{preset}\" in its config file and run `clusterctl reload`"),
    )
}
