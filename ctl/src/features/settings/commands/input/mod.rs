//! Reads settings from arguments and files, in the forms that administrators paste.
//!
//! Each format is read into literal values. These are quoted for the request only where the member
//! would otherwise read them differently, so no value loses its quotes twice.

mod alter_system;
mod entry;
mod lines;
mod origins;
mod structured;

use std::collections::BTreeMap;

use cluster_core::Assignment;
use cluster_core::features::settings::{key, table};
use cluster_proto::v1;

use entry::Entry;
pub use origins::Origins;

/// The content of a file or an argument.
#[derive(Debug, Default)]
pub struct Input {
    /// The assignments, without repetitions.
    pub assignments: Vec<v1::Assignment>,
    /// How each ambiguous value was read.
    pub warnings: Vec<String>,
    /// Where the file has each assignment.
    pub origins: Origins,
}

impl Input {
    /// Prints the warnings, and returns the assignments.
    pub fn accept(self) -> Vec<v1::Assignment> {
        for warning in &self.warnings {
            eprintln!("warning: {warning}");
        }
        self.assignments
    }
}

/// An assignment as the member reads it.
pub(super) fn typed(one: &v1::Assignment) -> Assignment {
    Assignment {
        key: one.key.clone(),
        value: one.value.clone(),
        member: Some(one.member.clone()).filter(|name| !name.is_empty()),
    }
}

/// The assignment that removes the row with this key.
pub(super) fn removal(key: &str) -> v1::Assignment {
    Entry::new(key).assignment()
}

/// Reads a file in any of the supported formats.
///
/// # Errors
/// One message for each malformed or ambiguous line.
pub fn read(text: &str) -> Result<Input, Vec<String>> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut entries = if is_structured(&text) {
        structured::read(&text)?
    } else {
        lines::read(&text)?
    };
    let is_own =
        |entry: &Entry| !entry.is_postgres && (entry.member.is_some() || key::is_known(&entry.key));
    let is_for_postgres =
        entries.iter().any(|entry| entry.is_postgres) && !entries.iter().any(is_own);
    if is_for_postgres {
        // Here, a name with a dot is not a misspelling of one of our keys.
        for entry in &mut entries {
            if !entry.is_postgres && entry.key.contains('.') {
                entry.make_parameter();
            }
        }
    }
    let origin = |entry: &Entry| Some((entry.line?, typed(&entry.assignment())));
    Ok(Input {
        origins: Origins(entries.iter().filter_map(origin).collect()),
        assignments: distinct(&entries)?,
        warnings: entries
            .into_iter()
            .filter_map(|entry| entry.warning)
            .collect(),
    })
}

/// Reads an argument of `settings set`. In `KEY=VALUE`, a `#` is part of the value. Any other
/// argument with a space in it is read like a file.
///
/// # Errors
/// The argument is malformed or ambiguous.
pub fn read_argument(text: &str) -> Result<Input, Vec<String>> {
    let is_key = |key: &str| !key.is_empty() && !key.contains(char::is_whitespace);
    let mut input = Input::default();
    if let Some((key, value)) = text.split_once('=').filter(|(key, _)| is_key(key)) {
        let mut entry = Entry::new(key);
        entry.read_value(value).map_err(|problem| vec![problem])?;
        input.assignments.push(entry.assignment());
        input.warnings.extend(entry.warning);
    } else if text.contains(char::is_whitespace) {
        input = read(text)?;
    }
    if input.assignments.is_empty() {
        return Err(vec![format!("`{text}` is not KEY=VALUE")]);
    }
    Ok(input)
}

/// The `KEY = VALUE` line of a setting, quoted if it would otherwise be read differently.
pub fn line(row: &v1::SettingsRow) -> String {
    lines::write(table::name(&row.key), &row.value)
}

/// Whether the text begins like JSON or YAML.
fn is_structured(text: &str) -> bool {
    let first = text.lines().find(|line| !lines::is_blank(line));
    let word = first.and_then(|line| line.split_whitespace().next());
    word.is_some_and(|word| word.starts_with('{') || (word.ends_with(':') && !word.contains('=')))
}

/// Drops repeated entries. PostgreSQL would take the last of two values, but either may be meant.
fn distinct(entries: &[Entry]) -> Result<Vec<v1::Assignment>, Vec<String>> {
    let (mut assignments, mut problems) = (Vec::new(), Vec::new());
    let mut seen: BTreeMap<String, &Entry> = BTreeMap::new();
    for entry in entries {
        let key = typed(&entry.assignment()).row_key();
        match seen.insert(key.clone(), entry) {
            None => assignments.push(entry.assignment()),
            Some(earlier) if earlier.value == entry.value => {}
            Some(earlier) => {
                let place = match (earlier.line, entry.line) {
                    (Some(first), Some(second)) => format!("lines {first} and {second}: "),
                    _ => String::new(),
                };
                problems.push(format!(
                    "{place}{}: given twice with different values (keep one)",
                    table::name(&key)
                ));
            }
        }
    }
    if problems.is_empty() {
        Ok(assignments)
    } else {
        Err(problems)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The assignments as they are sent, separated by `|`.
    fn sent(assignments: &[v1::Assignment]) -> String {
        let show = |one: &v1::Assignment| format!("{}={}", one.key, one.value);
        let all: Vec<String> = assignments.iter().map(show).collect();
        all.join("|").replace("parameters.", "p.")
    }

    #[test]
    fn files_for_postgres_are_recognized_in_every_form() {
        for text in [
            "# DB Version: 17\n\nwork_mem = 8MB\nrandom_page_cost = 1.1\n",
            "\u{feff}Work_Mem\t\t'8MB'\t# it's = small\r\nrandom_page_cost=1.1#ssd\r\n",
            "work_mem\u{a0}= ‘8MB’\rrandom_page_cost 1.1\rwork_mem = 8MB",
            "-- DB Version: 17\nALTER SYSTEM SET\n work_mem = '8MB';\nALTER SYSTEM SET\n \
             random_page_cost = '1.1';",
            "alter system set work_mem to ‘8MB’; alter system set random_page_cost=1.1; -- ssd\n\
             SELECT pg_reload_conf();\n",
            "---\nwork_mem: 8MB\nrandom_page_cost: 1.1\n",
        ] {
            let file = cluster_host::text::read_from(text.as_bytes()).expect(text);
            let input = read(&file).expect(text);
            let expected = "p.work_mem=8MB|p.random_page_cost=1.1";
            assert_eq!(sent(&input.assignments), expected, "{text}");
        }
    }

    #[test]
    fn values_keep_the_quotes_and_signs_that_belong_to_them() {
        for (text, expected) in [
            ("parameters.search_path = 'a, b'", "p.search_path=a, b"),
            ("search_path = \"a #\", b # c", "p.search_path=\"a #\", b"),
            ("search_path = ''", "p.search_path=''"),
            ("log_line_prefix = '%m # ' # c", "p.log_line_prefix=%m # "),
            ("parameters.a.b = '''x'''", "p.a.b='''x'''"),
            ("jit = off\napp.x = 1", "p.jit=off|p.app.x=1"),
            ("k = 2 # c\nzone.a = b", "k=2|zone.a=b"),
            ("members.a.tags.c = #fff", "tags.c=#fff"),
            ("members.a.tags.c = rack #7", "tags.c=rack #7"),
            ("parameters.a.b = x # y", "p.a.b=x # y"),
            ("parameters.a.b = 'x' # y", "p.a.b=x"),
            ("log_line_prefix = %m # c", "p.log_line_prefix=%m"),
            ("key\tvalue\nmode\tsync \n", "mode=sync"),
            (
                "hba.1 = local all all peer # c",
                "hba.1=local all all peer # c",
            ),
            ("rpo =\nkeep_windw =", "rpo=|keep_windw="),
            ("key\tvalue\nparameters.a.b\t'x' # y", "p.a.b='''x'' # y'"),
            (
                "ALTER SYSTEM SET search_path TO '$user', \"A\", b",
                "p.search_path=\"$user\", \"A\", b",
            ),
            (r"ALTER SYSTEM SET a.b = 'it''s;\n'", r"p.a.b=it's;\n"),
            (
                "ALTER SYSTEM RESET jit; ALTER SYSTEM SET ssl = DEFAULT;",
                "p.jit=|p.ssl=",
            ),
        ] {
            assert_eq!(sent(&read(text).expect(text).assignments), expected);
        }
    }

    #[test]
    fn an_argument_has_a_comment_only_in_the_syntax_of_a_file() {
        for (text, expected) in [
            ("parameters.jit=on # y", "p.jit=on # y"),
            ("parameters.jit = on # y", "p.jit=on"),
            ("Search_Path='a, b'", "p.search_path=a, b"),
        ] {
            assert_eq!(
                sent(&read_argument(text).expect(text).assignments),
                expected
            );
        }
    }

    #[test]
    fn ambiguous_files_name_the_place_and_the_cause() {
        for (text, expected) in [
            (
                "k = 1\n\nsync_standbys = 2",
                "lines 1 and 3: sync_standbys: given twice",
            ),
            (
                "jit = on\nparameters.JIT = off",
                "parameters.jit: given twice",
            ),
            (
                "\nwork_mem = 1,5MB",
                "line 2: parameters.work_mem: a number",
            ),
            ("random_page_cost = 1,1", "use a decimal point"),
            ("work_mem # none", "is not KEY = VALUE"),
            (
                "ALTER SYSTEM SET\n jit = on;\nALTER TABLE t",
                "line 3: expected",
            ),
            ("ALTER SYSTEM SET jit = 'on;", "unbalanced quotes"),
            ("ALTER SYSTEM RESET ALL;", "expected ALTER SYSTEM"),
            ("ALTER SYSTEM SET search_path = 'a, b';", "a single name"),
            ("{\"k\": 1, \"k\": 2}", "duplicate entry"),
            ("k: 1\nk: 2", "duplicate entry"),
            ("zones: [a]", "zones: expected a map"),
        ] {
            let problems = read(text).expect_err(text).join("\n");
            assert!(problems.contains(expected), "{text}: {problems}");
        }
    }

    #[test]
    fn a_refusal_names_the_line_in_every_format() {
        use crate::exit::{CliError, ExitKind};
        for text in [
            "# rpo: 1\r\nrpo = soon\r\nwork_mem = lots",
            "# rpo: 1\nrpo: soon\nparameters: {work_mem: lots}",
            "{\n\"rpo\": \"soon\", \"parameters\": {\n\"work_mem\": \"lots\"}}",
        ] {
            let refusal = CliError::new(ExitKind::Refused, "rpo: no\ndb1: bad \"work_mem\"\nbusy");
            let located = read(text).expect(text).origins.locate("f: ", refusal);
            let expected = "f: line 2: rpo: no\nf: line 3: db1: bad \"work_mem\"\nbusy";
            assert_eq!(located.message, expected, "{text}");
        }
    }
}
