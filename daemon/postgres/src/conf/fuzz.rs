//! Property tests for the parsers of `pg_hba.conf` lines and configuration files.

use std::collections::BTreeMap;

use super::conf_file;
use crate::mutation::{check, text};
use cluster_core::features::settings::hba_rule::Rule;

#[test]
fn a_rewritten_hba_line_matches_the_same_connections() {
    let samples = [
        r#"host "all", replication "a b",+c 10.2.0.0 255.255.0.0 ldap x="1 #" # note"#,
        "hostssl /^shop app,@admins fd00::/64 scram-sha-256 clientcert=verify-full",
        "hostnossl sameuser all .example.com reject",
        "local all postgres peer map=clusterd",
    ];
    check(3000, text(&samples), |line| {
        let Some(rule) = Rule::parse(&line) else {
            return;
        };
        if rule.method == ["reject"] {
            assert!(rule.rejects() && rule.has_plain_method());
        }
        let copy = Rule::parse(&rule.rewritten("ann", "reject")).expect("a valid line");
        assert!(copy.rejects() && copy.names("ann"));
        assert_eq!(copy.transports, rule.transports);
        assert_eq!(copy.databases, rule.databases);
        assert_eq!(copy.covers_address(&rule), rule.covers_address(&rule));
    });
}

#[test]
fn parameters_round_trip() {
    let sample = "# note\nwork_mem = 2MB\t# x\na.b 'it''s # \\\\'\n";
    check(2000, text(&[sample]), |text| {
        let parsed = conf_file::parse(&text);
        assert_eq!(conf_file::parse(&conf_file::render(&parsed)), parsed);
        // Validation refuses line breaks before a value is written.
        let quoted = BTreeMap::from([("a".to_owned(), text.replace('\n', " "))]);
        assert_eq!(conf_file::parse(&conf_file::render(&quoted)), quoted);
    });
}
