//! A passive site that is stopped, or is stopping, does not take over.

use cluster_core::Command;
use cluster_core::base::durability::Mode;
use cluster_core::features::planned_work::commands::ShutdownCommand;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::leader::site_report;

use super::{Site, end, offer};
use crate::cluster::must_apply;

#[test]
fn a_passive_site_accepts_no_offer_from_its_stop_until_its_start() {
    let mut site = Site::passive(Mode::Sync).paired();
    let offered = offer(site.state().site.term.clone(), end(2, 200));
    let stop = ShutdownCommand::Stop { by: String::new() };
    must_apply(site.state(), Command::Shutdown(stop));
    let report = site.ask(site_report).expect("a report");
    let obstacle = report.obstacle.unwrap_or_default();
    assert!(obstacle.contains("it is stopped"), "{obstacle}");
    assert!(!site.accepts(SiteCommand::AcceptOffer(offered.clone())));

    let start = ShutdownCommand::Start { by: String::new() };
    must_apply(site.state(), Command::Shutdown(start));
    assert!(site.accepts(SiteCommand::AcceptOffer(offered)));
}
