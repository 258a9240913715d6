//! Destroys every host, and rebuilds the cluster from the repository as the runbook says.

use anyhow::{Context, Result, ensure};

use super::deployment::{Deployment, SLOT};
use super::promises::Primary;
use super::{Run, eventually};
use crate::clients::rows::require_all;
use crate::debian::admin::archive_wal;
use crate::debian::majors::NAMES;
use crate::faults::disturbance::at_once;
use crate::{Cluster, Runbook};

/// More than the numbers that the writers can have tried after their last commit.
const UNUSED_NUMBERS: u64 = 1_000_000;

impl Run {
    /// The writers stop first and their WAL is archived, so that the rows must be exactly the same.
    pub(super) fn rebuild(&mut self) -> Result<()> {
        Runbook::read("runbooks/lost-site.md")?
            .require_text("clusterctl init --restore /srv/matriarch --take-over")?;
        self.load.stop()?;
        let rows = self.rows_on(self.primary.member)?;
        require_all("the primary", &rows, &self.load.acknowledged)?;
        archive_wal(&self.site.hosts[self.primary.member])?;
        let lost = &self.site.hosts;
        at_once(lost.len(), |member| lost[member].power_off_silently())?;
        for host in lost {
            std::fs::remove_dir_all(host.root().join("var/lib/postgresql"))?;
        }
        self.note("every host is destroyed");

        self.restore()?;
        for (member, name) in NAMES.into_iter().enumerate() {
            let found = self.rows_on(member)?;
            require_all(name, &found, &rows)?;
            require_all("unlike the new cluster, the lost one", &rows, &found)?;
        }
        self.note(&format!("every member has the same {} rows", rows.len()));

        self.ctl(0, "dr drill restore")?;
        self.ctl(0, "dr status")?;
        // The slot counts as lost, and its consumer starts again from the restored rows.
        self.ctl(0, &format!("settings set slots.{SLOT}="))?;
        eventually("the slot is gone", || self.site.require_slots(0))?;
        self.site.connect_clients()?;
        let last = rows.last().context("no row was written")?;
        self.load = self.site.start_load(last + UNUSED_NUMBERS)?;
        self.restored = rows;
        self.primary = Primary::find(&self.site)?;
        Ok(())
    }

    fn restore(&mut self) -> Result<()> {
        self.site.boot_members("-rebuilt")?;
        let site = &self.site;
        site.give_keys(&site.hosts[0])?;
        Deployment::inspect_repository(&site.hosts[0])?;
        let (repository, keys) = (Cluster::store_url(), Deployment::key_options());
        let printed = site.init(&format!("--restore {repository} --take-over {keys}"))?;
        ensure!(
            printed.contains("clusterctl join"),
            "no join command: {printed}"
        );
        self.note("restored");
        site.join(1, 0)?;
        site.join(2, 0)
    }
}
