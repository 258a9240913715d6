//! The number of open operations.

use cluster_core::model::operations::open::{Operation, OperationKind};

use super::scrape::{Scrape, number};

pub(super) fn operations(scrape: &mut Scrape, open: &[Operation]) {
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
