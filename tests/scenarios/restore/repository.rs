//! A repository that is absent or replaced is an error, and PostgreSQL keeps its WAL meanwhile.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{ROWS, Site, refusal};

/// Replaces the repository by an empty directory until archiving has failed and `meanwhile` has run.
fn unmount(site: &mut Site, meanwhile: impl FnOnce(&mut Site) -> Result<()>) -> Result<()> {
    let (path, volume) = (site.0.repository(), site.0.folder.join("volume"));
    site.0.wait_archived()?;
    fs::rename(&path, &volume)?;
    site.directory("repository")?;
    refusal(site.tool("list", &[]), "unmounted")?;
    meanwhile(site)?;
    site.insert(2)?;
    site.sql("SELECT pg_stat_reset_shared('archiver'); SELECT pg_switch_wal()")?;
    site.wait_true("SELECT failed_count > 0 FROM pg_stat_archiver")?;
    fs::remove_dir_all(&path)?;
    fs::rename(volume, path)?;
    site.insert(3)?;
    site.0.wait_archived()
}

#[test]
fn no_member_writes_to_an_unmounted_or_different_repository() -> Result<()> {
    let mut site = Site::start(ClusterBuilder::new("unmounted").repository())?;
    let primary = site.0.wait_replicating(WAIT_TIMEOUT)?;
    site.0.ctl(&["backup", "create"])?;
    site.insert(1)?;
    unmount(&mut site, |site| {
        site.0.members[primary].kill_host()?;
        site.0.wait_other_primary(primary, WAIT_TIMEOUT)?;
        site.0.members[primary].start()?;
        site.0.wait_replicating(WAIT_TIMEOUT)?;
        refusal(site.0.ctl(&["backup", "create"]), "unmounted")?;
        ensure!(!site.0.repository().join("repository.json").exists());
        site.tool("init", &[])?;
        wait_until("doctor to report it", WAIT_TIMEOUT, || {
            refusal(site.0.ctl(&["doctor"]), "another repository")
                .map(drop)
                .map_err(|error| error.to_string())
        })
    })?;

    let segment = site.current_segment()?;
    site.insert(4)?;
    site.0.wait_archived()?;
    let object = fs::read_dir(&segment)?.next().unwrap()?.path();
    assert_eq!(
        [&segment, &object].map(|path| path.metadata().unwrap().mode() & 0o777),
        [0o700, 0o600]
    );
    for stray in [
        segment.join("Thumbs.db"),
        object.with_extension("zst.bak"),
        segment.with_file_name(".nfs01"),
    ] {
        fs::write(stray, "stray")?;
    }
    let audit = site.tool("audit", &[])?;
    ensure!(audit.matches("stray file").count() == 3, "{audit}");
    assert_eq!(site.restored(&["--latest"], ROWS)?, "1,2,3,4");
    site.0.finish()
}

#[test]
fn a_configuration_that_cannot_be_stored_is_a_problem_until_it_is() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("unsaved"))?;
    let database = site.sql("SELECT system_identifier FROM pg_control_system()")?;
    let folder = site.0.repository().join(database).join("configuration");
    crate::hosts::eventually("the first configuration", || {
        Ok(fs::set_permissions(
            &folder,
            fs::Permissions::from_mode(0o500),
        )?)
    })?;
    site.0
        .ctl(&["settings", "set", "parameters.work_mem=9MB"])?;
    crate::hosts::eventually("doctor to report it", || {
        refusal(
            site.0.ctl(&["doctor"]),
            "would not restore the current settings",
        )
        .map(drop)
    })?;
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o700))?;
    site.0.finish()
}

#[test]
fn a_pgbackrest_stanza_is_not_recreated_in_an_empty_mount_point() -> Result<()> {
    let mut site = Site::backed_up(ClusterBuilder::new("unmounted-stanza").pgbackrest())?;
    site.insert(1)?;
    unmount(&mut site, |_| Ok(()))?;
    assert_eq!(site.restored(&["--latest"], ROWS)?, "1,2,3");
    site.0.finish()
}

#[test]
fn members_can_read_what_root_writes_below_a_mount_point_that_root_owns() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("root-pin"))?;
    fs::set_permissions(site.0.repository(), fs::Permissions::from_mode(0o770))?;
    std::os::unix::fs::chown(site.0.repository(), Some(0), None)?;
    let list = site.tool("list", &[])?;
    let mut pin = site.0.clients.command(&site.0.backup_program());
    pin.args([
        "pin",
        list.split_whitespace().next().unwrap(),
        "--why",
        "audit",
    ]);
    pin.args(site.0.repository_arguments());
    Host::run(pin)?;
    let audit = site.tool("audit", &[])?;
    ensure!(
        audit.contains("Point-in-time recovery is possible"),
        "{audit}"
    );
    site.0.finish()
}
