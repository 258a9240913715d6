//! The leader's decisions on sync quorums and failover, one view at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::member::Probe;
use cluster_core::base::postgres::{Follows, Primary, Receiver, Sender, Standby};
use cluster_core::features::failover::state::MissingMembers;
use cluster_core::features::replication::state::sync_standbys::{
    ObservedStandby, SyncName, SyncReport, VerifiedQuorum,
};
use cluster_core::features::settings::values::Durability;
use cluster_core::{
    Addresses, ClusterState, ClusterView, Command, Epoch, Health, Incarnation, Lsn, MemberName,
    MemberReport, NodeId, PostgresStatus, ReceivedReport, RequestId, SealReport, SyncQuorum,
    SyncQuorumId, Tags, TimelineId, Verdict, decide_cluster,
};

use crate::cluster::{activate, must_apply, name, propose, revoke, rule, seal, serving};

/// The leader's view. Initially all members are healthy, and `a` is the primary with 0/C8 flushed.
pub struct Fixture {
    pub state: ClusterState,
    pub reports: BTreeMap<MemberName, ReceivedReport>,
    pub ages: BTreeMap<RequestId, Duration>,
    progress_ages: BTreeMap<MemberName, Duration>,
    base_age: Duration,
    pub leading_for: Duration,
    grant_age: Option<Duration>,
    pub ended_age: Duration,
}

pub const STARTED: u64 = 7;

pub fn sender(member: &str, epoch: u64, flushed: u64) -> Sender {
    let name = SyncName {
        member: name(member),
        incarnation: Incarnation(1),
        epoch: Epoch(epoch),
    };
    Sender {
        application_name: name.to_string(),
        user: String::new(),
        client: String::new(),
        state: "streaming".to_owned(),
        sync_state: "quorum".to_owned(),
        sync_priority: 1,
        sent: Lsn(flushed),
        flushed: Lsn(flushed),
        replayed: Lsn(flushed),
        started_unix_ms: STARTED + 1,
        slot: Some(format!("clusterd_{member}")),
        pid: 40,
    }
}

pub fn primary(senders: Vec<Sender>) -> Primary {
    Primary {
        timeline: TimelineId(2),
        flushed: Lsn(200),
        fork: Some(Lsn(100)),
        is_open: true,
        has_signal: true,
        sync_names: String::new(),
        senders,
        prepared_transactions: 0,
        oldest_transaction_ms: 0,
        oldest_wal: None,
        started_unix_ms: STARTED,
    }
}

pub fn report(member: &str, node: u64, postgres: PostgresStatus) -> MemberReport {
    MemberReport {
        member: name(member),
        node: NodeId(node),
        daemon_start: String::new(),
        version: String::new(),
        addresses: Addresses::default(),
        tags: Tags::default(),
        incarnation: Some(Incarnation(1)),
        system_identifier: Some(1),
        server_version: None,
        postgres,
        min_epoch: Epoch(1),
        used: Epoch::NONE,
        seal: None,
        set_is_empty: false,
        lease_left_ms: None,
        applied_index: 1,
        not_promotable: Vec::new(),
        health: Health::default(),
        busy: None,
        hears: Vec::new(),
        drained: None,
        done_request: None,
        checkpointed: Epoch::NONE,
        sync: None,
        verdict: String::new(),
    }
}

pub fn standby(flushed: u64) -> PostgresStatus {
    PostgresStatus::Standby(Standby {
        timeline: TimelineId(2),
        received: Some(Lsn(flushed)),
        replayed: Lsn(flushed),
        replay_delay_ms: None,
        replayed_at_unix_ms: None,
        replay_paused: false,
        replay_is_held: false,
        replay_is_slow: false,
        has_low_parameter: false,
        is_out_of_wal: false,
        has_frozen_receiver: false,
        unattached_for_ms: None,
        archive_silent_for_ms: None,
        is_archive_only: false,
        receiver: Some(Receiver {
            pid: 1,
            is_streaming: true,
            timeline: TimelineId(2),
            flushed: Lsn(flushed),
            latest_end: Lsn(flushed),
        }),
        at_end_of_wal: true,
        follows: None,
        started_unix_ms: 0,
    })
}

pub fn seen(member: &str) -> ObservedStandby {
    ObservedStandby {
        member: name(member),
        incarnation: Incarnation(1),
        is_connected: true,
        proven_for_ms: Some(60_000),
        late_for_ms: None,
        has_failed: false,
    }
}

impl Fixture {
    pub fn new() -> Fixture {
        Fixture::at(serving())
    }

    pub fn at(state: ClusterState) -> Fixture {
        let mut reports = BTreeMap::new();
        let senders = vec![sender("b", 1, 200), sender("c", 1, 200)];
        for (node, member) in ["a", "b", "c"].into_iter().enumerate() {
            let postgres = if node == 0 {
                PostgresStatus::Primary(primary(senders.clone()))
            } else {
                standby(200)
            };
            let mut report = report(member, node as u64, postgres);
            report.sync = (node == 0).then(|| SyncReport {
                epoch: Epoch(1),
                started_unix_ms: STARTED,
                given: SyncQuorumId(1),
                proven: Some(VerifiedQuorum {
                    rule: SyncQuorumId(1),
                    x: Lsn(110),
                }),
                unusable: None,
                standbys: vec![seen("b"), seen("c")],
            });
            let age = Duration::ZERO;
            reports.insert(name(member), ReceivedReport::new(report, age));
        }
        Fixture {
            state,
            reports,
            ages: BTreeMap::new(),
            progress_ages: BTreeMap::new(),
            base_age: Duration::from_millis(100),
            leading_for: Duration::from_secs(100),
            grant_age: Some(Duration::from_secs(60)),
            ended_age: Duration::from_secs(100),
        }
    }

    pub fn report(&mut self, member: &str) -> &mut MemberReport {
        let seen = self.reports.get_mut(&name(member)).expect("known member");
        seen.report_mut()
    }

    pub fn sync(&mut self) -> &mut SyncReport {
        self.report("a")
            .sync
            .as_mut()
            .expect("the primary has a sync report")
    }

    pub fn standby_mut(&mut self, member: &str) -> &mut ObservedStandby {
        let mut all = self.sync().standbys.iter_mut();
        all.find(|standby| standby.member == name(member))
            .expect("known standby")
    }

    pub fn late(&mut self, member: &str, ms: u64) -> &mut Fixture {
        self.standby_mut(member).late_for_ms = Some(ms);
        self
    }

    pub fn silent(&mut self, member: &str) -> &mut Fixture {
        let seen = self.reports.get_mut(&name(member)).expect("known member");
        seen.age = Duration::from_secs(5);
        self
    }

    /// The member last made progress this many seconds ago.
    pub fn advanced(&mut self, member: &str, seconds: u64) {
        self.progress_ages
            .insert(name(member), Duration::from_secs(seconds));
    }

    fn senders(&mut self, senders: Vec<Sender>) {
        self.report("a").postgres = PostgresStatus::Primary(primary(senders));
    }

    pub fn verdict(&self) -> (Verdict, &'static str) {
        let view = ClusterView::settled(NodeId(1), &self.state, &self.reports, &[], &self.ages);
        let view = ClusterView {
            leading_for: self.leading_for,
            base_age: self.base_age,
            grant_age: self.grant_age,
            ended_age: self.ended_age,
            progress_ages: &self.progress_ages,
            ..view
        };
        let verdict = decide_cluster(&view);
        let code = verdict.reason().code();
        (verdict.verdict, code)
    }

    /// Calls `ask` with the leader's view.
    pub fn with_view<T>(&self, voters: &[NodeId], ask: impl FnOnce(&ClusterView) -> T) -> T {
        let view = ClusterView::settled(NodeId(1), &self.state, &self.reports, voters, &self.ages);
        ask(&ClusterView {
            progress_ages: &self.progress_ages,
            ..view
        })
    }

    /// Whether the leader changes nothing. It may report that writes are waiting.
    pub fn passes(&self) -> bool {
        matches!(
            self.verdict(),
            (Verdict::Pass, "all-well") | (Verdict::Wait(_), "writes-wait")
        )
    }

    pub fn proposes(&self, wanted: &SyncQuorum, reason: &str) {
        let (verdict, code) = self.verdict();
        let Verdict::Propose(command, _) = verdict else {
            panic!("{verdict:?}");
        };
        assert_eq!(
            *command,
            Command::Propose {
                rule: wanted.clone()
            }
        );
        assert_eq!(code, reason);
    }

    pub fn settings(&mut self, mode: Mode, k: u32, k_min: u32, zones: &[(&str, &str)]) {
        let zones = zones
            .iter()
            .map(|(member, zone)| (name(member), (*zone).to_owned()));
        let wanted = Durability {
            mode,
            k,
            k_min,
            zones: zones.collect(),
        };
        must_apply(&mut self.state, Command::SetDurability(Box::new(wanted)));
    }

    pub fn tag(&mut self, member: &str, tags: Tags) {
        self.report(member).tags = tags.clone();
        self.state
            .members
            .get_mut(&name(member))
            .expect("known member")
            .tags = tags;
    }

    pub fn sealed(&mut self, member: &str, end: u64) {
        let seal: SealReport = seal(member, 2, end);
        self.report(member).seal = Some(seal);
    }
}

#[test]
fn healthy_sync_quorum_is_unchanged() {
    assert!(Fixture::new().passes());
}

#[test]
fn lagging_standby_leaves_quorum_when_another_acknowledges() {
    let mut fixture = Fixture::new();
    assert!(fixture.late("b", 900).passes());
    fixture
        .late("b", 1000)
        .proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    // Only after a renewal by the primary within the last renewal interval.
    fixture.base_age = Duration::from_millis(300);
    assert!(fixture.passes());
}

#[test]
fn last_standby_is_dropped_only_if_leader_cannot_reach_it_either() {
    let mut fixture = Fixture::new();
    fixture.late("b", 1200).late("c", 1200);
    assert!(
        fixture.passes(),
        "both are reachable, so the primary's network is at fault"
    );
    fixture.silent("b");
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    fixture.silent("c");
    fixture.proposes(&rule(2, 1, 0, &[]), "degrade");
}

#[test]
fn a_standby_whose_postgres_is_gone_leaves_at_once() {
    let mut fixture = Fixture::new();
    fixture.standby_mut("b").is_connected = false;
    fixture.late("b", 1);
    fixture.report("b").postgres = PostgresStatus::Stopping;
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
}

#[test]
fn new_leader_waits_before_dropping_unseen_standbys() {
    let mut fixture = Fixture::new();
    fixture
        .late("b", 9000)
        .late("c", 9000)
        .silent("b")
        .silent("c");
    fixture.leading_for = Duration::from_millis(900);
    assert!(fixture.passes());
    fixture.leading_for = Duration::from_millis(1000);
    fixture.proposes(&rule(2, 1, 0, &[]), "degrade");
}

#[test]
fn primary_cut_off_from_standbys_causes_switchover_not_degrade() {
    let mut fixture = Fixture::new();
    assert!(fixture.late("b", 1400).late("c", 1600).passes());
    fixture.late("b", 1500);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "replication-lost");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    std::assert_matches!(*command, Command::Revoke { .. });
}

#[test]
fn standbys_that_changed_address_cause_no_failover() {
    use cluster_core::base::check::CheckResult;
    use cluster_core::base::finding::Code;
    let mut fixture = Fixture::new();
    for standby in ["b", "c"] {
        let checks = &mut fixture.report(standby).health.status.checks;
        checks.insert(
            Code::AddressChanged.name().to_owned(),
            CheckResult::failed("moved", "wait"),
        );
    }
    assert!(fixture.passes());
    fixture.late("b", 1600).late("c", 1600);
    fixture.proposes(&rule(2, 1, 0, &[]), "degrade");
}

/// The standby has just returned and streams, but the primary's report predates its connection.
#[test]
fn a_returning_standby_causes_no_failover() {
    let mut fixture = Fixture::new();
    for standby in ["b", "c"] {
        fixture.late(standby, 12_000);
        fixture.standby_mut(standby).is_connected = false;
    }
    assert!(fixture.passes());
    for standby in ["b", "c"] {
        let PostgresStatus::Standby(own) = &mut fixture.report(standby).postgres else {
            panic!("{standby} is not a standby");
        };
        own.receiver = None;
        own.unattached_for_ms = Some(1500);
        own.follows = Some(Follows {
            member: name("a"),
            epoch: Epoch(1),
        });
    }
    assert_eq!(fixture.verdict().1, "replication-lost");
}

/// The last standby stalls because its disk hangs, which its own daemon detects. The primary is
/// healthy.
#[test]
fn a_stalled_disk_of_the_last_standby_is_not_the_primarys_fault() {
    let probe = |last_ok_age_ms| Probe {
        last_ok_age_ms,
        took_ms: 3,
        is_stuck: false,
        progress_age_ms: None,
        has_failed: false,
    };
    let mut fixture = Fixture::new();
    fixture.late("b", 9000).silent("b").late("c", 1400);
    fixture.report("c").health.failover.wal_volume = Some(probe(1500));
    fixture.proposes(&rule(2, 1, 0, &[]), "degrade");
    // The disk works, so one of the two has a network fault. The primary's report alone does not
    // remove the last standby.
    fixture.report("c").health.failover.wal_volume = Some(probe(1050));
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    fixture.late("c", 1600);
    fixture.report("c").health.failover.wal_volume = Some(probe(1200));
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    // A slow probe is irrelevant while the standby keeps up.
    fixture.standby_mut("c").late_for_ms = None;
    fixture.report("c").health.failover.wal_volume = Some(probe(2000));
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
}

#[test]
fn failed_standby_rejoins_after_30s_or_at_once_if_needed() {
    let mut fixture = Fixture::new();
    assert!(propose(&mut fixture.state, rule(2, 1, 1, &["c"])).is_ok());
    assert!(activate(&mut fixture.state, 2, 150, &["c"]).is_ok());
    fixture.sync().given = SyncQuorumId(2);
    fixture.standby_mut("b").proven_for_ms = Some(0);
    fixture.proposes(&rule(3, 1, 1, &["b", "c"]), "standby-joins-rule");
    fixture.standby_mut("b").has_failed = true;
    fixture.standby_mut("b").proven_for_ms = Some(29_000);
    assert!(fixture.passes());
    fixture.standby_mut("b").proven_for_ms = Some(30_000);
    fixture.proposes(&rule(3, 1, 1, &["b", "c"]), "standby-joins-rule");
    fixture.standby_mut("b").proven_for_ms = Some(0);
    fixture.late("c", 1200).silent("c");
    fixture.proposes(&rule(3, 1, 1, &["b"]), "standby-swapped");
    fixture.standby_mut("b").proven_for_ms = None;
    fixture.proposes(&rule(3, 1, 0, &[]), "degrade");
}

#[test]
fn sync_mode_degrades_and_recovers_but_strict_never_degrades() {
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Strict, 1, 1, &[]);
    fixture
        .late("b", 1200)
        .late("c", 1200)
        .silent("b")
        .silent("c");
    assert!(fixture.passes(), "writes wait");
    fixture.settings(Mode::Sync, 1, 1, &[]);
    fixture.proposes(&rule(2, 1, 0, &[]), "degrade");
    assert!(propose(&mut fixture.state, rule(2, 1, 0, &[])).is_ok());
    assert!(activate(&mut fixture.state, 2, 150, &[]).is_ok());
    fixture.standby_mut("c").late_for_ms = None;
    fixture.proposes(&rule(3, 1, 1, &["c"]), "restore");
}

#[test]
fn settings_change_sync_quorum_one_change_at_a_time() {
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Sync, 2, 1, &[]);
    fixture.proposes(&rule(2, 1, 2, &["b", "c"]), "confirmations-change");
    assert!(propose(&mut fixture.state, rule(2, 1, 2, &["b", "c"])).is_ok());
    fixture.settings(Mode::Sync, 1, 1, &[]);
    fixture.proposes(&rule(3, 1, 1, &["b", "c"]), "confirmations-change");
    fixture.settings(Mode::Async, 1, 1, &[]);
    fixture.proposes(&rule(3, 1, 0, &[]), "degrade");
}

#[test]
fn async_failover_reports_start_of_possible_data_loss() {
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Async, 1, 1, &[]);
    revoke(&mut fixture.state);
    fixture.silent("a");
    fixture.sealed("b", 100);
    fixture.sealed("c", 90);
    let (Verdict::Propose(command, _), _) = fixture.verdict() else {
        panic!("{:?}", fixture.verdict())
    };
    let Command::Grant(grant) = command.as_ref() else {
        panic!("{command:?}")
    };
    let loss = grant.loss.as_deref().unwrap_or_default();
    assert!(loss.starts_with("at least "), "{loss}");
    assert!(
        loss.ends_with("commits that a acknowledged in the last 5.5 s"),
        "{loss}"
    );
}

#[test]
fn a_grant_has_the_period_of_its_loss_only_if_all_can_read_it_and_it_is_the_whole_loss() {
    for (version, end, period_ms) in [
        (16, 1 << 30, Some(5500)),
        (17, 100, None),
        (17, 1 << 30, Some(5500)),
    ] {
        let mut fixture = Fixture::new();
        fixture.settings(Mode::Async, 1, 1, &[]);
        crate::typed_events::record_version(&mut fixture.state, version);
        revoke(&mut fixture.state);
        fixture.silent("a");
        fixture.sealed("b", end);
        fixture.sealed("c", 90);
        let (Verdict::Propose(command, _), _) = fixture.verdict() else {
            panic!("{:?}", fixture.verdict())
        };
        assert!(command.feature_version() <= version);
        must_apply(&mut fixture.state, *command);
        let detail = fixture.state.history.last().expect("a grant").detail();
        let cluster_core::Detail::Granted(_, Some(loss)) = detail else {
            panic!("{detail:?}")
        };

        assert_eq!(loss.period_ms, period_ms, "{loss:?}");
    }
}

#[test]
fn tags_and_zones_select_synchronous_standbys() {
    let mut fixture = Fixture::new();
    let nosync = Tags {
        nosync: true,
        ..Tags::default()
    };
    fixture.tag("b", nosync);
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    let first = Tags {
        sync_priority: Some(2),
        ..Tags::default()
    };
    fixture.tag("b", first);
    fixture.proposes(&rule(2, 1, 1, &["b"]), "standby-leaves-rule");
    fixture.tag("b", Tags::default());
    fixture.settings(
        Mode::Sync,
        1,
        1,
        &[("a", "left"), ("b", "left"), ("c", "right")],
    );
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    fixture.settings(
        Mode::Sync,
        2,
        1,
        &[("a", "left"), ("b", "left"), ("c", "right")],
    );
    fixture.proposes(&rule(2, 1, 2, &["b", "c"]), "confirmations-change");
    fixture.settings(
        Mode::Sync,
        1,
        1,
        &[("a", "left"), ("b", "left"), ("c", "left")],
    );
    assert!(
        fixture.passes(),
        "without another zone, standbys in the same zone are used"
    );
}

#[test]
fn proposal_activates_once_quorum_flushes_activation_lsn() {
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Sync, 2, 1, &[]);
    assert!(propose(&mut fixture.state, rule(2, 1, 2, &["b", "c"])).is_ok());
    assert!(fixture.passes(), "not yet verified to be in effect");
    fixture.sync().given = SyncQuorumId(2);
    fixture.sync().proven = Some(VerifiedQuorum {
        rule: SyncQuorumId(2),
        x: Lsn(180),
    });
    fixture.report("c").postgres = standby(170);
    fixture.senders(vec![sender("b", 1, 190), sender("c", 1, 170)]);
    assert!(fixture.passes(), "c has not flushed the activation LSN");
    fixture.senders(vec![sender("b", 1, 190), sender("c", 1, 201)]);
    assert!(fixture.passes(), "c reports more WAL than the primary has");
    fixture.senders(vec![sender("b", 1, 190), sender("c", 0, 190)]);
    assert!(
        fixture.passes(),
        "c is connected under the name of another epoch"
    );
    fixture.report("c").postgres = standby(180);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "rule-proven");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    let Command::Activate { rule, at, by, .. } = *command else {
        panic!("{command:?}")
    };
    assert_eq!((rule, at, by.len()), (SyncQuorumId(2), Lsn(180), 2));
    // An activation LSN from an earlier postmaster does not count.
    fixture.sync().started_unix_ms = STARTED + 1;
    assert!(fixture.passes());
}

#[test]
fn abandoned_proposal_is_withdrawn() {
    let mut fixture = Fixture::new();
    assert!(propose(&mut fixture.state, rule(2, 1, 0, &[])).is_ok());
    fixture.sync().given = SyncQuorumId(2);
    fixture.sync().unusable = Some(SyncQuorumId(2));
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "rule-withdrawn");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    std::assert_matches!(*command, Command::Withdraw { .. });
}

#[test]
fn no_promotion_until_every_live_sync_quorum_is_blocked() {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.silent("a").silent("c");
    fixture.sealed("b", 200);
    fixture.ended_age = Duration::from_secs(2);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "missing-members");
    let Verdict::Wait(reason) = verdict else {
        panic!("{verdict:?}")
    };
    let text = reason.to_string();
    assert!(
        text.contains("(a, c)") && text.contains("clusterctl failover"),
        "{text}"
    );
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.silent("a");
    fixture.sealed("b", 200);
    assert_eq!(fixture.verdict().1, "sealing");
    fixture.sealed("c", 190);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "chosen");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    let Command::Grant(grant) = command.as_ref() else {
        panic!("{command:?}")
    };
    assert_eq!(grant.member, name("b"));
    assert_eq!(grant.first_quorum, rule(2, 2, 1, &["c"]));
    assert_eq!((grant.sealed.len(), grant.loss.as_ref()), (2, None));
    must_apply(&mut fixture.state, *command);
}

/// The history records the missing members and the writes at risk, once, and not for a failover
/// that is progressing.
#[test]
fn blocked_promotion_is_reported_after_one_lease() {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.silent("a").silent("c");
    fixture.sealed("b", 200);
    fixture.ended_age = Duration::from_millis(2999);
    assert_eq!(fixture.verdict().1, "missing-members");
    fixture.ended_age = Duration::from_secs(3);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "tells-missing");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    must_apply(&mut fixture.state, (*command).clone());
    let recorded = fixture.state.history.last().expect("history entry");
    assert_eq!(recorded.what.to_string(), "members-missing");
    assert!(
        recorded
            .reason
            .contains("a, c; at risk: commits acknowledged after 0/C8")
    );
    assert_eq!(fixture.verdict().1, "missing-members", "recorded only once");
    // A newly missing member is recorded. One that flaps is not recorded again.
    let recorded = fixture.state.missing_told.clone().expect("told");
    let only = |member: &str| MissingMembers {
        members: [name(member)].into(),
        ..recorded.clone()
    };
    fixture.state.missing_told = Some(only("a"));
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "tells-missing");
    let Verdict::Propose(again, _) = verdict else {
        panic!("{verdict:?}")
    };
    must_apply(&mut fixture.state, *again);
    assert_eq!(fixture.state.missing_told.as_ref(), Some(&recorded));
    let again = Command::ReportMissing(Box::new(only("c")), String::new());
    must_apply(&mut fixture.state, again);
    assert_eq!(
        fixture.state.missing_told.as_ref(),
        Some(&recorded),
        "all members are kept"
    );
    // A member returns, which unblocks the failover.
    fixture
        .reports
        .get_mut(&name("c"))
        .expect("known member")
        .age = Duration::ZERO;
    fixture.sealed("c", 190);
    let (verdict, _) = fixture.verdict();
    let Verdict::Propose(grant, _) = verdict else {
        panic!("{verdict:?}")
    };
    must_apply(&mut fixture.state, *grant);
    assert_eq!(fixture.state.missing_told, None, "over");
    let late = cluster_core::StampedCommand {
        version: 1,
        at_unix_ms: 0,
        command: *command,
    };
    assert!(cluster_core::apply(&mut fixture.state, 99, &late).is_err());
}

#[test]
fn a_lagging_candidate_is_fast_forwarded_from_the_best() {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.silent("a");
    let never = Tags {
        nofailover: true,
        ..Tags::default()
    };
    fixture.tag("b", never);
    fixture.sealed("b", 200);
    fixture.sealed("c", 190);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "fast-forward");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    must_apply(&mut fixture.state, *command);
    assert!(matches!(
        fixture.verdict(),
        (Verdict::Wait(_), "fast-forward")
    ));
    fixture.sealed("c", 200);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "chosen");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    must_apply(&mut fixture.state, *command);
    assert_eq!(
        fixture
            .state
            .latest_epoch
            .as_ref()
            .map(|epoch_state| epoch_state.holder.clone()),
        Some(name("c"))
    );
}

#[test]
fn lone_restarted_primary_keeps_k_and_waits_to_accept_clients() {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.silent("b").silent("c");
    fixture.sealed("a", 230);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "restart-in-place");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    let Command::Grant(grant) = command.as_ref() else {
        panic!("{command:?}")
    };
    assert_eq!(grant.first_quorum, rule(2, 2, 1, &[]));
    must_apply(&mut fixture.state, *command);
    let fork = Command::Promoted {
        epoch: Epoch(2),
        member: name("a"),
        fork: Lsn(230),
    };
    must_apply(&mut fixture.state, fork);
    let mut serving = primary(Vec::new());
    (serving.timeline, serving.flushed) = (TimelineId(3), Lsn(250));
    fixture.report("a").postgres = PostgresStatus::Primary(serving);
    let sync = fixture.sync();
    sync.epoch = Epoch(2);
    sync.given = SyncQuorumId(2);
    sync.standbys.clear();
    // No standby is reachable, so the sync quorum degrades.
    fixture.proposes(&rule(3, 2, 0, &[]), "degrade");
    // A reachable standby gets some time to attach.
    let seen = fixture.reports.get_mut(&name("b")).expect("known member");
    seen.age = Duration::ZERO;
    fixture.grant_age = Some(Duration::from_secs(1));
    assert!(matches!(
        fixture.verdict(),
        (Verdict::Wait(_), "waiting-for-confirmation")
    ));
    let b = super::decisions::seen("b");
    fixture.sync().standbys.push(b);
    fixture.proposes(&rule(3, 2, 1, &["b"]), "standby-joins-rule");
}

/// The standby cannot connect to the new primary, although both are in contact with the leader.
#[test]
fn standbys_get_their_time_to_attach_after_a_slow_promotion_or_a_blip() {
    let mut fixture = Fixture::new();
    fixture
        .state
        .latest_epoch
        .as_mut()
        .expect("an epoch")
        .is_activated = false;
    fixture.sync().proven = None;
    for standby in ["b", "c"] {
        fixture
            .late(standby, 7000)
            .standby_mut(standby)
            .is_connected = false;
        let PostgresStatus::Standby(own) = &mut fixture.report(standby).postgres else {
            panic!("{standby} is not a standby");
        };
        (own.receiver, own.unattached_for_ms) = (None, Some(7000));
        own.follows = Some(Follows {
            member: name("a"),
            epoch: Epoch(1),
        });
    }
    let code = |grant_seconds, since_seconds| {
        fixture.with_view(&[], |view| {
            let view = ClusterView {
                leading_for: Duration::from_secs(1000),
                grant_age: Some(Duration::from_secs(grant_seconds)),
                promoted_for: Duration::from_secs(7),
                renewing_for: Duration::from_secs(since_seconds),
                ..view.clone()
            };
            decide_cluster(&view).reason().code()
        })
    };
    assert_eq!(code(7, 7), "replication-lost");
    assert_eq!(
        code(600, 600),
        "replication-lost",
        "it does not open without them yet"
    );
    assert_ne!(
        code(7, 1),
        "replication-lost",
        "the lease was interrupted too"
    );
}
