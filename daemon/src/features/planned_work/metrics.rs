//! Open operations, routine work, and recent losses of the primary.

use cluster_core::ClusterView;
use cluster_core::base::operation::{Operation, OperationKind};
use cluster_core::features::status::findings::routine::{Routine, Work};

use crate::api::scrape::{Scrape, number};

/// The window of the alert `MatriarchPrimaryFlaps`.
const RECENT_MS: u64 = 900_000;

/// Lets alerts tell planned work from failures.
pub(crate) fn planned(scrape: &mut Scrape, view: &ClusterView, now_unix_ms: u64) {
    let routine = Routine::of(view, now_unix_ms);
    let mut rows = Vec::new();
    for member in view.state.members.keys().map(|name| name.as_str()) {
        rows.extend(Work::all().map(|work| {
            (
                vec![member, work.into()],
                f64::from(routine.concerns(work, member)),
            )
        }));
    }
    scrape.gauges(
        "clusterd_routine_work",
        "1 while routine work concerns the member, and shortly after.",
        &["member", "kind"],
        &rows,
    );
    scrape.flag(
        "clusterd_stopped",
        "1 while the cluster is stopped on purpose.",
        view.state.is_stopped(),
    );
    let changes = view.state.primary_changes().into_iter();
    let losses = changes
        .filter(|it| it.kind.is_unplanned() && now_unix_ms.abs_diff(it.began_unix_ms) <= RECENT_MS);
    scrape.gauge(
        "clusterd_recent_primary_losses",
        "Unplanned losses of the primary in the last 15 minutes.",
        number(losses.count() as u64),
    );
}

pub(crate) fn operations(scrape: &mut Scrape, open: &[Operation]) {
    let rows = OperationKind::all().map(|kind| {
        let of_kind = open.iter().filter(|it| it.kind.as_str() == kind.as_str());
        (vec![kind.as_str()], number(of_kind.count() as u64))
    });
    scrape.gauges(
        "clusterd_open_operations",
        "Operations that have begun and not ended.",
        &["kind"],
        &rows.collect::<Vec<_>>(),
    );
}
