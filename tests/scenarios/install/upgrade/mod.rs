//! Major upgrades on installed hosts, under load.

mod faults;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::applications::{Applications, Target};
use cluster_tests::debian::admin::psql;
use cluster_tests::debian::majors::{TABLESPACE, TIMEOUT, UpgradeSite};
use cluster_tests::wait_until;

const SCHEMA: &str = "SET ROLE app;
    CREATE TABLE orders (id serial PRIMARY KEY, note text) TABLESPACE pg_default;
    CREATE TABLE lines (id int PRIMARY KEY, note text);
    CREATE UNLOGGED TABLE cache AS SELECT 1 AS id;
    INSERT INTO orders (note) SELECT repeat(md5(i::text), i % 300) FROM generate_series(1, 3000) i;
    INSERT INTO lines SELECT i, md5(i::text) FROM generate_series(1, 20000) i;
    SELECT lo_from_bytea(4242, 'large');
    VACUUM orders, lines;";
const CONTENTS: &str = "SELECT (SELECT md5(string_agg(o::text, '' ORDER BY id)) FROM orders o),
    (SELECT md5(string_agg(l::text, '' ORDER BY id)) FROM lines l), lo_get(4242)";

/// Checks that every member runs `major`, and has these contents.
fn expect_everywhere(site: &UpgradeSite, major: u32, contents: &str) -> Result<()> {
    site.wait_until_healthy()?;
    for host in &site.members {
        let script = format!(
            "SELECT current_setting('server_version_num')::int / 10000; {CONTENTS};
             SELECT count(bt_index_check(it::regclass, true)) FROM unnest('{{orders_pkey,lines_pkey}}'::text[]) it;
             SELECT count(*) > 0 FROM pg_stat_statements;"
        );
        let found = psql(host, "dbname=app", &script)?;
        ensure!(
            found == format!("{major}\n{contents}\n2\nt"),
            "{}: {found}",
            host.name()
        );
    }
    Ok(())
}

/// Waits until no host has a directory besides those in use.
fn expect_no_leftovers(site: &UpgradeSite) -> Result<()> {
    let list = format!(
        "ls -d {}* /srv/wal/* {TABLESPACE}/* | grep -v unused",
        site.data_dir
    );
    site.members.iter().try_for_each(|host| {
        wait_until("only the directories in use remain", TIMEOUT, || {
            let names = host.sh(&list).map_err(|error| format!("{error:#}"))?;
            (names.lines().count() == 3).then_some(()).ok_or(names)
        })
    })
}

fn refusal(site: &UpgradeSite, arguments: &str) -> Result<String> {
    let error = site.ctl(arguments).err().context("it was not refused")?;
    Ok(format!("{error:#}"))
}

#[test]
fn clients_of_the_endpoint_see_no_error_and_the_upgrade_can_be_undone() -> Result<()> {
    let site = UpgradeSite::start(17, 18)?;
    site.sql(SCHEMA)?;
    let contents = site.sql(CONTENTS)?;
    site.ctl("endpoint enable --vip 10.77.0.100 --transaction-role app")?;
    let kept = || Ok::<_, anyhow::Error>((site.ctl("tls ca")?, site.ctl("settings show -o tsv")?));
    let before = kept()?;

    let missing = refusal(&site, "upgrade --to 19")?;
    ensure!(
        missing.contains("PostgreSQL 19 is not installed"),
        "{missing}"
    );
    let plan = site.ctl("upgrade --to 18 --dry-run")?;
    ensure!(!plan.contains("unlogged"), "{plan}");
    expect_no_leftovers(&site)?;

    // An undo discards what the new version has committed, and nothing else.
    site.ctl("upgrade --to 18")?;
    ensure!(site.sql("TABLE cache")? == "1", "an unlogged row was lost");
    site.sql("DELETE FROM lines WHERE id % 2 = 0; CHECKPOINT")?;
    let removal = refusal(&site, "members remove db3")?;
    ensure!(removal.contains("upgrade confirm"), "{removal}");
    let effect = site.ctl("upgrade undo --dry-run")?;
    ensure!(
        effect.contains("Every transaction committed since"),
        "{effect}"
    );
    site.ctl("upgrade undo")?;
    expect_everywhere(&site, 17, &contents)?;
    expect_no_leftovers(&site)?;

    let dsn = |form| {
        let printed = site.ctl(&format!(
            "dsn --pooled --dbname app --user app --form {form}"
        ))?;
        Ok::<_, anyhow::Error>(printed.trim().to_owned())
    };
    let target = Target {
        libpq: dsn("libpq")?,
        url: dsn("url")?,
        jdbc: dsn("jdbc")?,
        password: site.password.clone(),
    };
    cluster_tests::applications::trust(&site.application, &site.members[0])?;
    let applications = Applications::start(&site.application, &target)?;
    let mark = applications.mark();
    site.ctl("upgrade --to 18")?;
    let names = site.sql("SHOW synchronous_standby_names")?;
    ensure!(
        names.starts_with("ANY 1"),
        "no synchronous standby: {names}"
    );
    applications.wait_for_commits()?;
    for observed in applications.since(&mark)? {
        ensure!(observed.errors.is_empty(), "{observed:?}");
    }
    applications.finish()?;
    expect_everywhere(&site, 18, &contents)?;
    ensure!(kept()? == before, "the CA or the settings have changed");

    // The standby that linked its files is a valid primary, also after a reboot.
    let upgrade = site.upgrade()?;
    let members = upgrade["members"].as_array().context("no members")?;
    let relinked = members.iter().position(|it| it["method"] == "relink");
    let relinked = &site.members[relinked.context("no standby was relinked")?];
    relinked.power_off()?;
    relinked.power_on()?;
    site.wait_until_healthy()?;
    site.ctl(&format!("switchover --to {}", relinked.name()))?;
    wait_until("the statistics are collected", TIMEOUT, || {
        let upgrade = site.upgrade().map_err(|error| format!("{error:#}"))?;
        (upgrade["is_analyzed"] == true)
            .then_some(())
            .ok_or(upgrade.to_string())
    })?;
    site.ctl("upgrade confirm")?;
    expect_no_leftovers(&site)?;
    expect_everywhere(&site, 18, &contents)?;
    let late = refusal(&site, "upgrade undo")?;
    ensure!(late.contains("it was confirmed"), "{late}");
    site.machines.finish()
}
