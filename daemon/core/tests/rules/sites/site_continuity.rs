//! What a passive site reports about its readiness, and how the settings of two sites are compared.

use cluster_core::base::check::CheckResult;
use cluster_core::base::durability::Mode;
use cluster_core::base::finding::Code;
use cluster_core::base::member::Probe;
use cluster_core::base::postgres::{Follows, Standby};
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::planned_work::state::Pause;
use cluster_core::features::settings::access::AccessList;
use cluster_core::features::sites::drift::Impact;
use cluster_core::features::sites::leader::{continuity_warnings, site_differences, site_report};
use cluster_core::features::sites::origin::SITE_CONTINUITY;
use cluster_core::features::sites::state::{
    DemotionStage, FileSettings, Offer, SiteReport, SiteSettings,
};
use cluster_core::features::slots::state::PermanentSlot;
use cluster_core::{ClusterView, Epoch, PostgresStatus, RequestId};

use crate::cluster::{name, serving};
use crate::sites::Site;

type Edit = fn(&mut Site);

fn standby<'a>(site: &'a mut Site, member: &str) -> &'a mut Standby {
    match &mut site.fixture.report(member).postgres {
        PostgresStatus::Standby(standby) => standby,
        other => panic!("not a standby: {other:?}"),
    }
}

/// A paired passive site whose members all stream.
pub fn passive(mode: Mode) -> Site {
    let mut site = Site::passive(mode).paired();
    let upstreams = [
        ("a", RemotePrimary::name()),
        ("b", name("a")),
        ("c", name("a")),
    ];
    for (own, member) in upstreams {
        let epoch = Epoch(1);
        standby(&mut site, own).follows = Some(Follows { member, epoch });
    }
    site.state().site.feature_version = Some(SITE_CONTINUITY);
    site
}

fn report(site: &Site) -> SiteReport {
    site.ask(site_report).expect("paired")
}

fn lose(site: &mut Site, members: &[&str]) {
    let reports = &mut site.fixture.reports;
    reports.retain(|member, _| !members.contains(&member.as_str()));
}

#[test]
fn a_site_that_could_not_commit_is_refused_before_the_stop_and_at_the_offer() {
    let cases: [(&str, Edit); 6] = [
        ("0 of 1 required", |site| lose(site, &["b", "c"])),
        ("1 of 2 required", |site| {
            site.state().settings.k_min = 2;
            site.fixture.report("c").health.failover.wal_volume = Some(Probe {
                has_failed: true,
                ..Probe::default()
            });
        }),
        ("a would have 0", |site| {
            lose(site, &["c"]);
            site.fixture.report("b").tags.nosync = true;
        }),
        ("paused", |site| {
            let (by, at_unix_ms) = (String::new(), 0);
            site.state().pause = Some(Pause { by, at_unix_ms });
        }),
        ("a has paused its WAL replay", |site| {
            lose(site, &["b", "c"]);
            standby(site, "a").replay_paused = true;
        }),
        ("a is not promotable: full", |site| {
            lose(site, &["b", "c"]);
            site.fixture.report("a").not_promotable = vec!["full".to_owned()];
        }),
    ];
    for (expected, edit) in cases {
        let mut site = passive(Mode::Strict);
        assert_eq!(report(&site).obstacle, None);
        edit(&mut site);
        site.waits();
        let SiteReport { obstacle, end, .. } = report(&site);
        assert!(
            obstacle.iter().any(|it| it.contains(expected)),
            "{obstacle:?}"
        );

        let mut active = Site::unpaired(serving()).paired();
        (active.other().end, active.other().obstacle) = (end, obstacle);
        active.begin_demotion(true);
        active.waits();
        assert_eq!(active.stage(), DemotionStage::Preparing, "{expected}");

        site.other().offer = Some(Offer {
            id: RequestId("r".to_owned()),
            sequence: 1,
            by: String::new(),
            term: site.state().site.term.clone(),
            end: end.expect("has WAL"),
            is_withdrawn: false,
        });
        site.waits();
        assert_eq!(site.state().site.refused_offers, 1, "{expected}");
    }
    let mut site = passive(Mode::Sync);
    lose(&mut site, &["b", "c"]);
    assert_eq!(report(&site).obstacle, None, "sync mode needs no standby");
}

#[test]
fn a_passive_site_reports_why_it_does_not_replicate() {
    let cases: [(&str, Edit); 3] = [
        ("a does not stream", |site| {
            standby(site, "a").receiver = None
        }),
        ("no running standby leader", |site| lose(site, &["a"])),
        ("wrong password", |site| {
            let checks = &mut site.fixture.report("a").health.status.checks;
            let failure = CheckResult::failed("wrong password", "");
            checks.insert(Code::ReplicationLogin.name().to_owned(), failure);
        }),
    ];
    for (expected, edit) in cases {
        let mut site = passive(Mode::Sync);
        // What the other site reports is not sent back.
        site.other().failed_checks = vec!["theirs".to_owned()];
        site.other().fault = Some("theirs".to_owned());
        assert_eq!(report(&site).fault, None);
        edit(&mut site);
        let SiteReport {
            fault,
            failed_checks,
            ..
        } = report(&site);
        assert!(fault.iter().any(|it| it.contains(expected)), "{fault:?}");
        assert!(!failed_checks.concat().contains("theirs"));
    }
}

/// A site at `10.NUMBER.0.1` with these assignments. `file` is a line of `postgres.hba`, and
/// `file.NAME` a parameter of the config file.
fn configured(mut site: Site, number: u8, assignments: &[&str]) -> Site {
    let mut hba = vec![format!("host all all 10.{number}.0.0/24 scram-sha-256")];
    let mut parameters = std::collections::BTreeMap::new();
    let report = site.fixture.reports.get_mut(&name("a")).expect("a member");
    let (health, state) = (&mut report.report_mut().health, &mut site.fixture.state);
    let (host, settings) = (
        health.status.host.get_or_insert_default(),
        &mut state.settings,
    );
    for assignment in assignments {
        let (key, value) = assignment.split_once('=').expect("an assignment");
        let (value, (prefix, name)) = (value.to_owned(), key.split_once('.').unwrap_or((key, "")));
        match prefix {
            "file" if name.is_empty() => hba.push(value),
            "file" => drop(parameters.insert(name.to_owned(), value)),
            "parameters" => drop(settings.parameters.insert(name.to_owned(), value)),
            "slots" => drop(
                settings
                    .slots
                    .insert(name.to_owned(), PermanentSlot::Physical),
            ),
            "mode" => settings.mode = value.parse().expect("a mode"),
            "callbacks" => drop(host.items.insert(key.to_owned(), [].into())),
            _ => {
                let list = if prefix == "hba" {
                    AccessList::Hba
                } else {
                    AccessList::Ident
                };
                let lines = settings.access.entry(list).or_default();
                lines.insert(name.parse().expect("a number"), value);
            }
        }
    }
    host.file = Some(FileSettings::new(&hba, &parameters, ["repl", "rew"]));
    health.settings.effect.get_or_insert_default().revision = Some(0);
    let member = state.members.get_mut(&name("a")).expect("a member");
    member.addresses.postgres = format!("10.{number}.0.1:5432");
    site.fixture.report("a").addresses.postgres = format!("10.{number}.0.1:5432");
    site
}

fn active_settings(assignments: &[&str]) -> SiteSettings {
    let mut site = Site::unpaired(serving()).paired();
    site.state().settings.mode = Mode::Sync;
    let settings = report(&configured(site, 1, assignments)).settings;
    settings.expect("known settings")
}

/// The differences that `status` shows.
fn differences(active: &[&str], own: &[&str]) -> String {
    let mut site = configured(passive(Mode::Sync), 2, own);
    site.other().settings = Some(active_settings(active));
    let all = site.ask(site_differences).expect("compared").into_iter();
    let all = all.filter(|it| it.impact != Impact::Expected);
    let all = all.map(|it| format!("{:?} {}: {}", it.impact, it.name, it.remedy));
    all.collect::<Vec<_>>().join("\n")
}

const SHOP: &str = "hba.20=host all shop 10.9.0.0/16 md5";

#[test]
fn normal_differences_between_sites_are_not_reported() {
    let same: [(&[&str], &[&str]); 7] = [
        (&[], &[]),
        (&[], &["file=host all all 10.1.0.0/24 scram-sha-256"]),
        (&["hba.1=host replication repl 10.2.0.0/24 md5"], &[]),
        (&[SHOP], &["file=host  all shop 10.9.0.0/16 md5 # app"]),
        (
            &[
                "parameters.shared_buffers=8GB",
                "file.x.dir=/a",
                "file.ssl=on",
            ],
            &["file.x.dir=/a"],
        ),
        (&["parameters.max_connections=100"], &[]),
        (&["parameters.timezone=UTC"], &["file.TimeZone=utc"]),
    ];
    for (active, passive) in same {
        assert_eq!(differences(active, passive), "", "{active:?}");
    }
}

#[test]
fn differences_are_rated_and_have_a_remedy() {
    let reject = "hba.1=host all shop 10.9.1.0/24 reject";
    let cases: [(&[&str], &[&str], &str, &str); 13] = [
        (
            &[SHOP],
            &[],
            "Breaking hba.20",
            "set 'hba.20=host all shop 10.9.0.0/16 md5'",
        ),
        (
            &[SHOP],
            &["hba.20=local all x peer"],
            "Breaking hba.20",
            "'hba.9000=host",
        ),
        (
            &[SHOP],
            &["hba.5=hostssl all shop all md5"],
            "Breaking hba.20",
            "hba.20=",
        ),
        (
            &[SHOP],
            &["hba.5=host all all all trust"],
            "Notable",
            "'hba.5='",
        ),
        (&[SHOP], &[SHOP, reject], "Breaking hba.1", "'hba.1='"),
        (
            &["file=host a o'b all md5"],
            &[],
            "Breaking postgres.hba",
            r"o'\''b",
        ),
        (
            &["ident.1=m joe shop"],
            &[],
            "Breaking ident.1",
            "'ident.1=m joe shop'",
        ),
        (
            &["file.max_connections=300"],
            &[],
            "Breaking max_connections",
            "=300'",
        ),
        (
            &[],
            &["file.max_connections=300"],
            "Notable max_connections",
            "config file",
        ),
        (
            &["parameters.app.key=hush"],
            &["parameters.app.key=x1"],
            "Notable app.key",
            "=VALUE",
        ),
        (
            &["slots.cdc="],
            &[],
            "Notable slots.cdc",
            "'slots.cdc=physical'",
        ),
        (&["mode=strict"], &[], "Notable mode", "'mode=strict'"),
        (
            &["callbacks.on_start="],
            &[],
            "Notable callbacks.on_start",
            "config file",
        ),
    ];
    for (active, passive, first, remedy) in cases {
        let found = differences(active, passive);
        assert!(
            found.starts_with(first) && found.contains(remedy),
            "{active:?}: {found}"
        );
    }
    let secrets = [
        "file=host all all all ldap ldapbindpasswd=hush",
        "file.app.key=hush",
    ];
    let sent = serde_json::to_string(&active_settings(&secrets)).expect("encoded");
    assert!(sent.contains("ldap") && !sent.contains("hush"), "{sent}");
}

#[test]
fn the_passive_site_remembers_the_newest_valid_settings_for_a_disaster() {
    let warnings = |view: &ClusterView| continuity_warnings(view).join("\n");
    let mut site = configured(passive(Mode::Sync), 2, &[]);
    assert!(site.ask(warnings).contains("settings of other are unknown"));
    let reports = [
        (5, SHOP),
        (4, "hba.7=host all old all md5"),
        (6, "parameters.a=\u{1b}"),
    ];
    for (index, assignment) in reports {
        let other = site.other();
        (other.version.index, other.settings) = (index, Some(active_settings(&[assignment])));
        other.backup_settings = [("rpo".to_owned(), index.to_string())].into();
        site.waits();
        let schedules = &site.state().site.other_backup_settings;
        assert_eq!(schedules["rpo"], index.max(5).to_string());
    }
    site.other = None;
    let text = site.ask(warnings);
    assert!(
        text.starts_with("hba.20 differs") && text.contains("10.1.0.0/24"),
        "{text}"
    );
}
