//! `pg_hba.conf` and `pg_ident.conf` lines in the cluster settings, for all members or for one
//! role.
//!
//! Lines are numbered, so a line can be inserted between two others and concurrent edits do not
//! overwrite each other. Only basic syntax is checked here; PostgreSQL validates the rest. These
//! lines cannot lock out the daemon or another member, whose entries always come first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::access_tokens::{fields, unquote};
use super::role::Role;
use crate::legacy;

/// Configuration lines, ordered by line number.
pub type Lines = BTreeMap<u32, String>;

/// The `pg_ident.conf` map through which the daemon connects as superuser.
pub const DAEMON_MAP: &str = "clusterd";

/// The numbers of the rules that `init` creates. They are high, so that an operator's rules precede
/// them and do not replace them by accident.
pub const INITIAL_NUMBERS: std::ops::Range<u32> = 9000..9500;

/// The highest allowed line number.
const MAX_LINE_NUMBER: u32 = 9999;
/// Maximum number of lines per list. PostgreSQL scans them sequentially for every connection.
const MAX_LINES: usize = 500;
/// Maximum line length, in bytes.
const MAX_LINE_BYTES: usize = 2048;
/// The connection types that can start a `pg_hba.conf` line.
const CONNECTION_TYPES: [&str; 6] = [
    "host",
    "hostgssenc",
    "hostnogssenc",
    "hostnossl",
    "hostssl",
    "local",
];
/// `pg_hba.conf` options whose value is a secret.
const SECRETS: [&str; 2] = ["ldapbindpasswd", "radiussecrets"];

/// Identifies a list of lines by its file and the role that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AccessList {
    /// `pg_hba.conf` lines for every member.
    #[serde(rename = "hba")]
    Hba,
    /// `pg_ident.conf` lines for every member.
    #[serde(rename = "ident")]
    Ident,
    /// `pg_hba.conf` lines for the primary, placed before the lines for every member.
    #[serde(rename = "primary.hba")]
    PrimaryHba,
    /// `pg_ident.conf` lines for the primary.
    #[serde(rename = "primary.ident")]
    PrimaryIdent,
    /// `pg_hba.conf` lines for standbys, placed before the lines for every member.
    #[serde(rename = "standby.hba")]
    StandbyHba,
    /// `pg_ident.conf` lines for standbys.
    #[serde(rename = "standby.ident")]
    StandbyIdent,
}

impl AccessList {
    /// All lists.
    pub const ALL: [AccessList; 6] = [
        AccessList::Hba,
        AccessList::Ident,
        AccessList::PrimaryHba,
        AccessList::PrimaryIdent,
        AccessList::StandbyHba,
        AccessList::StandbyIdent,
    ];

    /// The prefix of this list's settings keys.
    pub fn as_str(self) -> &'static str {
        match self {
            AccessList::Hba => "hba",
            AccessList::Ident => "ident",
            AccessList::PrimaryHba => "primary.hba",
            AccessList::PrimaryIdent => "primary.ident",
            AccessList::StandbyHba => "standby.hba",
            AccessList::StandbyIdent => "standby.ident",
        }
    }

    /// Whether this list belongs to `pg_hba.conf`.
    pub fn is_hba(self) -> bool {
        match self {
            AccessList::Hba | AccessList::PrimaryHba | AccessList::StandbyHba => true,
            AccessList::Ident | AccessList::PrimaryIdent | AccessList::StandbyIdent => false,
        }
    }

    /// The two lists that make up the file of a server in `role`, in order of precedence.
    pub fn of(role: Role, is_hba: bool) -> [AccessList; 2] {
        match (role, is_hba) {
            (Role::Primary, true) => [AccessList::PrimaryHba, AccessList::Hba],
            (Role::Standby, true) => [AccessList::StandbyHba, AccessList::Hba],
            (Role::Primary, false) => [AccessList::PrimaryIdent, AccessList::Ident],
            (Role::Standby, false) => [AccessList::StandbyIdent, AccessList::Ident],
        }
    }

    /// Validates a line and returns the error message if it is invalid.
    pub fn problem(self, line: &str) -> Option<String> {
        if line.contains(['\n', '\r', '\0']) {
            return Some("must be one line, without line breaks".to_owned());
        }
        if line.len() > MAX_LINE_BYTES {
            return Some(format!("is too long (at most {MAX_LINE_BYTES} bytes)"));
        }
        if line.trim_end().ends_with('\\') {
            return Some(
                "must not end with a backslash, which would join it to the next line".to_owned(),
            );
        }
        let words = legacy::access_rules::words(line);
        let first = words.first().map_or("", String::as_str);
        if first.starts_with("include") || words.iter().any(|word| word.starts_with('@')) {
            return Some("must not reference a file (list its entries instead)".to_owned());
        }
        if self.is_hba() {
            hba_problem(line, first)
        } else {
            ident_problem(&words)
        }
    }
}

fn hba_problem(line: &str, first: &str) -> Option<String> {
    if !CONNECTION_TYPES.contains(&first) {
        return Some(format!(
            "invalid pg_hba.conf connection type `{first}` (expected one of {})",
            CONNECTION_TYPES.join(", ")
        ));
    }
    let secret = SECRETS.iter().find(|name| line.contains(**name))?;
    Some(format!(
        "{secret} is a secret and cannot be stored in settings (use postgres.hba in each \
         member's config file)"
    ))
}

fn ident_problem(words: &[String]) -> Option<String> {
    let [map, _system, _user] = words else {
        return Some(
            "invalid pg_ident.conf line (expected MAP SYSTEM-USER DATABASE-USER)".to_owned(),
        );
    };
    (map == DAEMON_MAP).then(|| {
        format!(
            "map {DAEMON_MAP} is reserved for the daemon's superuser connection (use another name)"
        )
    })
}

/// Whether PostgreSQL would read another file for this line: an `include` directive or `@file`.
pub fn refers_to_file(line: &str) -> bool {
    let tokens = fields(line).concat();
    tokens
        .first()
        .is_some_and(|first| super::parameters::is_directive(&unquote(first)))
        || tokens.iter().any(|token| token.starts_with('@'))
}

/// Problems that commas or quotes hide from [`AccessList::problem`]. That function cannot become
/// stricter, because `apply` uses it on log entries that older versions accepted.
pub(crate) fn input_problems(access: &BTreeMap<AccessList, Lines>) -> Vec<String> {
    let mut messages = Vec::new();
    for (list, lines) in access {
        for (number, line) in lines
            .iter()
            .filter(|(_, line)| list.problem(line).is_none())
        {
            let tokens: Vec<String> = fields(line).into_iter().flatten().map(unquote).collect();
            let problem = if refers_to_file(line) {
                Some("must not reference a file (list its entries instead)".to_owned())
            } else if list.is_hba() {
                hba_problem(&tokens.join(" "), tokens.first().map_or("", String::as_str))
            } else {
                ident_problem(&tokens)
            };
            messages.extend(problem.map(|why| format!("{}.{number}: {why}", list.as_str())));
        }
    }
    messages
}

/// A change to one line, or the removal of a whole list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessChange {
    /// The list to change.
    pub list: AccessList,
    /// The line number, or `None` to remove all lines.
    pub number: Option<u32>,
    /// The new line, or `None` to remove it.
    pub line: Option<String>,
}

/// Why an assignment to an access list is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAccessChange {
    /// The key, which is given, lacks a line number.
    #[error("missing line number (for example {0}.10=…)")]
    MissingNumber(&'static str),
    /// The line number is not a number in the accepted range.
    #[error("invalid line number `{0}` (expected 1 to {MAX_LINE_NUMBER})")]
    Number(String),
    /// The line is refused for this reason.
    #[error("{0}")]
    Line(String),
}

impl AccessChange {
    /// Parses a `KEY=VALUE` assignment. Returns `None` if the key does not belong to an access
    /// list.
    ///
    /// # Errors
    ///
    /// The line number or the line is invalid.
    pub fn read(key: &str, value: &str) -> Option<Result<AccessChange, InvalidAccessChange>> {
        let split_key = |list: &AccessList| {
            let rest = key.strip_prefix(list.as_str())?;
            Some((*list, rest)).filter(|(_, rest)| rest.is_empty() || rest.starts_with('.'))
        };
        let (list, rest) = AccessList::ALL.iter().find_map(split_key)?;
        Some(Self::of(list, rest.trim_start_matches('.'), value.trim()))
    }

    fn of(
        list: AccessList,
        number: &str,
        value: &str,
    ) -> Result<AccessChange, InvalidAccessChange> {
        let prefix = list.as_str();
        if number.is_empty() {
            return match value {
                "" => Ok(AccessChange {
                    list,
                    number: None,
                    line: None,
                }),
                _ => Err(InvalidAccessChange::MissingNumber(prefix)),
            };
        }
        let parsed = number
            .parse()
            .ok()
            .filter(|parsed_number| (1..=MAX_LINE_NUMBER).contains(parsed_number));
        let Some(number) = parsed else {
            return Err(InvalidAccessChange::Number(number.to_owned()));
        };
        let line = (!value.is_empty()).then(|| value.to_owned());
        match line.as_ref().and_then(|line| list.problem(line)) {
            Some(problem) => Err(InvalidAccessChange::Line(problem)),
            None => Ok(AccessChange {
                list,
                number: Some(number),
                line,
            }),
        }
    }

    /// Applies this change to `access`.
    pub fn apply_to(&self, access: &mut BTreeMap<AccessList, Lines>) {
        let lines = access.entry(self.list).or_default();
        match (self.number, &self.line) {
            (Some(number), Some(line)) => drop(lines.insert(number, line.clone())),
            (Some(number), None) => drop(lines.remove(&number)),
            (None, _) => lines.clear(),
        }
        access.retain(|_, lines| !lines.is_empty());
    }
}

/// The rule with which `init` admits the clients in `network`.
pub fn initial_rule(network: &str) -> String {
    format!("hostssl all all {network} scram-sha-256")
}

/// The network of an [`initial_rule`], also of one with `host`, which 0.4.0 created.
pub fn initial_network(line: &str) -> Option<&str> {
    let (kind, rest) = line.split_once(" all all ")?;
    let network = rest.strip_suffix(" scram-sha-256")?;
    (["hostssl", "host"].contains(&kind) && !network.contains(' ')).then_some(network)
}

/// Whether a setting has the number and the form of a rule that `init` creates.
pub fn is_initial(key: &str, line: &str) -> bool {
    let number = key
        .strip_prefix("hba.")
        .and_then(|it| it.parse::<u32>().ok());
    number.is_some_and(|number| INITIAL_NUMBERS.contains(&number))
        && initial_network(line).is_some()
}

/// All lines as settings keys and values, in order.
pub fn rows(access: &BTreeMap<AccessList, Lines>) -> Vec<(String, String)> {
    let keyed = |(list, lines): (&AccessList, &Lines)| {
        let prefix = list.as_str();
        let lines = lines.iter();
        let each = lines.map(|(number, line)| (format!("{prefix}.{number}"), line.clone()));
        each.collect::<Vec<_>>()
    };
    access.iter().flat_map(keyed).collect()
}

/// Validates all lists and returns one message per problem.
pub(crate) fn problems(access: &BTreeMap<AccessList, Lines>) -> Vec<String> {
    let mut messages = Vec::new();
    for (list, lines) in access {
        let prefix = list.as_str();
        if lines.len() > MAX_LINES {
            messages.push(format!("{prefix}: too many lines (at most {MAX_LINES})"));
        }
        messages.extend(lines.iter().filter_map(|(number, line)| {
            let problem = list.problem(line)?;
            Some(format!("{prefix}.{number}: {problem}"))
        }));
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(key: &str, value: &str) -> Result<AccessChange, InvalidAccessChange> {
        AccessChange::read(key, value).expect("key of an access list")
    }

    #[test]
    fn lines_are_ordered_and_removed_singly_or_all_at_once() {
        let mut access = BTreeMap::new();
        for (key, value) in [
            ("hba.20", "host all all 10.0.0.0/8 scram-sha-256"),
            ("hba.10", "host all mallory all reject"),
            ("standby.hba.5", "local all \"a b\" reject # why"),
            ("ident.1", "people /^(.*)@example$ \\1"),
            ("hba.20", ""),
        ] {
            read(key, value).expect(value).apply_to(&mut access);
        }
        let keys: Vec<String> = rows(&access).into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["hba.10", "ident.1", "standby.hba.5"]);
        read("hba", "").expect("all").apply_to(&mut access);
        assert!(!access.contains_key(&AccessList::Hba));
        assert_eq!(AccessChange::read("primary.parameters.x", "1"), None);
        assert_eq!(AccessChange::read("hbase", "1"), None);
    }

    #[test]
    fn rejected_lines_report_the_reason() {
        for (key, value, expected) in [
            ("hba", "host all all all trust", "hba.10="),
            ("hba.0", "local all all peer", "1 to 9999"),
            ("hba.x", "local all all peer", "1 to 9999"),
            ("hba.1", "allow everybody", "hostssl"),
            ("hba.1", "include more.conf", "reference a file"),
            ("hba.1", "local @databases all peer", "reference a file"),
            ("hba.1", "host all all all ldap ldapbindpasswd=x", "secret"),
            (
                "hba.1",
                "local all all peer\nlocal all all trust",
                "one line",
            ),
            ("ident.1", "people bob", "SYSTEM-USER"),
            ("ident.1", "clusterd bob postgres", "is reserved"),
            (
                "primary.ident.1",
                "\"clusterd\" bob postgres",
                "is reserved",
            ),
        ] {
            let error = read(key, value).expect_err(value).to_string();
            assert!(error.contains(expected), "{value}: {error}");
        }
    }
}
