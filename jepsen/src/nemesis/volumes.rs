//! Slow, full and unmounted volumes, and slow replay.

use anyhow::{Result, ensure};
use cluster_tests::faults::slowdown::{Slowdown, Work};
use cluster_tests::faults::volumes::Volume;
use cluster_tests::{Cluster, WAIT_TIMEOUT};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Active, Fault};

/// The write rates of a slow volume, in MB/s. One bulk statement then takes several seconds, as
/// with a table of some hundred megabytes on an ordinary disk.
const RATES: std::ops::RangeInclusive<u64> = 2..=6;

/// Injects a fault of the class `Volume`.
///
/// # Errors
/// The host has no separate volumes.
pub fn begin(
    fault: Fault,
    cluster: &mut Cluster,
    target: usize,
    rng: &mut StdRng,
) -> Result<Active> {
    let member = &mut cluster.members[target];
    let mut active = Active::default();
    let mut choose = |volumes: &[Volume]| {
        let volume = volumes[rng.random_range(0..volumes.len())];
        active.detail = Some(format!("{volume:?}"));
        volume
    };
    match fault {
        Fault::FillVolume => member.fill_volume(choose(&Volume::DATABASE))?,
        Fault::FillAllVolumes => fill_all(cluster, choose(&[Volume::Data, Volume::Tablespace]))?,
        Fault::UnmountVolume => {
            member.reboot_without(choose(&[Volume::Wal, Volume::Tablespace]))?
        }
        Fault::SlowVolumes => {
            let rate = rng.random_range(RATES);
            active.detail = Some(format!("{rate} MB/s"));
            for volume in Volume::DATABASE {
                member.throttle_volume(volume, Some(rate << 20))?;
            }
        }
        _ => {
            ensure!(
                !Work::Replay.processes(&member.host).is_empty(),
                "no startup process is running"
            );
            active.slowdown = Some(Slowdown::start(&member.host, Work::Replay));
        }
    }
    Ok(active)
}

fn fill_all(cluster: &Cluster, volume: Volume) -> Result<()> {
    // Even a single server panics if a checkpoint begins on a full data volume. This defers the next.
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CHECKPOINT")?;
    // The primary goes last, so that no standby is ever better off.
    let standbys = (0..cluster.database_count()).filter(|member| *member != primary);
    standbys
        .chain([primary])
        .try_for_each(|member| cluster.members[member].fill_volume(volume))
}
