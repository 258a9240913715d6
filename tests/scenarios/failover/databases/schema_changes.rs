//! Applications change the schema while the check of a major upgrade reads it.

use std::process::Stdio;

use anyhow::{Result, ensure};
use cluster_tests::ClusterBuilder;

use super::Session;

const DUMP_WAITS: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity \
    WHERE application_name = 'pg_dump' AND wait_event_type = 'Lock')";

#[test]
fn schema_changes_do_not_fail_the_upgrade_check() -> Result<()> {
    let builder = ClusterBuilder::new("upgrade-ddl").major(17);
    let cluster = builder.members(1, 0).start()?;
    let holder = Session::open(&cluster, 0, "postgres")?;
    let observer = Session::open(&cluster, 0, "postgres")?;
    holder.run(&cluster, "CREATE TABLE held (); CREATE TABLE later ()")?;
    holder.run(&cluster, "CREATE DATABASE app")?;
    let mut refusals = Vec::new();
    // The databases are dumped in the order of their creation, and after the roles.
    for (database, change) in [
        ("postgres", "DROP TABLE later"),
        ("app", "CREATE ROLE r; CREATE SCHEMA AUTHORIZATION r"),
        ("postgres", "DROP DATABASE app WITH (FORCE)"),
    ] {
        holder.run(&cluster, "BEGIN; LOCK held")?;
        let mut check = cluster.ctl_command(&["upgrade", "--to", "18", "--dry-run"])?;
        let check = check.stderr(Stdio::piped()).spawn()?;
        observer.wait_true(&cluster, DUMP_WAITS)?;
        cluster.sql_in(0, database, change)?;
        holder.run(&cluster, "COMMIT")?;
        let output = check.wait_with_output()?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            refusals.push(format!("{change}: {error}"));
        }
    }
    ensure!(refusals.is_empty(), "{refusals:#?}");

    holder.run(&cluster, "CREATE TABLE obstacle (f regproc)")?;
    let refusal = cluster.ctl(&["upgrade", "--to", "18", "--dry-run"]);
    let refusal = format!("{refusal:?}");
    ensure!(
        refusal.contains("public.obstacle.f") && !refusal.contains("lock file"),
        "{refusal}"
    );
    cluster.finish()
}
