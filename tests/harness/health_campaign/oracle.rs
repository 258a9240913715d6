//! Tests what HEALTHY promises. Every result comes from PostgreSQL, none from the product's reports.

use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::site::{IDENTITY, MEMBERS, REPOSITORY, Site};
use super::verdict::LIMIT;
use crate::debian::admin::{archive_wal, psql, read_restored};
use crate::wait_until;

/// Prints the name, row count and digest of every table.
const READ_TABLES: &str = r"SELECT format(
    'SELECT %L, count(*), md5(string_agg(t::text, chr(10) ORDER BY t::text)) FROM %I t', tablename, tablename)
    FROM pg_tables WHERE schemaname = 'public' ORDER BY tablename \gexec";

/// Switches from `primary` to `target`, uses it as the application would, and restores its latest
/// commit on another host. `label` must be new. Returns the times for the log.
pub fn check(site: &Site, primary: usize, target: usize, label: &str) -> Result<String> {
    let name = MEMBERS[target];
    let marks = [format!("before {label}."), format!("after {label}.")];
    let started = Instant::now();
    let before = write(site, primary, &marks[0]).context("write before the switchover")?;
    site.ctl(primary, &format!("switchover --to {name}"))
        .context("switch over")?;
    let switched = Instant::now();
    let found = each_database(site, |database| site.app_sql(target, database, READ_TABLES))?;
    ensure!(found == before, "{name} has {found:?}, not {before:?}");
    let after = write(site, target, &marks[1]).context("write after the switchover")?;
    read_slots(site, target, &marks)?;
    let read = Instant::now();
    let found = restore(site, target).context("restore the latest commit")?;
    ensure!(
        found == after,
        "the restored copy has {found:?}, not {after:?}"
    );
    Ok(format!(
        "switch to {name} {:.1} s, read {:.1} s, restore {:.1} s",
        (switched - started).as_secs_f64(),
        (read - switched).as_secs_f64(),
        read.elapsed().as_secs_f64()
    ))
}

/// Checks that the application gets the value in the cluster settings.
pub fn check_setting(site: &Site, member: usize) -> Result<()> {
    let actual = site.app_sql(
        member,
        "app",
        "SELECT setting FROM pg_settings WHERE name = 'work_mem';",
    )?;
    let expected = site.work_mem_kb.to_string();
    ensure!(
        actual == expected,
        "work_mem is {actual} kB, not {expected} kB"
    );
    Ok(())
}

/// Repeats a query until it returns `expected`.
pub fn wait_for_answer(
    what: &str,
    expected: &str,
    query: impl Fn() -> Result<String>,
) -> Result<()> {
    wait_until(what, LIMIT, || match query() {
        Ok(answer) if answer == expected => Ok(()),
        Ok(answer) => Err(format!("{answer}, not {expected}")),
        Err(error) => Err(format!("{error:#}")),
    })
}

fn each_database(site: &Site, query: impl Fn(&str) -> Result<String>) -> Result<Vec<String>> {
    let databases = site.databases.iter();
    databases
        .map(|name| query(name).with_context(|| format!("use the database {name}")))
        .collect()
}

/// Commits a row on the publisher and in every database, and returns the contents.
fn write(site: &Site, primary: usize, mark: &str) -> Result<Vec<String>> {
    if site.is_subscribed {
        let count = "SELECT count(*) FROM feed;";
        let insert = format!("INSERT INTO feed VALUES ('{mark}'); {count}");
        let published = psql(&site.outside, "dbname=postgres", &insert)?;
        wait_for_answer("the subscription has every row", &published, || {
            site.admin_sql(primary, count)
        })?;
    }
    let script = format!("INSERT INTO marks VALUES ('{mark}');\n{READ_TABLES}");
    each_database(site, |database| site.app_sql(primary, database, &script))
}

fn read_slots(site: &Site, primary: usize, marks: &[String]) -> Result<()> {
    for slot in &site.slots {
        let read = format!(
            "SELECT data FROM pg_logical_slot_get_changes('{slot}', NULL, NULL) WHERE data LIKE 'table public.marks:%';"
        );
        let changes = site
            .admin_sql(primary, &read)
            .with_context(|| format!("read the slot {slot}"))?;
        for mark in marks {
            ensure!(
                changes.contains(mark),
                "the slot {slot} skipped `{mark}`: {changes}"
            );
        }
    }
    Ok(())
}

fn restore(site: &Site, primary: usize) -> Result<Vec<String>> {
    archive_wal(&site.hosts[primary])?;
    let options = format!("--repository {REPOSITORY} --identity {IDENTITY}");
    read_restored(&site.outside, &options, |server| {
        each_database(site, |database| {
            let connection = format!("{server} dbname={database}");
            psql(&site.outside, &connection, READ_TABLES)
        })
    })
}
