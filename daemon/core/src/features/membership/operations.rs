//! Members that were added or replaced, and do not vote yet.

use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

pub(crate) fn joins(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let joining = state.members.iter().filter(|(_, it)| it.joining.is_some());
    joining.map(|(name, _)| {
        let (id, text) = (format!("join-{name}"), format!("join of {name}"));
        let next = format!(
            "wait for clusterd on {name} to catch up, or run `clusterctl members remove {name}`"
        );
        Operation::new(Kind::MemberJoin, id, text, "joining", next).on([name])
    })
}
