//! Repository faults. They must lose no data and delay nothing but the archiver.

use anyhow::Result;
use cluster_tests::Cluster;
use cluster_tests::store::Line;

use super::Fault;

/// Breaks the repository for all members.
///
/// # Errors
/// The cluster has no repository.
pub fn begin(fault: Fault, cluster: &Cluster) -> Result<()> {
    match fault {
        Fault::CloseArchive => cluster.close_repository(),
        Fault::RefuseStore => cluster.spoil_store(Line::Refuses),
        Fault::FailStore => cluster.spoil_store(Line::Fails),
        Fault::BreakStore => cluster.spoil_store(Line::Breaks),
        Fault::SilenceStore => cluster.spoil_store(Line::IsSilent),
        Fault::LyingStore => cluster.spoil_store(Line::Lies),
        _ => cluster.freeze_repository(),
    }
}
