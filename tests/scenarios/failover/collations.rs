//! Collation libraries that do not match the data, as after an OS upgrade. A preloaded library makes
//! one PostgreSQL see another ICU version, and an older recorded version has that effect on all.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, native, wait_until};

use crate::hosts::wait_sql;
use crate::status::readiness::wait_check;

const CHECK: &str = "collation-versions";

/// A function of ICU. Its symbol ends with the library's version.
const SYMBOL: &[u8] = b"ucol_getVersion_";

/// C code that replaces functions of ICU. `@` stands for the library's version.
const OTHER_VERSION: &str = "void ucol_getVersion_@(const void *it, unsigned char version[4]) {
    version[0] = 9; version[1] = 8; version[2] = version[3] = 0;
}";
/// Sets `UCOL_CASE_FIRST` to `UCOL_UPPER_FIRST`.
const OTHER_ORDER: &str = r#"#define _GNU_SOURCE
#include <dlfcn.h>
void *ucol_open_@(const char *locale, int *status) {
    void *(*open)(const char *, int *) = dlsym(RTLD_NEXT, "ucol_open_@");
    void (*set)(void *, int, int, int *) = dlsym(RTLD_NEXT, "ucol_setAttribute_@");
    void *collator = open(locale, status);
    set(collator, 2, 25, status);
    return collator;
}"#;

/// Creates a copy of `bin` whose server uses ICU with this patch.
fn other_icu(bin: &Path, folder: &Path, patch: &str) -> Result<PathBuf> {
    fs::create_dir_all(folder)?;
    let server = bin.join("postgres").canonicalize()?;
    let bytes = fs::read(&server)?;
    let at = bytes.windows(SYMBOL.len()).position(|it| it == SYMBOL);
    let name = &bytes[at.context("this PostgreSQL has no ICU")?..];
    let end = name.iter().position(|byte| *byte == 0).context("a name")?;
    let version = std::str::from_utf8(&name[SYMBOL.len()..end])?;
    let source = folder.join("icu.c");
    fs::write(&source, patch.replace('@', version))?;
    let library = folder.join("icu.so");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .status()?;
    ensure!(compiled.success(), "no compiler");
    native::wrap_server(bin, folder, &[format!("LD_PRELOAD={}", library.display())])?;
    Ok(folder.to_owned())
}

/// Restarts a member's host with a patched ICU.
fn upgrade_icu(cluster: &mut Cluster, member: usize, patch: &str) -> Result<()> {
    let bin = cluster.members[member].bin.clone();
    let own = other_icu(&bin, &cluster.folder.join("other-icu"), patch)?;
    cluster.members[member].kill_host()?;
    let quoted = |path: &Path| format!("bin_dir = \"{}\"", path.display());
    cluster.edit_config(member, &quoted(&bin), &quoted(&own))?;
    rejoin(cluster, member)
}

/// Starts a standby. `wait_replicating` would not count one with a mismatch, which fails `/replica`.
fn rejoin(cluster: &mut Cluster, member: usize) -> Result<()> {
    cluster.members[member].start()?;
    let receiver = "SELECT status FROM pg_stat_wal_receiver";
    wait_sql(cluster, member, receiver, "streaming")?;
    cluster.ctl(&["wait", "--healthy"]).map(drop)
}

#[test]
fn l4_collation_mismatch_needs_permission_for_promotion() -> Result<()> {
    let mut cluster = ClusterBuilder::new("collations").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (other, upgraded) = ((primary + 1) % 3, (primary + 2) % 3);
    let names: Vec<String> = cluster.members.iter().map(|it| it.name.clone()).collect();
    cluster.sql(
        primary,
        "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'",
    )?;
    upgrade_icu(&mut cluster, upgraded, OTHER_VERSION)?;

    let wait_mismatch = |cluster: &Cluster, (member, version): (usize, &str), wanted: bool| {
        let what = format!("{} has a collation mismatch: {wanted}", names[member]);
        let by = format!("has collation version {version}");
        wait_until(&what, WAIT_TIMEOUT, || {
            let output = cluster.ctl(&["explain", &names[member]]);
            let output = output.map_err(|error| format!("{error:#}"))?;
            let is_reported = output.contains(&by) && output.contains("for locale ICU de,");
            (is_reported == wanted).then_some(()).ok_or(output)
        })
    };
    wait_mismatch(&cluster, (upgraded, "9.8 "), true)?;
    let moved = |cluster: &Cluster| cluster.ctl(&["switchover", "--to", &names[upgraded], "--yes"]);
    let refused = moved(&cluster).expect_err("its indexes would be wrong");
    let refused = format!("{refused:#}");
    ensure!(refused.contains("accept_other_collations"), "{refused}");

    // It is not promoted automatically either, despite its priority, even right after a restart
    // when there is no primary to compare with.
    let prefer = [
        "settings",
        "set",
        "failover_priority=9",
        "--member",
        &names[upgraded],
        "--yes",
    ];
    cluster.ctl(&prefer)?;
    cluster.members[upgraded].kill_daemon()?;
    cluster.members[primary].kill_host()?;
    cluster.members[upgraded].start()?;
    let new = cluster.wait_other_primary(primary, 2 * WAIT_TIMEOUT)?;
    ensure!(new == other, "{} was promoted", names[new]);
    rejoin(&mut cluster, primary)?;

    cluster.ctl(&["settings", "set", "accept_other_collations=true", "--yes"])?;
    wait_mismatch(&cluster, (upgraded, "9.8 "), false)?;
    moved(&cluster)?;
    let new = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    ensure!(new == upgraded, "{} is the primary", names[new]);
    wait_check(&cluster, &names[upgraded], CHECK, "failed", "database shop")?;
    // The other members stay eligible until the data has been sorted again.
    cluster.ctl(&["settings", "set", "accept_other_collations=", "--yes"])?;
    cluster.ctl(&["switchover", "--to", &names[other], "--dry-run"])?;
    cluster.sql(upgraded, "ALTER DATABASE shop REFRESH COLLATION VERSION")?;
    wait_mismatch(&cluster, (other, ""), true)?;
    let refused = cluster.ctl(&["switchover", "--to", &names[other], "--yes"]);
    let refused = format!(
        "{:#}",
        refused.expect_err("the target has the old collation version")
    );
    ensure!(refused.contains(" has 9.8"), "{refused}");
    cluster.finish_with(&["failover", CHECK, "promotable"])
}

/// Waits until the primary fails the check with `text`, and the standbys warn; or else until all pass.
fn wait_everywhere(cluster: &Cluster, text: Option<&str>) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    for (index, member) in cluster.members.iter().enumerate() {
        let result = match text {
            Some(_) if index == primary => "failed",
            Some(_) => "warning",
            None => "passed",
        };
        wait_check(cluster, &member.name, CHECK, result, text.unwrap_or(""))?;
    }
    Ok(())
}

fn a_mismatch_on_every_host_is_reported_and_blocks_no_failover(
    cluster: &mut Cluster,
) -> Result<()> {
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let create = "CREATE COLLATION swedish (provider = icu, locale = 'sv', version = '1.0')";
    cluster.sql(old, create)?;
    cluster.sql(
        old,
        "CREATE TABLE people (name text COLLATE swedish UNIQUE)",
    )?;
    wait_everywhere(cluster, Some("1.0 is recorded in database postgres"))?;

    cluster.members[old].kill_host()?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].start()?;
    let new = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(new, "REINDEX TABLE people")?;
    cluster.sql(new, "ALTER COLLATION swedish REFRESH VERSION")?;
    wait_everywhere(cluster, None)?;

    // A database's default is compared even if nobody can log in to it.
    let create = "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de' \
                  COLLATION_VERSION '2.0' ALLOW_CONNECTIONS false";
    cluster.sql(new, create)?;
    wait_everywhere(cluster, Some("2.0 is recorded in database shop"))?;
    cluster.sql(new, "ALTER DATABASE shop REFRESH COLLATION VERSION")?;
    wait_everywhere(cluster, None)?;
    cluster.sql(new, "DROP DATABASE shop")?;
    Ok(())
}
step!(a_mismatch_on_every_host_is_reported_and_blocks_no_failover);

#[test]
fn indexes_that_another_version_wrote_are_reported_after_a_failover_back() -> Result<()> {
    let mut cluster = ClusterBuilder::new("mixed-collations").start()?;
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let upgraded = (first + 1) % 3;
    let name = cluster.members[upgraded].name.clone();
    let create = "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'";
    cluster.sql(first, create)?;
    cluster.sql(
        first,
        "CREATE TABLE t (name text COLLATE \"sv-x-icu\" UNIQUE)",
    )?;
    upgrade_icu(&mut cluster, upgraded, OTHER_VERSION)?;
    cluster.ctl(&["settings", "set", "accept_other_collations=true", "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    let databases = ["database postgres", "database shop"];
    for member in &cluster.members {
        let result = if member.name == name {
            "failed"
        } else {
            "warning"
        };
        for database in databases {
            wait_check(&cluster, &member.name, CHECK, result, database)?;
        }
    }

    cluster.members[upgraded].kill_host()?;
    let new = cluster.wait_other_primary(upgraded, WAIT_TIMEOUT)?;
    let name = &cluster.members[new].name;
    for database in databases {
        wait_check(&cluster, name, CHECK, "failed", database)?;
    }
    cluster.sql(new, "REINDEX TABLE t")?;
    cluster.sql(new, "ALTER COLLATION \"sv-x-icu\" REFRESH VERSION")?;
    cluster.sql(new, "ALTER DATABASE shop REFRESH COLLATION VERSION")?;
    wait_check(&cluster, name, CHECK, "passed", "")?;
    cluster.sql(new, "DROP TABLE t")?;
    cluster.sql(new, "DROP DATABASE shop")?;
    cluster.members[upgraded].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn a_standby_that_sorts_differently_under_the_same_version_is_not_promoted() -> Result<()> {
    let mut cluster = ClusterBuilder::new("sort-order").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let patched = (primary + 1) % 3;
    let name = cluster.members[patched].name.clone();
    upgrade_icu(&mut cluster, patched, OTHER_ORDER)?;
    for (create, used, drop) in [
        (
            "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'",
            "sorts locale",
            "DROP DATABASE shop",
        ),
        (
            "CREATE TABLE t (name text COLLATE \"sv-x-icu\" UNIQUE)",
            "sorts collation ICU sv",
            "DROP TABLE t",
        ),
    ] {
        cluster.sql(primary, create)?;
        wait_check(&cluster, &name, CHECK, "warning", used)?;
        let moved = cluster.ctl(&["switchover", "--to", &name, "--yes"]);
        let refusal = format!("{:#}", moved.expect_err("its indexes would be wrong"));
        ensure!(refusal.contains(used), "{refusal}");
        cluster.sql(primary, drop)?;
        wait_everywhere(&cluster, None)?;
    }

    // Its priority does not help it just after a start either.
    cluster.sql(
        primary,
        "CREATE TABLE t (name text COLLATE \"sv-x-icu\" UNIQUE)",
    )?;
    wait_check(&cluster, &name, CHECK, "warning", "sorts collation")?;
    cluster.ctl(&[
        "settings",
        "set",
        "failover_priority=9",
        "--member",
        &name,
        "--yes",
    ])?;
    cluster.members[patched].kill_daemon()?;
    cluster.members[primary].kill_host()?;
    cluster.members[patched].start()?;
    let new = cluster.wait_other_primary(primary, 2 * WAIT_TIMEOUT)?;
    ensure!(new != patched, "{name} was promoted");
    cluster.members[primary].start()?;
    cluster.sql(new, "DROP TABLE t")?;
    wait_everywhere(&cluster, None)?;
    cluster.finish()
}

/// A standby learns only of the first database that uses each collation.
#[test]
fn a_new_primary_compares_every_database() -> Result<()> {
    let cluster = ClusterBuilder::new("all-collations").start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    for database in ["one", "two"] {
        cluster.sql(old, &format!("CREATE DATABASE {database}"))?;
    }
    let inspected = "SELECT (sessions > 0)::text FROM pg_stat_database WHERE datname = 'two'";
    for member in 0..3 {
        wait_sql(&cluster, member, inspected, "true")?;
    }
    let mismatch = "CREATE COLLATION old (provider = icu, locale = 'sv', version = '1.0'); \
                    CREATE TABLE t (name text COLLATE old PRIMARY KEY)";
    let primary = &cluster.members[old].name;
    for database in ["one", "two"] {
        cluster.sql_in(old, database, mismatch)?;
        wait_check(&cluster, primary, CHECK, "failed", database)?;
    }
    cluster.ctl(&["switchover", "--yes"])?;
    let new = cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_check(&cluster, &cluster.members[new].name, CHECK, "failed", "two")?;
    for database in ["one", "two"] {
        cluster.sql_in(new, database, "DROP TABLE t")?;
    }
    cluster.finish()
}
