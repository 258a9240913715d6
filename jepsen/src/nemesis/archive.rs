//! Repository faults. They must lose no data and delay nothing but the archiver.

use anyhow::Result;
use cluster_tests::Cluster;
use cluster_tests::services::object_store::StoreFault;

use super::Fault;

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
