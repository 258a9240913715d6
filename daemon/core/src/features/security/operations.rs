//! An open rotation of the built-in CA.

use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

pub(crate) fn ca_rotation(state: &ClusterState) -> Option<Operation> {
    let tls = &state.security.tls;
    let (new, stage, next) = match (&tls.next, &tls.previous) {
        (Some(next), _) => (
            next,
            "trusted",
            "give every client the output of `clusterctl tls ca`, then run `clusterctl tls \
             rotate-ca --sign`",
        ),
        (None, Some(_)) => (
            tls.signing.as_ref()?,
            "signing",
            "issue new client certificates, then run `clusterctl tls rotate-ca --finish`",
        ),
        (None, None) => return None,
    };
    let operation = Operation::new(Kind::CaRotation, &new.id, "CA rotation", stage, next);
    Some(operation.awaiting_operator(true))
}
