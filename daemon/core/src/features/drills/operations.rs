//! A running drill, as an open operation.

use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

pub(crate) fn drill(state: &ClusterState) -> Option<Operation> {
    let drill = state.drills.running.as_ref()?;
    let (text, next) = (drill.request.title(), "wait for its result");
    let operation = Operation::new(Kind::Drill, drill.index, text, "running", next)
        .started(&drill.request.by, drill.began_unix_ms)
        .on(drill.runner.as_ref().map(|runner| &runner.member));
    Some(operation.cancellable(true))
}
