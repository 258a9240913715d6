//! The everyday tasks and the major upgrade, with the commands of the manual.

use anyhow::{Context, Result, ensure};

use super::Run;
use super::deployment::MAJORS;
use crate::applications::Mark;
use crate::cluster::member::GRPC_PORT;
use crate::debian::majors::NAMES;

impl Run {
    pub(super) fn ctl(&self, member: usize, arguments: &str) -> Result<()> {
        self.site.ctl(member, arguments).map(drop)
    }

    pub(super) fn change_parameter(&mut self, member: usize) -> Result<()> {
        // `SHOW` prints a multiple of 1024 in another unit.
        let value = format!("{}kB", 5001 + 2 * self.number);
        self.site.set_parameter(member, "work_mem", &value)
    }

    pub(super) fn restart_pending(&mut self, member: usize) -> Result<()> {
        let value = (1000 + self.number).to_string();
        self.site
            .set_parameter(member, "max_files_per_process", &value)?;
        self.ctl(member, "restart --pending")
    }

    pub(super) fn rotate_secrets(&self, member: usize) -> Result<()> {
        let secrets = "replication-password rewind-password admin-token";
        let digests = format!("cd /etc/clusterd; sha256sum {secrets}");
        let before = self.site.hosts[member].sh(&digests)?;
        self.ctl(member, &format!("secret rotate {secrets}"))?;
        for host in &self.site.hosts {
            let after = host.sh(&digests)?;
            let kept = after.lines().find(|line| before.contains(line));
            ensure!(kept.is_none(), "{} still has {kept:?}", host.name());
        }
        Ok(())
    }

    pub(super) fn reboot(&mut self, member: usize) -> Result<()> {
        let (name, host) = (NAMES[member], self.site.hosts[member].clone());
        if member == self.primary.member {
            self.ctl(member, "switchover")?;
            self.ctl(member, "wait --healthy")?;
        }
        self.ctl(member, &format!("maintenance on {name}"))?;
        self.ctl(member, "local may-restart")?;
        host.shut_down()?;
        let written = self.await_writes(Mark::now());
        host.power_on()?;
        self.ctl(member, "wait --streaming")?;
        self.ctl(member, &format!("maintenance off {name}"))?;
        written
    }

    pub(super) fn stop_and_start(&self, member: usize) -> Result<()> {
        self.ctl(member, "stop --reason weekend")?;
        self.site.hosts.iter().try_for_each(|it| it.shut_down())?;
        self.site.hosts.iter().try_for_each(|it| it.power_on())?;
        self.ctl(member, "start")
    }

    pub(super) fn diagnose(&self, member: usize) -> Result<()> {
        let log = format!("logs --member {}", NAMES[self.primary.member]);
        let lines = self.site.ctl(member, &log)?;
        ensure!(lines.contains("LOG:"), "{log} printed: {lines}");
        self.ctl(member, "sessions")?;
        self.ctl(member, "history --since 1h")
    }

    pub(super) fn restore_table(&self, member: usize) -> Result<()> {
        let sql = |text: &str| self.site.sql_at(&self.site.addresses.primary, text);
        sql("CREATE TABLE mistake AS SELECT generate_series(1, 1000) AS number")?;
        let before = jiff::Timestamp::now();
        sql("DROP TABLE mistake")?;
        self.ctl(member, &format!("restore --table mistake --to {before}"))?;
        let rows = sql("SELECT count(*) FROM mistake")?;
        ensure!(rows == "1000", "{rows} of 1000 rows are back");
        sql("DROP TABLE mistake")?;

        let started = self
            .site
            .ctl(member, &format!("restore --sandbox --to {before}"))?;
        let mut words = started.split_whitespace();
        words.find(|it| *it == "stop-sandbox");
        let id = words
            .next()
            .with_context(|| format!("no ID in: {started}"))?;
        let listed = self.site.ctl(member, "restore sandboxes")?;
        ensure!(listed.contains(id), "{id} is not in: {listed}");
        self.ctl(member, &format!("restore stop-sandbox {id}"))
    }

    pub(super) fn replace_host(&mut self, member: usize) -> Result<()> {
        let (name, primary) = (NAMES[member], self.primary.member);
        let new = self.site.add_host(&format!("{name}-{}", self.number))?;
        let peer = format!("{}:{GRPC_PORT}", new.address());
        self.ctl(member, &format!("maintenance on {name}"))?;
        let old = std::mem::replace(&mut self.site.hosts[member], new);
        old.shut_down()?;
        std::fs::remove_dir_all(old.root().join("var/lib/postgresql"))?;
        self.ctl(primary, &format!("members replace {name} --peer {peer}"))?;
        self.site.join(member, primary)?;
        self.ctl(member, &format!("maintenance off {name}"))
    }

    pub(super) fn upgrade(&mut self, member: usize) -> Result<()> {
        let upgrade = format!("upgrade --to {}", MAJORS[1]);
        self.ctl(member, &format!("{upgrade} --dry-run"))?;
        self.ctl(member, &upgrade)?;
        self.site.major = MAJORS[1];
        self.note("upgraded");
        self.await_writes(Mark::now())?;
        self.ctl(member, "upgrade confirm")
    }

    /// What the daily schedules would do, at the pace of the shortened retention.
    pub(super) fn back_up_and_prune(&self, member: usize) -> Result<()> {
        self.ctl(member, "backup create")?;
        self.ctl(member, "backup prune")
    }
}
