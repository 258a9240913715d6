//! Determines which of the operator's `pg_hba.conf` lines apply to the replication and rewind
//! roles, and which lines can never match.
//!
//! The daemon rejects these two roles from all hosts but the members. A line that lists one of them
//! by name is an exception, so a copy of it precedes the rejection. So does a copy of every earlier
//! line that rejects all users. A line that admits all users never applies to the two roles.

use std::fmt::{self, Write as _};

use super::conninfo::quote_identifier;
use crate::options::Gate;
use cluster_core::features::settings::hba_rule::{Name, Rule, Transport};

/// Ends each copied line.
pub(super) const COPY_MARK: &str = "# copy for the cluster's roles";

/// A line that can never match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShadowedLine {
    /// Its settings key, or its place in the config file.
    pub key: String,
    /// The keys of the earlier lines that match its connections instead.
    pub by: Vec<String>,
    /// Whether those lines authenticate the connections in the same way.
    pub is_redundant: bool,
}

impl fmt::Display for ShadowedLine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, by) = (&self.key, self.by.join(" or "));
        write!(out, "{key} can never match, because {by} matches first")
    }
}

/// The key by which [`ShadowedLine::by`] refers to the daemon's lines.
pub(super) const OWN_KEY: &str = "a line of clusterd";

fn applies_to(rule: &Rule, role: &str) -> bool {
    !rule.is_local() && (rule.names(role) || rule.rejects() && rule.users.contains(&Name::All))
}

/// The copies of the operator's `lines` that apply to `roles`, in order. Empty if no line admits
/// one of the roles.
///
/// A server starts with its gate closed, and an invalid line would prevent that. Until the gate
/// opens, a line that only the server can validate therefore rejects its connections.
pub(super) fn role_lines(lines: &[(String, String)], roles: [&str; 2], gate: Gate) -> String {
    let parsed = lines.iter().filter_map(|(_, line)| Rule::parse(line));
    let rules: Vec<Rule> = parsed.collect();
    let admits = |rule: &Rule| !rule.rejects() && roles.iter().any(|role| applies_to(rule, role));
    let count = rules.iter().rposition(admits).map_or(0, |last| last + 1);
    let mut text = String::new();
    for rule in &rules[..count] {
        let users = roles.iter().filter(|role| applies_to(rule, role));
        let users: Vec<String> = users.map(|role| quote_identifier(role)).collect();
        if users.is_empty() {
            continue;
        }
        let method = match gate {
            Gate::Closed if !rule.has_plain_selectors() => break,
            Gate::Closed if !rule.has_plain_method() => "reject".to_owned(),
            Gate::Closed | Gate::Open => rule.method.join(" "),
        };
        let line = rule.rewritten(&users.join(","), &method);
        let _ = writeln!(text, "{line} {COPY_MARK}");
    }
    text
}

/// Finds the operator's `lines` that can never match. `own` is the text of the daemon's lines for
/// itself and the members. Reports nothing that depends on group membership or name resolution.
pub(super) fn shadowed(
    own: &str,
    lines: &[(String, String)],
    roles: [&str; 2],
) -> Vec<ShadowedLine> {
    let own = own.lines().filter_map(Rule::parse);
    let mut earlier: Vec<(&str, Rule)> = own.map(|rule| (OWN_KEY, rule)).collect();
    let mut found = Vec::new();
    for (key, line) in lines {
        if let Some(rule) = Rule::parse(line) {
            found.extend(shadowing(key, &rule, &earlier, roles));
            earlier.push((key.as_str(), rule));
        }
    }
    found
}

/// Whether the line is only in the file of the primary, or only in that of the standbys.
fn is_for_one_role(key: &str) -> bool {
    key.starts_with("primary.") || key.starts_with("standby.")
}

fn shadowing(
    key: &str,
    rule: &Rule,
    earlier: &[(&str, Rule)],
    roles: [&str; 2],
) -> Option<ShadowedLine> {
    // A line for all members still matches on those that lack the earlier line.
    let candidates: Vec<&(&str, Rule)> = earlier
        .iter()
        .filter(|(other, _)| is_for_one_role(key) || !is_for_one_role(other))
        .filter(|(_, other)| other.covers_address(rule))
        .collect();
    let mut found = ShadowedLine {
        key: key.to_owned(),
        by: Vec::new(),
        is_redundant: true,
    };
    for transport in rule.transports {
        for database in &rule.databases {
            for user in &rule.users {
                let (by, first) = candidates
                    .iter()
                    .copied()
                    .find(|(_, other)| covers(other, *transport, database, user, roles))?;
                // The daemon's user map is no reason to report `local all postgres peer`.
                found.is_redundant &= first.method == rule.method
                    || *by == OWN_KEY && first.method[..1] == rule.method[..];
                if !found.by.iter().any(|known| known == by) {
                    found.by.push((*by).to_owned());
                }
            }
        }
    }
    Some(found)
}

/// Whether `rule` matches all these connections, apart from their address.
fn covers(
    rule: &Rule,
    transport: Transport,
    database: &Name,
    user: &Name,
    roles: [&str; 2],
) -> bool {
    let has_user = match user {
        Name::Literal(role) if transport != Transport::Local && roles.contains(&role.as_str()) => {
            applies_to(rule, role)
        }
        _ => rule.users.iter().any(|own| own.covers(user)),
    };
    has_user
        && rule.transports.contains(&transport)
        && rule.databases.iter().any(|own| own.covers(database))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [&str; 2] = ["repl", "rew"];
    const OWN: &str = "local all,replication \"postgres\" peer map=clusterd\n\
                       host replication \"repl\" 10.1.0.1/32 scram-sha-256\n";

    fn keyed(lines: &[&str]) -> Vec<(String, String)> {
        let numbered = lines.iter().enumerate();
        numbered
            .map(|(index, line)| (format!("hba.{index}"), (*line).to_owned()))
            .collect()
    }

    fn copies(lines: &[&str], gate: Gate) -> Vec<String> {
        let text = role_lines(&keyed(lines), ROLES, gate);
        let lines = text.lines().map(|line| line.replace(COPY_MARK, ""));
        lines.map(|line| line.trim().replace('"', "")).collect()
    }

    #[test]
    fn only_a_line_that_names_a_role_admits_it() {
        let wildcards = ["host all,replication all all trust", "local all repl trust"];
        assert!(copies(&wildcards, Gate::Open).is_empty());
        let lines = [
            "hostnossl all,replication all all reject",
            "host all all all trust",
            "host replication app,repl 10.2.0.0/16 scram-sha-256",
            "host all all all reject",
        ];
        let expected = [
            "hostnossl all,replication repl,rew all reject",
            "host replication repl 10.2.0.0/16 scram-sha-256",
        ];
        assert_eq!(copies(&lines, Gate::Open), expected);
        assert_eq!(copies(&lines, Gate::Closed), expected);
    }

    #[test]
    fn a_closed_gate_admits_nothing_that_could_prevent_a_start() {
        let lines = [
            "host replication repl 10.2.0.0/24 ldap ldapserver=x",
            "hostssl replication repl 10.2.0.0/16 cert",
            "host all rew 10.2.0.0/99 md5",
            "host all rew all trust",
        ];
        assert_eq!(copies(&lines, Gate::Open), lines);
        assert_eq!(
            copies(&lines, Gate::Closed),
            ["host replication repl 10.2.0.0/24 reject", lines[1]]
        );
    }

    #[test]
    fn shadowed_lines_are_found_without_false_positives() {
        // The earlier lines, the last line, and whether it is redundant if it is shadowed.
        let cases: [(&[&str], &str, Option<bool>); 15] = [
            (
                &["host all all all md5"],
                "host a b ::1/128 reject",
                Some(false),
            ),
            (
                &["host all all 10.0.0.0/8 md5"],
                "hostssl a b 10.1.0.0/16 md5",
                Some(true),
            ),
            (
                &["hostssl a b all md5", "hostnossl a b all md5"],
                "host a b all trust",
                Some(false),
            ),
            (
                &["host a b all md5", "host a c all md5"],
                "host a b,c all md5",
                Some(true),
            ),
            (
                &["host all all all reject"],
                "host all rew 10.2.0.0/16 md5",
                Some(false),
            ),
            (&[], "local all postgres trust", Some(false)),
            (&[], "local all postgres peer", Some(true)),
            (&[], "host replication repl 10.1.0.1/32 trust", Some(false)),
            (&[], "host replication repl 10.1.0.0/24 trust", None),
            (
                &["host all all all trust"],
                "host all rew 10.2.0.0/16 md5",
                None,
            ),
            (
                &["host all all all reject"],
                "host replication repl all md5",
                None,
            ),
            (
                &["host all all 0.0.0.0/0 md5"],
                "host all all all trust",
                None,
            ),
            (&["hostssl all all all md5"], "host all all all trust", None),
            (
                &["host all +staff all md5"],
                "host all staff all trust",
                None,
            ),
            (&["host all all all md5"], "local all all trust", None),
        ];
        for (earlier, line, expected) in cases {
            let found = shadowed(OWN, &keyed(&[earlier, &[line]].concat()), ROLES);
            let redundant: Vec<bool> = found.iter().map(|line| line.is_redundant).collect();
            assert_eq!(redundant, Vec::from_iter(expected), "{line}");
        }
    }

    #[test]
    fn a_line_for_one_role_may_override_a_general_one() {
        let mut lines = keyed(&["host all a all reject", "host all a all md5"]);
        assert_eq!(shadowed(OWN, &lines, ROLES)[0].by, ["hba.0"]);
        lines[0].0 = "primary.hba.0".to_owned();
        assert!(shadowed(OWN, &lines, ROLES).is_empty());
    }
}
