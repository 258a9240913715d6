//! A short run of the site campaign.

use anyhow::Result;
use cluster_tests::site_campaign::{self, Promotion, Step};

#[test]
fn a_site_from_init_and_join_serves_the_application_after_a_switch_and_a_disaster() -> Result<()> {
    let steps = [
        Step::ChangePassword,
        Step::Switchover,
        Step::LoseSite(Promotion::Handoff),
    ];
    site_campaign::run([1, 2], &steps).map(drop)
}
