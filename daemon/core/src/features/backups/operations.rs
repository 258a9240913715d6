//! Open scheduled backups, verifications and prunes.

use super::state::run::RunKind;
use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

impl From<RunKind> for Kind {
    fn from(what: RunKind) -> Kind {
        match what {
            RunKind::Backup => Kind::Backup,
            RunKind::Verify => Kind::Verify,
            RunKind::Prune => Kind::Prune,
        }
    }
}

/// Only its member can cancel a run, and says so in its report.
pub(crate) fn runs(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let open = state.backup_runs.iter().filter(|run| run.is_open());
    open.map(|run| {
        let kind = Kind::from(run.what);
        let text = format!("{} run on {}", kind.as_str(), run.backup_member);
        let next = format!("wait for it to end; {} controls later runs", run.what.key());
        Operation::new(kind, run.index, text, "running", next)
            .started("schedule", run.began_unix_ms)
            .on([&run.backup_member])
    })
}
