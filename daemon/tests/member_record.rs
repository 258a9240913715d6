//! Tests that a change of the member record is durable when it is acknowledged, so that a power cut
//! cannot revert it.
//!
//! Needs root for a loop device, and fails without it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use cluster_core::Epoch;
use clusterd::reconcile::durable::DurableRecord;

use crate::images::{Mounted, cut_power, make_image, need_root};

const PROMISES: u64 = 20;

#[tokio::test]
#[ignore = "needs root: use cargo xtask test"]
async fn power_cut_loses_no_acknowledged_record_change() {
    need_root("the power-cut test");
    let folder = tempfile::tempdir().unwrap();
    let (disk, copied) = (folder.path().join("disk"), folder.path().join("copy"));
    make_image(&disk, 16 * 1024 * 1024);
    let mounted = Mounted::image(&disk, &folder.path().join("live"));
    let record = DurableRecord::open(&mounted.0).unwrap();
    for epoch in (1..=PROMISES).map(Epoch) {
        let written = record.change(move |stored| {
            stored.min_epoch = epoch;
            stored.used = epoch;
        });
        written.await.unwrap();
        cut_power(&disk, &copied);
        let after = Mounted::image(&copied, &folder.path().join("after"));
        let stored = DurableRecord::open(&after.0).unwrap().get();
        assert_eq!(
            (stored.min_epoch, stored.used),
            (epoch, epoch),
            "the power cut lost an acknowledged change"
        );
    }
}
