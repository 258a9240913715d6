//! Data, WAL and tablespace volumes that are missing at boot, vanish and come back.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::{chown_to_postgres, fingerprint};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use super::{eventually, refused, set, shell, wait_sql, wait_status};

const VOLUMES: [&str; 3] = ["data", "wal", "space"];
const ROWS: &str = "SELECT count(*)::text FROM cold";
const INSERT: &str = "INSERT INTO cold SELECT generate_series(1, 1000)";
/// Recovery creates its file wherever the tablespace's path leads.
const NEW_TABLE: &str = "CREATE TABLE new TABLESPACE space AS SELECT 7 AS n";

/// Hosts that mount their own volumes at boot. PostgreSQL can write to the bare mount points.
pub(super) struct Hosts {
    pub cluster: Cluster,
    pub primary: usize,
    pub standby: usize,
}

impl Hosts {
    pub fn start(builder: ClusterBuilder) -> Result<Hosts> {
        let mut hosts = Hosts {
            cluster: builder.make()?,
            primary: 0,
            standby: 0,
        };
        for index in 0..hosts.cluster.members.len() {
            for (name, size) in VOLUMES.into_iter().zip(["100m", "600m", "400m"]) {
                let (disk, mount_point) = (hosts.disk(index, name), hosts.mount_point(index, name));
                fs::create_dir_all(&mount_point)?;
                chown_to_postgres(&mount_point)?;
                let script = format!(
                    "mkdir {disk:?}; mount -t tmpfs -o size={size},mode=700,uid=postgres none {disk:?}"
                );
                shell(&hosts.cluster.members[index], &script)?;
            }
            let wal = format!(
                "wal_dir = {:?}\ndata_dir =",
                hosts.mount_point(index, "wal")
            );
            hosts.cluster.edit_config(index, "data_dir =", &wal)?;
            hosts.boot(index, None)?;
        }
        hosts.primary = hosts.cluster.wait_replicating(WAIT_TIMEOUT)?;
        hosts.standby = (hosts.primary + 1) % hosts.cluster.members.len();
        let location = hosts.mount_point(0, "space");
        hosts.run(&format!(
            "CREATE TABLESPACE space LOCATION '{}'",
            location.display()
        ))?;
        hosts.run("CREATE TABLE cold TABLESPACE space AS SELECT generate_series(1, 1000)")?;
        hosts.run("VACUUM FREEZE ANALYZE cold")?;
        hosts.wait_rows("1000")?;
        hosts.restartpoint(hosts.standby)?;
        hosts.cluster.ctl(&["wait", "--healthy"])?;
        Ok(hosts)
    }

    pub fn disk(&self, index: usize, name: &str) -> PathBuf {
        self.cluster.members[index]
            .folder
            .join(format!("{name}-disk"))
    }

    fn mount_point(&self, index: usize, name: &str) -> PathBuf {
        match name {
            "space" => self.cluster.folder.join(name),
            _ => self.cluster.members[index].volume().join(name),
        }
    }

    fn mount_command(&self, index: usize, name: &str) -> String {
        format!(
            "mount --bind {:?} {:?};",
            self.disk(index, name),
            self.mount_point(index, name)
        )
    }

    fn boot(&mut self, index: usize, without: Option<&str>) -> Result<()> {
        let names = VOLUMES.into_iter().filter(|name| Some(*name) != without);
        let script = names
            .map(|name| self.mount_command(index, name))
            .collect::<String>()
            + " exec \"$@\"";
        let member = &mut self.cluster.members[index];
        member.wrapper = ["unshare", "--mount", "sh", "-ec", &script, "boot"]
            .map(str::to_owned)
            .to_vec();
        member.start()
    }

    fn on_host(&self, index: usize, command: &str) -> Result<()> {
        let member = &self.cluster.members[index];
        shell(
            member,
            &format!("nsenter -m -t {} {command}", member.daemon_pid()?),
        )
        .map(drop)
    }

    fn mount(&self, index: usize, name: &str) -> Result<()> {
        self.on_host(index, &self.mount_command(index, name))
    }

    fn unmount(&self, index: usize, name: &str) -> Result<()> {
        self.on_host(
            index,
            &format!("umount -l {:?}", self.mount_point(index, name)),
        )
    }

    /// Makes a restartpoint, and waits until the daemon has seen it with all volumes.
    fn settle(&self, index: usize) -> Result<()> {
        let latest = self.restartpoint(index)?;
        let record = self.cluster.members[index]
            .state_dir()
            .join("postgres/volumes.json");
        eventually("the restartpoint is recorded", || {
            ensure!(fs::read_to_string(&record)?.contains(&latest));
            Ok(())
        })
    }

    pub fn restartpoint(&self, index: usize) -> Result<String> {
        let location = "SELECT (checkpoint_lsn - '0/0')::text FROM pg_control_checkpoint()";
        self.run("CHECKPOINT")?;
        eventually("a restartpoint", || {
            self.cluster.sql(index, "CHECKPOINT")?;
            let latest = self.cluster.sql(self.primary, location)?;
            ensure!(self.cluster.sql(index, location)? == latest);
            Ok(latest.concat())
        })
    }

    pub fn run(&self, sql: &str) -> Result<()> {
        self.cluster
            .sql(self.cluster.wait_primary(WAIT_TIMEOUT)?, sql)
            .map(drop)
    }

    fn wait_rows(&self, rows: &str) -> Result<()> {
        (0..self.cluster.members.len())
            .try_for_each(|index| wait_sql(&self.cluster, index, ROWS, rows))
    }

    fn wait_stopped(&self, index: usize) -> Result<()> {
        wait_status(&self.cluster, "mount it", true)?;
        eventually("PostgreSQL is stopped", || {
            ensure!(self.cluster.members[index].postgres_processes().is_empty());
            Ok(())
        })
    }

    fn incarnation(&self, index: usize) -> Result<serde_json::Value> {
        let text = fs::read_to_string(self.cluster.members[index].state_dir().join("member.json"))?;
        Ok(serde_json::from_str::<serde_json::Value>(&text)?["incarnation"].take())
    }

    fn name(&self, index: usize) -> &str {
        &self.cluster.members[index].name
    }
}

#[test]
fn standby_without_a_tablespace_seals_but_is_not_promoted() -> Result<()> {
    let mut hosts = Hosts::start(ClusterBuilder::new("volume-seal"))?;
    let (old, standby) = (hosts.primary, hosts.standby);
    set(
        &hosts.cluster,
        &["--member", hosts.name(standby), "failover_priority=2"],
    )?;
    let incarnation = hosts.incarnation(standby)?;
    // The standby stays synchronous, so the failover needs its seal.
    hosts.cluster.members[old].kill_daemon()?;
    hosts.cluster.members[standby].kill_host()?;
    hosts.cluster.members[old].kill_host()?;
    hosts.boot(standby, Some("space"))?;
    let new = hosts.cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    ensure!(new != standby, "the incomplete member was promoted");
    hosts.run(INSERT)?;
    hosts.boot(old, None)?;
    wait_sql(&hosts.cluster, old, ROWS, "2000")?;
    let name = hosts.name(standby);
    refused(&hosts.cluster, &["switchover", "--to", name, "--yes"], name)?;
    refused(&hosts.cluster, &["doctor"], "mount it")?;
    refused(&hosts.cluster, &["restart", name, "--yes"], "not mounted")?;
    hosts.mount(standby, "space")?;
    hosts.wait_rows("2000")?;
    ensure!(
        hosts.incarnation(standby)? == incarnation,
        "its data was replaced"
    );
    hosts.cluster.finish()
}

#[test]
fn primary_keeps_serving_when_every_member_loses_a_tablespace() -> Result<()> {
    let hosts = Hosts::start(ClusterBuilder::new("volume-shared"))?;
    let started = || {
        hosts
            .cluster
            .sql(hosts.primary, "SELECT pg_postmaster_start_time()::text")
    };
    let before = started()?;
    let standbys = [hosts.standby, 3 - hosts.primary - hosts.standby];
    hosts.unmount(hosts.primary, "space")?;
    wait_status(&hosts.cluster, "mount it", true)?;
    standbys
        .iter()
        .try_for_each(|standby| hosts.unmount(*standby, "space"))?;
    standbys
        .iter()
        .try_for_each(|standby| hosts.wait_stopped(*standby))?;
    hosts.run("CREATE TABLE elsewhere AS SELECT 1")?;
    ensure!(started()? == before);
    (0..3).try_for_each(|member| hosts.mount(member, "space"))?;
    hosts.wait_rows("1000")?;
    hosts.cluster.finish()
}

#[test]
fn standby_waits_for_each_volume_and_writes_nothing_to_the_mount_point() -> Result<()> {
    let mut hosts = Hosts::start(ClusterBuilder::new("volume-boot"))?;
    let standby = hosts.standby;
    let incarnation = hosts.incarnation(standby)?;
    for (volume, rows) in VOLUMES.into_iter().zip(["2000", "3000", "4000"]) {
        hosts.cluster.members[standby].kill_host()?;
        hosts.run(INSERT)?;
        hosts.boot(standby, Some(volume))?;
        hosts.wait_stopped(standby)?;
        refused(
            &hosts.cluster,
            &["reinit", hosts.name(standby), "--yes"],
            "not mounted",
        )?;
        hosts.mount(standby, volume)?;
        hosts.wait_rows(rows)?;
        hosts.cluster.ctl(&["wait", "--healthy"])?;
        let written: Vec<_> = hosts.mount_point(standby, volume).read_dir()?.collect();
        ensure!(written.is_empty(), "{written:?}");
    }
    ensure!(
        hosts.incarnation(standby)? == incarnation,
        "its data was replaced"
    );
    hosts.cluster.finish()
}

#[test]
fn primary_that_loses_any_volume_is_replaced_and_rejoins() -> Result<()> {
    let hosts = Hosts::start(ClusterBuilder::new("volume-primary"))?;
    for (volume, rows) in VOLUMES.into_iter().zip(["2000", "3000", "4000"]) {
        let old = hosts.cluster.wait_replicating(WAIT_TIMEOUT)?;
        std::os::unix::fs::chown(hosts.mount_point(old, "wal"), Some(0), None)?;
        hosts.unmount(old, volume)?;
        hosts.cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
        hosts.run(INSERT)?;
        hosts.wait_stopped(old)?;
        hosts.mount(old, volume)?;
        hosts.wait_rows(rows)?;
        hosts.cluster.ctl(&["wait", "--healthy"])?;
    }
    hosts.cluster.finish()
}

#[test]
fn changes_replayed_into_a_mount_point_are_replayed_again_or_reported() -> Result<()> {
    let hosts = Hosts::start(ClusterBuilder::new("volume-replay"))?;
    let (cluster, standby) = (&hosts.cluster, hosts.standby);
    let member = &cluster.members[standby];
    for has_restartpoint in [false, true] {
        let incarnation = hosts.incarnation(standby)?;
        hosts.settle(standby)?;
        member.stop_daemon()?;
        hosts.unmount(standby, "space")?;
        hosts.run(NEW_TABLE)?;
        wait_sql(cluster, standby, "SELECT n::text FROM new", "7")?;
        if has_restartpoint {
            hosts.restartpoint(standby)?;
        }
        member.continue_daemon()?;
        hosts.wait_stopped(standby)?;
        hosts.mount(standby, "space")?;
        if has_restartpoint {
            wait_status(cluster, "missed changes", true)?;
            cluster.ctl(&["reinit", &member.name, "--yes"])?;
        }
        wait_sql(cluster, standby, "SELECT n::text FROM new", "7")?;
        ensure!((hosts.incarnation(standby)? != incarnation) == has_restartpoint);
        hosts.run("DROP TABLE new")?;
        cluster.ctl(&["wait", "--healthy"])?;
    }
    hosts.cluster.finish()
}

#[test]
fn primary_that_wrote_wal_to_a_mount_point_is_not_started_again() -> Result<()> {
    let hosts = Hosts::start(ClusterBuilder::new("volume-wal"))?;
    let (cluster, old) = (&hosts.cluster, hosts.primary);
    // The bare mount point, as this process sees it, gets the segment that a backend would create.
    fs::write(
        hosts
            .mount_point(old, "wal")
            .join("000000020000000000000009"),
        "",
    )?;
    hosts.unmount(old, "wal")?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    hosts.mount(old, "wal")?;
    wait_status(cluster, "missed changes", true)?;
    cluster.ctl(&["reinit", hosts.name(old), "--yes"])?;
    hosts.wait_rows("1000")?;
    hosts.cluster.finish()
}

#[test]
fn paused_primary_without_a_tablespace_serves_but_is_no_source() -> Result<()> {
    let hosts = Hosts::start(ClusterBuilder::new("volume-source").repository())?;
    let (cluster, primary) = (&hosts.cluster, hosts.primary);
    hosts.settle(primary)?;
    cluster.ctl(&["pause", "--yes"])?;
    hosts.unmount(primary, "space")?;
    wait_status(cluster, "not mounted", true)?;
    refused(
        cluster,
        &["reinit", hosts.name(hosts.standby), "--yes"],
        "not mounted",
    )?;
    refused(
        cluster,
        &["backup", "create", "--member", hosts.name(primary)],
        "not mounted",
    )?;
    cluster.sql(primary, "CREATE TABLE elsewhere ()")?;
    hosts.mount(primary, "space")?;
    wait_status(cluster, "mount it", false)?;
    hosts.wait_rows("1000")?;
    hosts.cluster.finish_with(&["no-backup"])
}

#[test]
fn clone_needs_room_on_each_volume_and_fills_a_new_one_on_request() -> Result<()> {
    let mut hosts = Hosts::start(ClusterBuilder::new("volume-room"))?;
    let (standby, name) = (hosts.standby, hosts.name(hosts.standby).to_owned());
    // 120 MB, which is more than the data volume holds.
    hosts.run("CREATE TABLE big WITH (fillfactor = 10) TABLESPACE space AS SELECT repeat('x', 900) FROM generate_series(1, 15000)")?;
    hosts.cluster.members[standby].kill_host()?;
    let disk = hosts.disk(standby, "space");
    shell(
        &hosts.cluster.members[standby],
        &format!("rm -r {disk:?}/PG_*; mount -o remount,size=50m {disk:?}"),
    )?;
    let before = fingerprint(&hosts.disk(standby, "data").join("base"))?;
    hosts.boot(standby, None)?;
    wait_status(&hosts.cluster, &format!("clusterctl reinit {name}"), true)?;
    hosts
        .cluster
        .ctl(&["reinit", &name, "--yes", "--no-wait"])?;
    wait_status(&hosts.cluster, "bytes needed, 524", true)?;
    ensure!(fingerprint(&hosts.disk(standby, "data").join("base"))? == before);
    shell(
        &hosts.cluster.members[standby],
        &format!("mount -o remount,size=400m {disk:?}"),
    )?;
    // The next attempt would otherwise come after a minute.
    hosts.cluster.members[standby].kill_host()?;
    hosts.boot(standby, None)?;
    wait_sql(
        &hosts.cluster,
        standby,
        "SELECT count(*)::text FROM big",
        "15000",
    )?;
    hosts.cluster.finish()
}

#[test]
fn creating_and_dropping_tablespaces_raises_no_alarm() -> Result<()> {
    let hosts = Hosts::start(ClusterBuilder::new("volume-churn"))?;
    let location = hosts.mount_point(0, "space");
    hosts.run("DROP TABLE cold")?;
    for _ in 0..200 {
        hosts.cluster.sql(hosts.primary, "DROP TABLESPACE space")?;
        hosts.cluster.sql(
            hosts.primary,
            &format!("CREATE TABLESPACE space LOCATION '{}'", location.display()),
        )?;
    }
    hosts.run("DROP TABLESPACE space")?;
    hosts.unmount(hosts.primary, "space")?;
    hosts.run("CREATE TABLE cold ()")?;
    hosts.wait_rows("0")?;
    hosts.cluster.ctl(&["switchover", "--yes"])?;
    hosts.cluster.wait_replicating(WAIT_TIMEOUT)?;
    for member in &hosts.cluster.members {
        let log = fs::read_to_string(member.log())?;
        ensure!(
            !log.contains("missing or empty") && !log.contains("not mounted"),
            "{log}"
        );
    }
    hosts.cluster.finish()
}
