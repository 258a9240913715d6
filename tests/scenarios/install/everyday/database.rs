//! Roles, parameters, extensions and backups.

use anyhow::{Result, ensure};
use cluster_tests::debian::admin::{ctl, psql};

use super::page::{Section, shell};
use super::{REPOSITORY, Site, eventually, local_sql, require_text};

pub(super) const INSTALL_CRON: &str = "apt install postgresql-17-cron";

pub(super) fn create_role(site: &mut Site, page: &mut Section) -> Result<()> {
    let host = site.primary()?;
    page.run(host, "CREATE ROLE")?;
    page.answer(host, "password", r"sesame\nsesame\n")?;
    page.run(host, "CREATE DATABASE")?;
    let dsn = format!("{} password=sesame", page.run(host, "dsn")?.trim());
    let script = "CREATE TABLE carts (); SELECT current_user, current_database()";
    require_text(&psql(&site.application, &dsn, script)?, "shop|shop")?;
    let elsewhere = shell(site.standby()?, "clusterctl query -c 'SELECT 1'")?;
    require_text(&elsewhere, &format!("the server is on {}", host.name()))
}

pub(super) fn change_parameters(site: &mut Site, page: &mut Section) -> Result<()> {
    let host = site.standby()?;
    page.run(host, "work_mem")?;
    site.require_parameter("work_mem", "32MB")?;
    page.run(host, "max_connections")?;
    page.run(host, "restart --pending")?;
    eventually("every server has restarted", || {
        site.require_parameter("max_connections", "200")
    })
}

pub(super) fn preload(site: &mut Site, page: &mut Section) -> Result<()> {
    for host in &site.members {
        page.position = 0;
        page.run(host, INSTALL_CRON)?;
    }
    page.run(site.standby()?, "shared_preload_libraries")?;
    page.run(site.standby()?, "restart --pending")?;
    let primary = site.primary()?;
    page.run(primary, "CREATE EXTENSION")?;
    local_sql(
        primary,
        "SELECT cron.schedule('tick', '1 seconds', 'SELECT 1')",
    )?;
    eventually("every server has the library, and a job runs", || {
        site.require_parameter("shared_preload_libraries", "pg_cron")?;
        let runs = "SELECT DISTINCT status, return_message FROM cron.job_run_details";
        require_text(&local_sql(primary, runs)?, "succeeded")
    })?;
    // Removing the job would cancel a run, perhaps while its commit waits for a standby.
    local_sql(
        primary,
        "SELECT cron.schedule('tick', '0 0 29 2 *', 'SELECT 1')",
    )
    .map(drop)
}

pub(super) fn find_slow_queries(site: &mut Site, page: &mut Section) -> Result<()> {
    let host = site.primary()?;
    page.run(host, "log_min_duration_statement")?;
    site.sql("SELECT pg_sleep(1)")?;
    require_text(&page.run(host, "logs")?, "pg_sleep")?;
    require_text(&page.run(host, "pg_stat_statements")?, "pg_sleep")?;
    host.sh("grep -q pg_sleep /var/log/postgresql/postgresql-17-main.log")
        .map(drop)
}

pub(super) fn enable_backups(site: &mut Site, page: &mut Section) -> Result<()> {
    let host = site.standby()?;
    host.sh(&format!("install -d -o postgres -g postgres {REPOSITORY}"))?;
    page.run(host, "key generate")?;
    page.run(host, "backup enable")?;
    page.run(host, "keep_window")?;
    let files = host.sh(&format!(
        "find {REPOSITORY} -ignore_readdir_race -name '*.zst*'"
    ))?;
    require_text(&files, ".zst.age")?;
    ensure!(!files.contains(".zst\n"), "not all are encrypted: {files}");
    let plan = ctl(host, "backup prune --dry-run")?;
    require_text(&plan.replace("336h", "14d"), "keep_window=14d")
}

pub(super) fn restore_table(site: &mut Site, page: &mut Section) -> Result<()> {
    site.sql("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")?;
    page.text.set("10 minutes ago", &site.sql("SELECT now()")?);
    site.sql("DROP TABLE orders")?;
    page.run(site.primary()?, "restore --table")?;
    require_text(
        &site.sql("SELECT count(*), sum(id) FROM orders")?,
        "1000|500500",
    )
}
