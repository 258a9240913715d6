//! Unarchived WAL that the new primary lacks still reaches the archive.

use anyhow::{Result, ensure};
use cluster_tests::cluster::own_archiver::OwnArchiver;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{ROWS, Site, refusal};

impl Site {
    /// Commits row 1 during an outage of the archive, and a dozen segments after it.
    fn begin_outage(&self, exceeds_limits: bool) -> Result<()> {
        self.0.wait_archived()?;
        self.0.close_repository()?;
        self.insert(1)?;
        self.0.write_backlog(12, exceeds_limits)
    }

    fn wait_removal_refused(&self, name: &str) -> Result<String> {
        wait_until("the removal to be refused", WAIT_TIMEOUT, || {
            let removal = self.0.ctl(&["members", "remove", name, "--dry-run"]);
            refusal(removal, "last copy of unarchived WAL").map_err(|error| error.to_string())
        })
    }

    fn wait_for_kept_wal(&self) -> Result<()> {
        wait_until("the finding", WAIT_TIMEOUT, || {
            match self.0.ctl(&["status", "-o", "json"]) {
                Ok(status) if status.contains("unarchived-wal") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// Commits row 2, ends the outage and waits for the archive.
    fn end_outage(&self) -> Result<()> {
        self.insert(2)?;
        self.wait_for_kept_wal()?;
        self.0.open_repository()?;
        self.0.wait_archived()?;
        self.0.wait_delivered()
    }
}

#[test]
fn a_former_primary_archives_the_backlog_that_its_successor_lacks() -> Result<()> {
    let mut site = Site::start(ClusterBuilder::new("backlog-switchover").repository())?;
    site.0.ctl(&["backup", "create"])?;
    site.begin_outage(true)?;
    let former = site.0.wait_primary(WAIT_TIMEOUT)?;
    site.0.ctl(&["switchover", "--yes"])?;
    site.0.wait_replicating(WAIT_TIMEOUT)?;
    let name = &site.0.members[former].name.clone();
    site.0.ctl(&["reinit", name, "--from-primary", "--yes"])?;

    site.wait_removal_refused(name)?;
    site.0.members[former].kill_host()?;
    site.wait_true("SELECT count(*) = 1 FROM pg_stat_replication")?;
    site.wait_removal_refused(name)?;
    site.0.start_all()?;
    site.end_outage()?;
    ensure!(site.restored(&["--latest"], ROWS)? == "1,2");
    site.0.ctl(&["backup", "create"])?;
    site.0.finish()
}

#[test]
fn a_standby_archives_the_backlog_of_a_lost_primary() -> Result<()> {
    let builder = ClusterBuilder::new("backlog-failover").own_archiver(OwnArchiver::WriteOnly);
    let mut site = Site::start(builder)?;
    site.0.take_plain_backup()?;
    site.begin_outage(false)?;
    let lost = site.0.wait_primary(WAIT_TIMEOUT)?;
    let [cloned, other] = [1, 2].map(|step| site.0.members[(lost + step) % 3].name.clone());
    site.0
        .ctl(&["reinit", &cloned, "--from-primary", "--yes"])?;
    site.0.ctl(&[
        "settings",
        "set",
        "--member",
        &other,
        "nofailover=true",
        "--yes",
    ])?;
    site.0.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    let record = site.0.members[(lost + 2) % 3]
        .state_dir()
        .join("postgres/archive-backlog.json");
    wait_until(
        "the standby to know of the backlog",
        WAIT_TIMEOUT,
        || match std::fs::read_to_string(&record) {
            Ok(start) if start != "null" => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    site.0.members[lost].kill_host()?;
    site.0.wait_other_primary(lost, WAIT_TIMEOUT)?;
    site.end_outage()?;
    let copy = site.0.restore_plain_backup()?;
    ensure!(copy.sql(ROWS)? == ["1,2"]);
    copy.remove()?;

    // The archiver refuses the former primary's copies, which are duplicates.
    site.0.start_all()?;
    site.0.wait_replicating(WAIT_TIMEOUT)?;
    site.0.wait_delivered()?;
    site.0.finish_with(&["no-backup"])
}
