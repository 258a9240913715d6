//! Converts the lines of `pg_hba.conf` and `pg_ident.conf`.

use cluster_core::features::settings::access::{self, AccessChange, AccessList};
use cluster_core::features::settings::{access_tokens, patroni};

use super::translated::Translated;
use crate::installer::import_patroni::source::Source;
use crate::installer::import_patroni::yaml::Node;

/// Step between the numbers given to consecutive `hba` and `ident` lines.
const LINE_NUMBER_STEP: usize = 10;

impl Translated {
    /// Converts the `pg_hba` list that Patroni uses. Must precede the conversion of parameters.
    pub(super) fn hba(&mut self, local: &mut Source, shared: &mut Source, bootstrap: &mut Source) {
        let has_own_file = has_parameter(local, "hba_file") || has_parameter(shared, "hba_file");
        let mut converted = Vec::new();
        let mut is_chosen = false;
        bootstrap.skip(
            "pg_hba",
            "Patroni wrote these lines only once; the takeover imports the current pg_hba.conf",
        );
        for source in [local, shared] {
            if has_own_file {
                source.skip("pg_hba", "Patroni ignores it, because hba_file is set");
            } else if is_chosen {
                source.skip("pg_hba", "Patroni uses postgresql.pg_hba instead");
            }
            let lines = lines(source, "pg_hba");
            is_chosen |= !lines.is_empty();
            for (index, line) in lines.into_iter().enumerate() {
                if self.is_hba_line_kept(source, index + 1, &line) {
                    converted.push(line);
                }
            }
        }
        self.put("postgres", "hba", converted);
    }

    /// Messages give the number of a line that may contain a secret, not its text.
    fn is_hba_line_kept(&self, source: &Source, number: usize, line: &str) -> bool {
        let words = access_tokens::words(line);
        let Some(kind) = words.first() else {
            return true;
        };
        let has_absolute_list = line.contains("@/") && !kind.starts_with("include");
        if access::refers_to_file(line) && !has_absolute_list {
            let advice = format!(
                "line {number} refers to another file; add its entries to postgres.hba, in order"
            );
            source.note("pg_hba", advice);
            return false;
        }
        let fields = if kind == "local" { 4 } else { 5 };
        if AccessList::Hba.problem(kind).is_some() || words.len() < fields {
            let text = format!("line {number} is not a valid pg_hba.conf line");
            source.problem("pg_hba", text);
            return false;
        }
        let is_for_members = kind != "local"
            && words[1] == "replication"
            && self.get("postgres", "replication_user") == Some(words[2].as_str())
            && !words.iter().any(|word| word == "reject");
        if is_for_members {
            let advice = format!(
                "`{}`: clusterd admits this role from its members only; add the line to \
                 postgres.hba if another host uses it",
                words[..4].join(" ")
            );
            source.note("pg_hba", advice);
        }
        !is_for_members
    }

    /// Converts user name maps and role-specific `pg_hba.conf` lines.
    pub(super) fn access(&mut self, local: &mut Source, shared: &mut Source) {
        for source in [local, shared] {
            // `pg_hba` itself has already been consumed.
            for (patroni_key, list) in patroni::LISTS {
                let lines = lines(source, patroni_key);
                if list.contains('.') && !lines.is_empty() {
                    source.note(
                        patroni_key,
                        "these lines are placed before the lines common to all members instead of \
                         replacing them",
                    );
                }
                let rules = lines.iter().filter(|line| !line.starts_with('#'));
                for (number, line) in (1..).zip(rules) {
                    let key = format!("{list}.{}", number * LINE_NUMBER_STEP);
                    match AccessChange::read(&key, line) {
                        Some(Err(error)) => {
                            source.note(patroni_key, format!("line {number}: {error}"));
                        }
                        Some(Ok(_)) | None => self.set(&key, line),
                    }
                }
            }
        }
    }
}

fn has_parameter(postgresql: &Source, name: &str) -> bool {
    let Some(Node::Map(parameters)) = postgresql.peek("parameters") else {
        return false;
    };
    parameters.get(name).is_some_and(|node| *node != Node::Null)
}

/// Consumes a list and returns the lines that PostgreSQL would read from it. An item may hold
/// several lines, and a trailing backslash continues a line.
fn lines(source: &mut Source, key: &str) -> Vec<String> {
    let text = source.list(key).join("\n").replace("\\\n", "");
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(str::to_owned).collect()
}
