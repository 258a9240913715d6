//! Generates `docs/reference/reasons.md` from the core's decision rules and reasons. The test fails
//! if the page is stale, and `UPDATE_DOCS=1` rewrites it.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use cluster_core::RULES;
use cluster_core::cluster::reason::{ALL, Reason};

const HEAD: &str = "\
# Rules and reasons

<!-- generated from daemon/core/src/cluster -->

";

const RULES_HEAD: &str = "\
## Rules of the leader

The Raft leader evaluates these rules in order and follows the first that can act. A waiting rule does not block later
ones. If none applies, the cluster is `steady`. The name appears in logs as `rule` and in `clusterctl status`.

";

const REASONS_HEAD: &str = "\
## Reasons

Every action and every wait has one of these reasons. The code appears in logs as `reason` and in `clusterctl status`.
Codes are stable between releases; the descriptions may change.

";

fn page() -> String {
    let mut page = HEAD.to_owned() + RULES_HEAD;
    let names: Vec<&str> = RULES.iter().map(|rule| rule.name).collect();
    let _ = writeln!(page, "`{}`\n", names.join("`, `"));
    page.push_str(REASONS_HEAD);
    page.push_str("| code | meaning |\n|---|---|\n");
    for (code, meaning) in ALL.iter() {
        let _ = writeln!(page, "| `{code}` | {} |", meaning.replace('|', "\\|"));
    }
    page
}

fn file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/reasons.md")
}

#[test]
fn rules_page_matches_the_code() {
    let wanted = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(file(), &wanted).expect("docs/reference/reasons.md is writable");
    }
    let found = std::fs::read_to_string(file()).unwrap_or_default();
    let first = wanted
        .lines()
        .zip(found.lines())
        .find(|(wanted, found)| wanted != found);
    assert!(
        wanted == found,
        "docs/reference/reasons.md is stale (first difference: {first:?}); \
         run UPDATE_DOCS=1 cargo test --test rules rules_page"
    );
}

#[test]
fn decision_rule_names_are_unique() {
    let mut names: Vec<&str> = RULES.iter().map(|rule| rule.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), RULES.len());
}

#[test]
fn codes_are_unique() {
    let codes: std::collections::BTreeSet<_> = ALL.iter().map(|(code, _)| code).collect();
    assert_eq!(codes.len(), ALL.len());
}

#[test]
fn a_reason_displays_its_listed_meaning_and_any_details() {
    for (reason, details) in [
        (Reason::AllWell, ""),
        (Reason::StandbyJoins(Vec::new()), ""),
        (Reason::Flapping(3), " (3 failovers)"),
    ] {
        let listed = ALL.iter().find(|(code, _)| *code == reason.code());
        let meaning = listed.unwrap().1.trim_end_matches('.');
        assert_eq!(reason.to_string(), format!("{meaning}{details}"));
    }
}
