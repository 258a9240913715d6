//! The first step of a sequence: an operation, a recovery or an impaired standby. It returns while
//! that is under way, and the round then injects a second fault.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use cluster_tests::Cluster;
use cluster_tests::clients::writer::clock;
use cluster_tests::faults::slowdown::{Slowdown, Work};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Active, Class, Fault, operator, volumes};

/// How long to wait for the moment of the second fault.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Some of these moments last only a few milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The second faults that can follow `fault`. None of them takes the majority away.
pub fn followers(fault: Fault) -> &'static [Fault] {
    match (fault, fault.class()) {
        (Fault::DuringSettings, _) => &[Fault::ClusterPowerLoss],
        (Fault::WithoutDaemon | Fault::WithoutHost, _) => {
            &[Fault::Switchover, Fault::Switchover, Fault::KillPostgres]
        }
        (_, Class::Backlog) => &[
            Fault::Switchover,
            Fault::Restart,
            Fault::KillHost,
            Fault::KillPostgres,
            Fault::FreezeHost,
            Fault::Isolate,
        ],
        (_, Class::Operation | Class::Recovery | Class::Impaired) => &[
            Fault::LoseHost,
            Fault::RebootByHand,
            Fault::KillHost,
            Fault::FreezeHost,
            Fault::Isolate,
            Fault::KillDaemon,
            Fault::KillPostgres,
        ],
        _ => &[],
    }
}

/// Starts an operation on `target`.
///
/// # Errors
/// The operation was rejected, or was not seen running.
pub fn operation(
    fault: Fault,
    cluster: &Cluster,
    target: usize,
    rng: &mut StdRng,
) -> Result<Active> {
    let member = &cluster.members[target];
    let request =
        |command: &[&str]| cluster.ctl(&[command, &[&member.name, "--yes", "--no-wait"]].concat());
    let mut active = Active::default();
    match fault {
        Fault::DuringSettings => {
            active.setting = Some(operator::change_access_rules(cluster, rng)?);
            return Ok(active);
        }
        Fault::DuringSwitchover | Fault::DuringRestart => {
            let (command, stopped): (&[&str], _) = match fault {
                Fault::DuringRestart => (&["restart"], target),
                _ => (&["switchover", "--to"], cluster.wait_primary(TIMEOUT)?),
            };
            let pid_file = cluster.members[stopped].data_dir().join("postmaster.pid");
            let running = std::fs::read(&pid_file)?;
            request(command)?;
            // The postmaster records in this file that it is stopping.
            catch("the shutdown", || {
                (std::fs::read(&pid_file).ok().as_ref() != Some(&running)).then_some(())
            })?;
            sleep(Duration::from_millis(rng.random_range(0..400)));
            return Ok(active);
        }
        Fault::DuringBackup => {
            let command = ["backup", "create", "--full", "--member", &member.name];
            active.command = Some(operator::spawn_ctl(cluster, &command)?);
        }
        Fault::DuringRebuild => {
            // Otherwise the member would replay all WAL of the run.
            cluster.ctl(&["backup", "create"])?;
            request(&["reinit", "--from-backup"])?;
        }
        _ => drop(request(&["reinit"])?),
    }
    catch("the copy", || Work::Copy.processes(&member.host).pop())?;
    active.slowdown = Some(Slowdown::start(&member.host, Work::Copy));
    sleep(Duration::from_millis(rng.random_range(0..4000)));
    Ok(active)
}

/// Fails the primary and waits for a step of the recovery.
///
/// # Errors
/// The step was not seen.
pub fn recovery(
    fault: Fault,
    cluster: &mut Cluster,
    primary: usize,
    rng: &mut StdRng,
) -> Result<Active> {
    let successor = if fault == Fault::DuringRewind {
        // The isolated primary writes WAL that no standby receives.
        cluster.isolate(primary)?;
        let successor = cluster.wait_other_primary(primary, TIMEOUT)?;
        let former = &cluster.members[primary];
        former.heal()?;
        catch("pg_rewind", || Work::Rewind.processes(&former.host).pop())?;
        sleep(Duration::from_millis(rng.random_range(0..300)));
        successor
    } else if fault == Fault::DuringRejoin {
        cluster.members[primary].kill_postmaster()?;
        let successor = cluster.wait_other_primary(primary, TIMEOUT)?;
        // A rejoin may wait for the first checkpoint, which takes long on a large database.
        let _slow = Slowdown::start(&cluster.members[successor].host, Work::Checkpoint);
        sleep(Duration::from_millis(rng.random_range(0..4000)));
        successor
    } else {
        // PostgreSQL creates the first file at the start of a promotion, and removes the second near its end.
        let is_early = rng.random_bool(0.5);
        let is_promoting = |member: &usize| {
            let has = |file| cluster.members[*member].data_dir().join(file).exists();
            is_early && has("promote") || !has("standby.signal")
        };
        cluster.members[primary].kill_postmaster()?;
        catch("a promotion", || {
            (0..cluster.database_count()).find(is_promoting)
        })?
    };
    let mut active = Active::default();
    active.successor = Some(successor);
    Ok(active)
}

/// Impairs a standby and lets it fall behind.
///
/// # Errors
/// The fault could not be injected.
pub fn impair(
    fault: Fault,
    cluster: &mut Cluster,
    standby: usize,
    rng: &mut StdRng,
) -> Result<Active> {
    let active = match fault {
        Fault::WithSlowReplay => volumes::begin(Fault::SlowReplay, cluster, standby, rng),
        Fault::WithSlowVolumes => volumes::begin(Fault::SlowVolumes, cluster, standby, rng),
        Fault::WithoutVolume => {
            // After a restartpoint, the standby starts without touching an idle volume.
            let primary = cluster.wait_primary(TIMEOUT)?;
            cluster.sql(primary, "CHECKPOINT")?;
            cluster.wait_replayed(primary, TIMEOUT)?;
            cluster.sql(standby, "CHECKPOINT")?;
            volumes::begin(Fault::UnmountVolume, cluster, standby, rng)
        }
        Fault::WithoutDaemon => cluster.members[standby]
            .kill_daemon()
            .map(|()| Active::default()),
        _ => cluster.members[standby]
            .kill_host()
            .map(|()| Active::default()),
    }?;
    sleep(Duration::from_millis(rng.random_range(4000..10_000)));
    Ok(active)
}

/// Like `wait_until`, but without backing off.
fn catch<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> Result<T> {
    let deadline = clock() + TIMEOUT;
    while clock() < deadline {
        if let Some(found) = check() {
            return Ok(found);
        }
        sleep(POLL_INTERVAL);
    }
    bail!("{what} was not seen within {TIMEOUT:?}")
}
