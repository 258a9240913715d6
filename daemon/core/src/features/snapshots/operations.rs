//! Running snapshots, as open operations.

use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

pub(crate) fn snapshots(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let open = state.snapshots.iter().filter(|(_, it)| it.is_open());
    open.map(|(id, snapshot)| {
        let text = format!("snapshot on {}", snapshot.backup_member);
        Operation::new(Kind::Snapshot, id, text, "processing", "wait for its file")
            .started(&snapshot.by, snapshot.at_unix_ms)
            .on([&snapshot.backup_member])
            .cancellable(true)
    })
}
