//! A short run of the health campaign.

use anyhow::{Result, ensure};
use cluster_tests::health_campaign::{self, Kind, Role, Step};

#[test]
fn the_verdict_is_true_after_a_host_is_replaced_and_while_a_library_is_missing() -> Result<()> {
    let steps = [
        Step::Apply(vec![(Kind::ReplaceHost, Role::FirstStandby)]),
        Step::Apply(vec![(Kind::MissingLibrary, Role::FirstStandby)]),
        Step::Remove,
    ];
    let outcome = health_campaign::run(&steps, false)?;
    ensure!(
        outcome.findings.is_empty(),
        "{}",
        outcome.findings.join("\n")
    );
    assert_eq!((outcome.confirmed, outcome.detections.len()), (2, 1));
    Ok(())
}
