//! The checks of an operator's request to change a site's role, and the progress that is reported.

use cluster_core::base::postgres::Follows;
use cluster_core::base::remote_primary::{REMOTE, RemotePrimary};
use cluster_core::features::sites::leader::probed_obstacle;
use cluster_core::features::sites::role_change::{self, Progress, Source};
use cluster_core::features::sites::state::{
    Contact, Demotion, DemotionStage, Pairing, RemoteProbe, RemoteServer, Side, SiteReport,
    SiteTerm,
};
use cluster_core::{
    ClusterView, Epoch, Lsn, MemberReport, NodeId, PostgresStatus, RequestId, TimelineId, WalEnd,
};

use crate::cluster::name;
use crate::failover::decisions::{Fixture, standby};

const OTHER: &str = "db1,db2:5432 slot=pair";
const END: WalEnd = WalEnd {
    timeline: TimelineId(2),
    lsn: Lsn(200),
};

fn address(text: &str) -> RemotePrimary {
    text.parse().expect("valid address")
}

fn ask<T>(fixture: &Fixture, other: Option<&SiteReport>, query: impl Fn(&ClusterView) -> T) -> T {
    let (state, reports) = (&fixture.state, &fixture.reports);
    let mut view = ClusterView::settled(NodeId(0), state, reports, &[], &fixture.ages);
    view.site.contact = other.map_or(Contact::Unreachable, Contact::Report);
    query(&view)
}

fn report_of_a(fixture: &mut Fixture) -> &mut MemberReport {
    fixture.reports.get_mut(&name("a")).expect("a").report_mut()
}

fn paired() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.state.site.pairing = Some(Pairing {
        id: "pair".to_owned(),
        side: Side::First,
        slot: "pair".to_owned(),
        other_name: "west".parse().expect("valid name"),
        other_key: String::new(),
        other_peers: vec!["db1:8009".to_owned()],
        other_postgres: address(OTHER),
        other_networks: Vec::new(),
        other_cas: Vec::new(),
        tracking: None,
    });
    fixture
}

fn switching(stage: DemotionStage) -> Fixture {
    let mut fixture = paired();
    fixture.state.site.demotion = Some(Demotion {
        id: RequestId("x".to_owned()),
        sequence: 1,
        by: "a test".to_owned(),
        at_unix_ms: 0,
        to: address(OTHER),
        is_switchover: true,
        stage,
    });
    fixture
}

fn progress(fixture: &Fixture, other: Option<&SiteReport>) -> Progress {
    let id = RequestId("x".to_owned());
    ask(fixture, other, |view| role_change::progress(view, &id))
}

#[test]
fn omitting_the_source_promotes_only_if_it_answers_as_a_standby() {
    let mut fixture = Fixture::new();
    fixture.state.settings.standby_cluster = Some(address(OTHER));
    fixture.state.standby_leader = Some(name("a"));
    let check = |fixture: &Fixture, expected: Source| {
        assert_eq!(ask(fixture, None, role_change::source), expected);
        let problem = ask(fixture, None, role_change::omission_problem);
        assert_eq!(problem.is_none(), expected == Source::NoPrimary);
    };
    report_of_a(&mut fixture).postgres = standby(200);
    check(&fixture, Source::Unknown);

    let mut probe = RemoteProbe {
        target: OTHER.to_owned(),
        error: Some("connection refused".to_owned()),
        ..RemoteProbe::default()
    };
    report_of_a(&mut fixture).health.sites.remote = Some(Box::new(probe.clone()));
    check(&fixture, Source::Unknown);

    let mut server = RemoteServer {
        system_identifier: 1,
        is_primary: false,
        end: END,
        is_in_history: true,
    };
    (probe.server, probe.error) = (Some(server), None);
    report_of_a(&mut fixture).health.sites.remote = Some(Box::new(probe.clone()));
    check(&fixture, Source::NoPrimary);

    if let PostgresStatus::Standby(own) = &mut report_of_a(&mut fixture).postgres {
        let (member, epoch) = (name(REMOTE), Epoch::NONE);
        own.follows = Some(Follows { member, epoch });
    }
    check(&fixture, Source::Streaming);

    server.is_primary = true;
    probe.server = Some(server);
    report_of_a(&mut fixture).health.sites.remote = Some(Box::new(probe));
    check(&fixture, Source::Primary);
}

#[test]
fn a_paired_site_is_demoted_only_to_the_other_and_uses_its_slot() {
    let state = paired().state;
    let target = |text: &str| role_change::demotion_target(&state, &address(text));
    assert_eq!(target("db2:5432"), Ok(address(OTHER)));
    for text in ["db3:5432", "db1,db3:5432", "db1:5433", "db1:5432 slot=own"] {
        assert!(target(text).is_err(), "{text}");
    }
}

#[test]
fn a_switchover_is_done_only_when_the_other_site_has_a_primary_in_the_new_term() {
    let (end, withdrawn) = (END, None);
    let offered = switching(DemotionStage::Offered { end, withdrawn });
    std::assert_matches!(progress(&offered, None), Progress::InDoubt(_));

    let mut fixture = switching(DemotionStage::Completed { end: Some(END) });
    fixture.state.site.term = SiteTerm {
        number: 1,
        id: "x".to_owned(),
        active: Side::Second,
    };
    let mut other = SiteReport {
        primary: Some(name("w")),
        ..SiteReport::default()
    };
    assert!(!progress(&fixture, None).is_final());
    assert!(!progress(&fixture, Some(&other)).is_final());
    other.term = fixture.state.site.term.clone();
    let done = progress(&fixture, Some(&other));
    std::assert_matches!(done, Progress::Done(_, Some(_)));
    other.primary = None;
    assert!(!progress(&fixture, Some(&other)).is_final());
}

#[test]
fn an_abort_is_reported_only_when_the_site_accepts_writes() {
    let cause = "no answer".to_owned();
    let mut fixture = switching(DemotionStage::Aborted { cause });
    std::assert_matches!(progress(&fixture, None), Progress::Aborted(..));
    report_of_a(&mut fixture).postgres = PostgresStatus::Stopping;
    assert!(!progress(&fixture, None).is_final());
    fixture.state.settings.standby_cluster = Some(address(OTHER));
    std::assert_matches!(progress(&fixture, None), Progress::Superseded(_));
}

#[test]
fn a_dry_run_approves_only_a_target_that_the_demotion_would_accept() {
    let fixture = Fixture::new();
    let obstacle = |server| {
        let probe = RemoteProbe {
            server,
            ..RemoteProbe::default()
        };
        ask(&fixture, None, |view| probed_obstacle(view, &probe))
    };
    let with = |edit: fn(&mut RemoteServer)| {
        let mut server = RemoteServer {
            system_identifier: fixture.state.system_identifier.expect("a database"),
            is_primary: false,
            end: END,
            is_in_history: true,
        };
        edit(&mut server);
        Some(server)
    };
    let promoted = with(|it| (it.is_primary, it.is_in_history) = (true, false));
    assert_eq!((obstacle(with(|_| {})), obstacle(promoted)), (None, None));
    for (server, expected) in [
        (None, "could not query"),
        (with(|it| it.system_identifier += 1), "different database"),
        (with(|it| it.is_primary = true), "own primary"),
        (with(|it| it.is_in_history = false), "does not follow"),
        (with(|it| it.end.timeline = TimelineId(1)), "not caught up"),
    ] {
        let text = obstacle(server).expect(expected);
        assert!(text.contains(expected), "{text}");
    }
}
