//! Who may connect: lines of `pg_hba.conf` and `pg_ident.conf` in the settings, of every member and of a role.
//!
//! Each line has a number, which says where it stands, so that one can be put between two others and two
//! operators do not undo each other. Only shapes are judged here; PostgreSQL itself judges the rest. Nothing
//! here can keep the daemon or a member out: their lines stand above all others.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::settings::Role;

/// Lines by number.
pub type Lines = BTreeMap<u32, String>;

/// The map that lets the daemon in as superuser.
pub const OWN_MAP: &str = "clusterd";

/// Highest number of a line, and so the most lines there are.
const HIGHEST: u32 = 9999;
/// Most lines of one list. Judgement: PostgreSQL reads them one by one for every connection.
const MOST: usize = 500;
/// Longest line.
const LONGEST: usize = 2048;
/// What a line of `pg_hba.conf` begins with.
const KINDS: [&str; 6] = [
    "host",
    "hostgssenc",
    "hostnogssenc",
    "hostnossl",
    "hostssl",
    "local",
];
/// Options of `pg_hba.conf` that hold a secret.
const SECRETS: [&str; 2] = ["ldapbindpasswd", "radiussecrets"];

/// A list of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AccessList {
    /// `pg_hba.conf` of every member.
    #[serde(rename = "hba")]
    Hba,
    /// `pg_ident.conf` of every member.
    #[serde(rename = "ident")]
    Ident,
    /// `pg_hba.conf` of whoever is the primary, above that of every member.
    #[serde(rename = "primary.hba")]
    PrimaryHba,
    /// `pg_ident.conf` of whoever is the primary.
    #[serde(rename = "primary.ident")]
    PrimaryIdent,
    /// `pg_hba.conf` of the standbys, above that of every member.
    #[serde(rename = "standby.hba")]
    StandbyHba,
    /// `pg_ident.conf` of the standbys.
    #[serde(rename = "standby.ident")]
    StandbyIdent,
}

impl AccessList {
    /// All of them.
    pub const ALL: [AccessList; 6] = [
        AccessList::Hba,
        AccessList::Ident,
        AccessList::PrimaryHba,
        AccessList::PrimaryIdent,
        AccessList::StandbyHba,
        AccessList::StandbyIdent,
    ];

    /// The beginning of its keys.
    pub fn word(self) -> &'static str {
        match self {
            AccessList::Hba => "hba",
            AccessList::Ident => "ident",
            AccessList::PrimaryHba => "primary.hba",
            AccessList::PrimaryIdent => "primary.ident",
            AccessList::StandbyHba => "standby.hba",
            AccessList::StandbyIdent => "standby.ident",
        }
    }

    /// Whether it is of `pg_hba.conf`.
    pub fn is_hba(self) -> bool {
        match self {
            AccessList::Hba | AccessList::PrimaryHba | AccessList::StandbyHba => true,
            AccessList::Ident | AccessList::PrimaryIdent | AccessList::StandbyIdent => false,
        }
    }

    /// The two that make the file of a server in this role, the stronger one first.
    pub fn of(role: Role, is_hba: bool) -> [AccessList; 2] {
        match (role, is_hba) {
            (Role::Primary, true) => [AccessList::PrimaryHba, AccessList::Hba],
            (Role::Standby, true) => [AccessList::StandbyHba, AccessList::Hba],
            (Role::Primary, false) => [AccessList::PrimaryIdent, AccessList::Ident],
            (Role::Standby, false) => [AccessList::StandbyIdent, AccessList::Ident],
        }
    }

    /// What is wrong with this line, with what would do.
    pub fn problem(self, line: &str) -> Option<String> {
        if line.contains(['\n', '\r', '\0']) {
            return Some("holds a line break (one line)".to_owned());
        }
        if line.len() > LONGEST {
            return Some(format!("is too long (at most {LONGEST} bytes)"));
        }
        if line.trim_end().ends_with('\\') {
            return Some("ends with a backslash, which joins the next line to it".to_owned());
        }
        let words = words(line);
        let first = words.first().map_or("", String::as_str);
        if first.starts_with("include") || words.iter().any(|word| word.starts_with('@')) {
            return Some("names a file of a member, which settings do not (the names)".to_owned());
        }
        if self.is_hba() {
            hba_problem(line, first)
        } else {
            ident_problem(&words)
        }
    }
}

fn hba_problem(line: &str, first: &str) -> Option<String> {
    if !KINDS.contains(&first) {
        return Some(format!(
            "`{first}` begins no line of pg_hba.conf ({})",
            KINDS.join(", ")
        ));
    }
    let secret = SECRETS.iter().find(|name| line.contains(**name))?;
    Some(format!(
        "{secret} is a secret, which settings never hold (postgres.hba of each member's config file)"
    ))
}

fn ident_problem(words: &[String]) -> Option<String> {
    let [map, _system, _user] = words else {
        return Some("is no line of pg_ident.conf (MAP SYSTEM-USER DATABASE-USER)".to_owned());
    };
    (map == OWN_MAP).then(|| {
        format!("the map {OWN_MAP} lets the daemon in as superuser, and nobody else (another name)")
    })
}

/// Whether PostgreSQL would read another file for this line: an `include` directive or `@file`.
pub fn refers_to_file(line: &str) -> bool {
    let tokens = tokens(line);
    tokens
        .first()
        .is_some_and(|first| super::parameters::is_directive(&first.replace('"', "")))
        || tokens.iter().any(|token| token.starts_with('@'))
}

/// Splits a line as PostgreSQL does: at unquoted blanks and commas. Quotes are kept.
fn tokens(line: &str) -> Vec<&str> {
    let (mut is_quoted, mut is_comment) = (false, false);
    let parts = line.split(|c: char| {
        is_quoted ^= c == '"';
        is_comment |= c == '#' && !is_quoted;
        is_comment || !is_quoted && (c == ',' || c.is_ascii_whitespace())
    });
    parts.filter(|token| !token.is_empty()).collect()
}

/// Problems that commas or quotes hide from [`AccessList::problem`]. That function cannot become
/// stricter, because `apply` uses it on log entries that older versions accepted.
pub(super) fn input_problems(access: &BTreeMap<AccessList, Lines>) -> Vec<String> {
    let mut found = Vec::new();
    for (list, lines) in access {
        for (number, line) in lines
            .iter()
            .filter(|(_, line)| list.problem(line).is_none())
        {
            let tokens: Vec<String> = tokens(line)
                .iter()
                .map(|token| token.replace('"', ""))
                .collect();
            let problem = if refers_to_file(line) {
                Some("names a file of a member (list its entries instead)".to_owned())
            } else if list.is_hba() {
                hba_problem(&tokens.join(" "), tokens.first().map_or("", String::as_str))
            } else {
                ident_problem(&tokens)
            };
            found.extend(problem.map(|why| format!("{}.{number}: {why}", list.word())));
        }
    }
    found
}

/// The words of a line, without quotes and without a comment.
pub fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted, mut is_word) =
        (Vec::new(), String::new(), false, false);
    for c in line.chars() {
        match c {
            '"' => (is_quoted, is_word) = (!is_quoted, true),
            '#' if !is_quoted => break,
            c if c.is_whitespace() && !is_quoted => {
                if std::mem::take(&mut is_word) {
                    words.push(std::mem::take(&mut word));
                }
            }
            c => {
                word.push(c);
                is_word = true;
            }
        }
    }
    if is_word {
        words.push(word);
    }
    words
}

/// A change of one line, or of a whole list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessChange {
    /// Which list.
    pub list: AccessList,
    /// Which line; none: all of them go.
    pub number: Option<u32>,
    /// None: it goes.
    pub line: Option<String>,
}

impl AccessChange {
    /// `KEY=VALUE` as one; none when the key is not of a list.
    ///
    /// # Errors
    /// What will not do, with what would.
    pub fn read(key: &str, value: &str) -> Option<Result<AccessChange, String>> {
        let list = |it: &AccessList| {
            let rest = key.strip_prefix(it.word())?;
            Some((*it, rest)).filter(|(_, rest)| rest.is_empty() || rest.starts_with('.'))
        };
        let (list, rest) = AccessList::ALL.iter().find_map(list)?;
        Some(Self::of(list, rest.trim_start_matches('.'), value.trim()))
    }

    fn of(list: AccessList, number: &str, value: &str) -> Result<AccessChange, String> {
        let word = list.word();
        if number.is_empty() {
            return match value {
                "" => Ok(AccessChange {
                    list,
                    number: None,
                    line: None,
                }),
                _ => Err(format!(
                    "each line has a number that says where it stands ({word}.10=…)"
                )),
            };
        }
        let parsed = number.parse().ok().filter(|it| (1..=HIGHEST).contains(it));
        let Some(number) = parsed else {
            return Err(format!(
                "`{number}` is no number of a line (1 to {HIGHEST})"
            ));
        };
        let line = (!value.is_empty()).then(|| value.to_owned());
        match line.as_ref().and_then(|line| list.problem(line)) {
            Some(why) => Err(why),
            None => Ok(AccessChange {
                list,
                number: Some(number),
                line,
            }),
        }
    }

    /// Puts it.
    pub fn put(&self, access: &mut BTreeMap<AccessList, Lines>) {
        let lines = access.entry(self.list).or_default();
        match (self.number, &self.line) {
            (Some(number), Some(line)) => drop(lines.insert(number, line.clone())),
            (Some(number), None) => drop(lines.remove(&number)),
            (None, _) => lines.clear(),
        }
        access.retain(|_, lines| !lines.is_empty());
    }
}

/// Lines as keys and values, in their order.
pub fn rows(access: &BTreeMap<AccessList, Lines>) -> Vec<(String, String)> {
    let keyed = |(list, lines): (&AccessList, &Lines)| {
        let word = list.word();
        let lines = lines.iter();
        let each = lines.map(|(number, line)| (format!("{word}.{number}"), line.clone()));
        each.collect::<Vec<_>>()
    };
    access.iter().flat_map(keyed).collect()
}

/// What will not do.
pub(super) fn problems(access: &BTreeMap<AccessList, Lines>) -> Vec<String> {
    let mut found = Vec::new();
    for (list, lines) in access {
        let word = list.word();
        if lines.len() > MOST {
            found.push(format!("{word}: too many lines (at most {MOST})"));
        }
        found.extend(lines.iter().filter_map(|(number, line)| {
            let why = list.problem(line)?;
            Some(format!("{word}.{number}: {why}"))
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(key: &str, value: &str) -> Result<AccessChange, String> {
        AccessChange::read(key, value).expect("a key of a list")
    }

    #[test]
    fn lines_have_places_and_go_one_by_one_or_all_at_once() {
        let mut access = BTreeMap::new();
        for (key, value) in [
            ("hba.20", "host all all 10.0.0.0/8 scram-sha-256"),
            ("hba.10", "host all mallory all reject"),
            ("standby.hba.5", "local all \"a b\" reject # why"),
            ("ident.1", "people /^(.*)@example$ \\1"),
            ("hba.20", ""),
        ] {
            read(key, value).expect(value).put(&mut access);
        }
        let keys: Vec<String> = rows(&access).into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["hba.10", "ident.1", "standby.hba.5"]);
        read("hba", "").expect("all").put(&mut access);
        assert!(!access.contains_key(&AccessList::Hba));
        assert_eq!(AccessChange::read("primary.parameters.x", "1"), None);
        assert_eq!(AccessChange::read("hbase", "1"), None);
    }

    #[test]
    fn what_is_refused_says_why() {
        for (key, value, words) in [
            ("hba", "host all all all trust", "hba.10="),
            ("hba.0", "local all all peer", "1 to 9999"),
            ("hba.x", "local all all peer", "1 to 9999"),
            ("hba.1", "allow everybody", "hostssl"),
            ("hba.1", "include more.conf", "names a file"),
            ("hba.1", "local @databases all peer", "names a file"),
            ("hba.1", "host all all all ldap ldapbindpasswd=x", "secret"),
            (
                "hba.1",
                "local all all peer\nlocal all all trust",
                "one line",
            ),
            ("ident.1", "people bob", "SYSTEM-USER"),
            ("ident.1", "clusterd bob postgres", "nobody else"),
            (
                "primary.ident.1",
                "\"clusterd\" bob postgres",
                "nobody else",
            ),
        ] {
            let said = read(key, value).expect_err(value);
            assert!(said.contains(words), "{value}: {said}");
        }
    }
}
