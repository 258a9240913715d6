//! The only ways in which the cluster may differ from a plain server. The manual has the same list.

use anyhow::{Context as _, Result, ensure};

use super::hosts::{Address, Hosts, sql};

const PAGE: &str = include_str!("../../../../docs/concepts/postgresql-differences.md");
/// The heading above the page's table.
const HEADING: &str = "## What a client can notice\n";
/// PostgreSQL's `SEQ_LOG_VALS`.
const LOGGED_AHEAD: i64 = 32;

enum Allowance {
    /// Makes the plain server undergo the same after a change of primary.
    NewPrimary(fn(&Hosts) -> Result<()>),
    /// Whether an observation at an address may have this value.
    Value(fn(Address, &str, &str) -> bool),
}

/// Each with the first cell of its row in the table.
const EXCEPTIONS: &[(&str, Allowance)] = &[
    (
        "A change of primary empties unlogged tables and resets unlogged sequences",
        Allowance::NewPrimary(empty_unlogged),
    ),
    (
        "A change of primary can make a sequence skip up to 32 values",
        Allowance::NewPrimary(skip_values),
    ),
    (
        "A subscription has `synchronous_commit = on`",
        Allowance::Value(|_, label, value| {
            label == "subscription's synchronous_commit" && value == "[('on',)]"
        }),
    ),
    (
        "A logical slot has the `failover` option",
        Allowance::Value(|_, label, value| label == "slots without failover" && value == "[(0,)]"),
    ),
    (
        "The pooler refuses a login with SQLSTATE `08P01`",
        Allowance::Value(|address, label, value| {
            address == Address::Pooler && label.starts_with("login with") && value == "08P01"
        }),
    ),
];

pub(super) fn allows(address: Address, label: &str, value: &str) -> bool {
    EXCEPTIONS.iter().any(|(_, allowance)| match allowance {
        Allowance::Value(allows) => allows(address, label, value),
        Allowance::NewPrimary(_) => false,
    })
}

pub(super) fn follow_new_primary(hosts: &Hosts) -> Result<()> {
    EXCEPTIONS
        .iter()
        .try_for_each(|(_, allowance)| match allowance {
            Allowance::NewPrimary(follow) => follow(hosts),
            Allowance::Value(_) => Ok(()),
        })
}

fn empty_unlogged(hosts: &Hosts) -> Result<()> {
    let script = "TRUNCATE cache, visits_1 RESTART IDENTITY; ALTER SEQUENCE hits RESTART";
    sql(&hosts.plain, "app", script).map(drop)
}

/// A sequence that has gone back or skipped more remains a difference.
fn skip_values(hosts: &Hosts) -> Result<()> {
    for name in ["orders_id_seq", "tickets"] {
        let ours = sql(
            hosts.primary()?,
            "app",
            &format!("SELECT last_value FROM {name}"),
        )?;
        let skip = format!(
            "SELECT setval('{name}', {ours}) FROM {name} \
             WHERE {ours} - last_value BETWEEN 1 AND {LOGGED_AHEAD}"
        );
        sql(&hosts.plain, "app", &skip)?;
    }
    Ok(())
}

pub(super) fn require_documented() -> Result<()> {
    let (_, section) = PAGE.split_once(HEADING).context("the section is missing")?;
    let lines = section.lines().skip_while(|line| !line.starts_with("|---"));
    let rows = lines.skip(1).map_while(|line| line.strip_prefix("| "));
    let documented: Vec<&str> = rows.filter_map(|row| row.split(" | ").next()).collect();
    let allowed: Vec<&str> = EXCEPTIONS.iter().map(|(text, _)| *text).collect();
    ensure!(
        documented == allowed,
        "the manual lists {documented:#?}, but the test allows {allowed:#?}"
    );
    Ok(())
}
