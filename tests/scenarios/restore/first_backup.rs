//! A new cluster bootstraps from another cluster's repository, up to a recovery target.

use anyhow::{Context, Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

#[test]
fn new_cluster_bootstraps_by_pitr_from_another_cluster() -> Result<()> {
    let old = ClusterBuilder::new("old-one")
        .members(1, 0)
        .repository()
        .start()?;
    old.sql(
        0,
        "CREATE TABLE kept AS SELECT generate_series(1, 100) number",
    )?;
    old.ctl(&["backup", "create"])?;
    old.sql(0, "INSERT INTO kept VALUES (101)")?;
    let now = "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')";
    let time = old
        .sql(0, now)?
        .into_iter()
        .next()
        .context("no timestamp")?;
    old.sql(0, "DELETE FROM kept")?;
    wait_until("the mistake in the archive", WAIT_TIMEOUT, || {
        let switched = old.sql(0, "SELECT pg_walfile_name(pg_switch_wal())");
        let archived = "SELECT count(*)::text FROM pg_stat_archiver WHERE last_archived_time > now() - interval '1 s'";
        switched.map_err(|error| format!("{error:#}"))?;
        match old.sql(0, archived).map_err(|error| format!("{error:#}"))? {
            found if found == ["1"] => Ok(()),
            found => Err(format!("{found:?}")),
        }
    })?;

    let repository = old.repository();
    let restore = format!(
        "[bootstrap.restore]\nrepository = \"{}\"\nto = \"{time}\"\n",
        repository.display()
    );
    let new = ClusterBuilder::new("new-one")
        .repository()
        .config(&restore)
        .start()?;
    let primary = new.wait_replicating(WAIT_TIMEOUT)?;
    for member in 0..3 {
        wait_until("the rows at the recovery target", WAIT_TIMEOUT, || {
            let found = new.sql(member, "SELECT count(*) || ' ' || max(number) FROM kept");
            match found.map_err(|error| format!("{error:#}"))? {
                found if found == ["101 101"] => Ok(()),
                found => Err(format!("{found:?}")),
            }
        })?;
    }
    // The new cluster writes and backs up to its own repository; the old one keeps running.
    new.sql(primary, "INSERT INTO kept VALUES (102)")?;
    new.ctl(&["backup", "create"])?;
    old.sql(0, "INSERT INTO kept VALUES (1)")?;
    let stored = old.ctl(&["backup", "list", "-o", "tsv"])?;
    ensure!(stored.lines().count() == 2, "only its own backup: {stored}");
    new.finish()?;
    old.finish()
}
