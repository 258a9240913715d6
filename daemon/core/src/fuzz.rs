//! Property tests for the parsers of history files, units and settings.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::any;

use crate::base::wal::timeline::{
    PLACEHOLDER, ancestor_history, parse_history, parse_switches, without_pending_comment,
};
use crate::base::{Lsn, TimelineId, units};
use crate::features::settings::change::SettingsChange;
use crate::features::settings::parse::Assignment;
use crate::features::settings::table::SETTINGS;
use crate::features::settings::values::Settings;
use crate::mutation::{check, text};

#[test]
fn an_lsn_is_two_hexadecimal_numbers() {
    check(2000, text(&["16/B374D848", "FFFFFFFF/0"]), |text| {
        if let Ok(lsn) = text.parse::<Lsn>() {
            assert!(text.chars().all(|c| c == '/' || c.is_ascii_hexdigit()));
            assert_eq!(lsn.to_string().parse::<Lsn>(), Ok(lsn));
        }
    });
}

#[test]
fn history_files_round_trip() {
    check(200, vec(any::<u64>(), 0..20), |ends| {
        let lines = (1_u32..).zip(&ends);
        let lines = lines.map(|(parent, end)| format!("{parent}\t{}\twhy\n", Lsn(*end)));
        let parsed = parse_history(&lines.collect::<Vec<_>>().join("\n")).expect("valid");
        let found: Vec<u64> = parsed.iter().map(|line| line.end.0).collect();
        assert_eq!(found, ends);
    });
}

#[test]
fn no_entry_of_a_damaged_history_file_is_skipped() {
    let sample = "1\t0/3000060\tno recovery target specified\n\n\
                  # clusterd promotion 0a cluster c1\n2\t0/5000148\tx\n\n7\t1/90\tx\n";
    check(2000, text(&[sample, PLACEHOLDER]), |text| {
        assert!(
            text.as_bytes()
                .starts_with(without_pending_comment(text.as_bytes()))
        );
        let ancestor = ancestor_history(&text, TimelineId(7));
        let Some(switches) = parse_switches(&text) else {
            return;
        };
        let lines = text.lines().map(str::trim);
        let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        assert_eq!(switches.len(), entries.count());
        assert!(switches.is_sorted_by(|older, newer| older.line.parent < newer.line.parent));
        assert!(switches.starts_with(&parse_switches(ancestor).expect("a valid prefix")));
    });
}

#[test]
fn quantities_round_trip() {
    check(500, (any::<u64>(), 0..64_u32), |(number, shift)| {
        for number in [number >> shift, number << shift] {
            assert_eq!(units::bytes(&units::show_bytes(number)), Ok(number));
            let time = Duration::from_millis(number);
            assert_eq!(units::duration(&units::show_duration(time)), Ok(time));
        }
    });
    let samples = ["250ms", "1h30m", "1.5s", "7d", "16MB", "4 TB"];
    check(2000, text(&samples), |text| {
        if let Ok(size) = units::bytes(&text) {
            assert_eq!(units::bytes(&units::show_bytes(size)), Ok(size));
        }
        if let Ok(time) = units::duration(&text) {
            assert_eq!(units::duration(&units::show_duration(time)), Ok(time));
        }
    });
}

#[test]
fn an_accepted_setting_is_shown_in_a_form_that_is_accepted() {
    let samples = [
        "2",
        "10min",
        "64MB",
        "5MB/s",
        "off",
        "strict",
        "every 6h",
        "weekly sun 02:00",
        "*/30 2 * * mon-fri",
        "db1,[fd00::1]:5432 slot=dr",
    ];
    check(300, text(&samples), |text| {
        for setting in SETTINGS {
            if let Ok(value) = setting.parse(&text) {
                let shown = value.to_string();
                assert_eq!(setting.parse(&shown), Ok(value), "{}", setting.key);
            }
        }
    });
}

#[test]
fn assignments_are_validated_without_a_panic() {
    let samples = [
        "k=2",
        "rto=10min",
        "parameters.work_mem=7MB",
        "primary.parameters.max_connections=200",
        "hba.10=hostssl \"a b\",c all 10.0.0.0/8 cert # note",
        "standby.ident.5=map /^(.*)@x$ app",
        "slots.cdc=logical shop pgoutput",
        "zones.m1=east",
        "failover_priority=3",
        "tags.rack=r1",
    ];
    check(
        1000,
        (text(&samples), any::<bool>()),
        |(text, has_member)| {
            let (key, value) = text.split_once('=').unwrap_or((text.as_str(), ""));
            let (change, problems) = SettingsChange::read(&[Assignment {
                key: key.to_owned(),
                value: value.to_owned(),
                member: has_member.then(|| "m1".to_owned()),
            }]);
            if problems.is_empty() {
                let next = change.applied_to(&Settings::default());
                let _ = next.problems_among(&BTreeMap::new());
                let _ = Settings::default().differences(&next);
                let stored = serde_json::to_string(&next).expect("serializable");
                let read: Settings = serde_json::from_str(&stored).expect("readable");
                assert_eq!(read, next);
            }
        },
    );
}
