//! Repository faults. They must lose no data and delay nothing but the archiver.

use anyhow::Result;
use cluster_tests::services::object_store::StoreFault;
use cluster_tests::{Cluster, WAIT_TIMEOUT};

use super::Fault;

/// The length of a backlog: 96 MB.
const BACKLOG_SEGMENTS: usize = 24;

/// Closes the archive and lets WAL pile up. The round then changes the primary.
///
/// # Errors
/// The cluster did not do as asked.
pub fn build_backlog(fault: Fault, cluster: &Cluster, standby: usize) -> Result<()> {
    cluster.close_repository()?;
    cluster.write_backlog(BACKLOG_SEGMENTS, fault == Fault::BacklogBeyondLimits)?;
    if fault == Fault::BacklogAndClone {
        let name = &cluster.members[standby].name;
        cluster.ctl(&["reinit", name, "--from-primary", "--yes"])?;
    }
    cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT).map(drop)
}

/// Breaks the repository for all members.
///
/// # Errors
/// The cluster has no repository.
pub fn begin(fault: Fault, cluster: &Cluster) -> Result<()> {
    match fault {
        Fault::CloseArchive => cluster.close_repository(),
        Fault::RefuseStore => cluster.set_store_fault(StoreFault::Refuses),
        Fault::FailStore => cluster.set_store_fault(StoreFault::Overloaded),
        Fault::BreakStore => cluster.set_store_fault(StoreFault::Disconnects),
        Fault::SilenceStore => cluster.set_store_fault(StoreFault::Hangs),
        Fault::LyingStore => cluster.set_store_fault(StoreFault::DropsWrites),
        _ => cluster.freeze_repository(),
    }
}
