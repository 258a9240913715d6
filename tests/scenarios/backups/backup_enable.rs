//! Every member gets the same backup configuration, without an edit of its config file.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Leaves only `binary` in `[backup]`.
fn unconfigure(cluster: &Cluster, member: usize) -> Result<()> {
    let file = cluster.members[member].config_file();
    let text = fs::read_to_string(&file)?;
    let is_kept =
        |line: &&str| !line.starts_with("repository =") && !line.starts_with("credentials =");
    write_private(
        &file,
        &text.lines().filter(is_kept).collect::<Vec<_>>().join("\n"),
    )
}

fn start_unconfigured(builder: ClusterBuilder) -> Result<(Cluster, usize)> {
    let cluster = builder.start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    Ok((cluster, primary))
}

fn eventually<T>(what: &str, attempt: impl Fn() -> Result<T>) -> Result<T> {
    wait_until(what, WAIT_TIMEOUT, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}

fn refused(cluster: &Cluster, arguments: &[&str], text: &str) -> Result<()> {
    let error = cluster.ctl(arguments).err().context("it succeeded")?;
    ensure!(format!("{error:#}").contains(text), "{error:#}");
    Ok(())
}

fn replace(cluster: &mut Cluster, member: usize) -> Result<()> {
    cluster.members[member].wipe_disk()?;
    cluster.members[member].start()?;
    let name = &cluster.members[member].name;
    eventually("the replacement", || {
        cluster.ctl(&["members", "replace", name, "--yes"])
    })?;
    wait_archiving(cluster, member, true)
}

fn wait_archiving(cluster: &Cluster, member: usize, archives: bool) -> Result<()> {
    eventually("archive_command", || {
        let command = cluster.sql(member, "SHOW archive_command")?.concat();
        ensure!(command.contains(" push ") == archives, "{command}");
        Ok(())
    })
}

/// Promotes `member`, and restores a commit that only it can have archived.
fn require_restorable_from(cluster: &Cluster, member: usize) -> Result<()> {
    eventually("doctor to pass", || cluster.ctl(&["doctor"]))?;
    cluster.ctl(&["switchover", "--to", &cluster.members[member].name, "--yes"])?;
    cluster.sql(member, "CREATE TABLE kept AS SELECT 'yes' AS answer")?;
    cluster.wait_archived()?;
    let copy = cluster.restore("copy", &["--latest"])?;
    assert_eq!(copy.sql("SELECT answer FROM kept")?, ["yes"]);
    copy.remove()
}

#[test]
fn one_command_enables_backups_that_a_replaced_host_continues() -> Result<()> {
    let (mut cluster, primary) = start_unconfigured(ClusterBuilder::standard("enable"))?;
    let location = cluster.repository().display().to_string();
    let enable = ["backup", "enable", &location];
    cluster.close_repository()?;
    refused(&cluster, &enable, "chown -R postgres")?;
    cluster.open_repository()?;
    cluster.ctl(&["backup", "enable", &location, "--dry-run"])?;
    assert_eq!(fs::read_dir(&location)?.count(), 0);

    cluster.ctl(&["settings", "set", "prune_schedule=weekly sat 03:00"])?;
    cluster.ctl(&enable)?;
    let status = cluster.ctl(&["status"])?;
    ensure!(status.contains("all commits up to"), "{status}");
    cluster.ctl(&enable)?;
    assert_eq!(cluster.primaries(), [primary]);
    let backups = cluster.ctl(&["backup", "list", "-o", "tsv"])?;
    ensure!(backups.lines().count() == 2, "{backups}");
    let settings = cluster.ctl(&["settings", "show"])?;
    ensure!(
        settings.contains("weekly sat 03:00") && settings.contains("verify_schedule"),
        "{settings}"
    );
    cluster.wait_test_restore()?;
    let rollback = cluster.ctl(&["settings", "rollback", "0", "--dry-run"])?;
    ensure!(rollback.contains("backup_repository is kept"), "{rollback}");

    // Members can use what root initializes, but the change needs a confirmation.
    let other = cluster.folder.join("by-root/other").display().to_string();
    let mut init = cluster.clients.command(&cluster.backup_program());
    init.args(["init", "--repository", &other]);
    Host::run(init)?;
    assert_ne!(fs::metadata(format!("{other}/repository.json"))?.uid(), 0);
    refused(&cluster, &["backup", "enable", &other], "--yes")?;

    let standby = (primary + 1) % 3;
    replace(&mut cluster, standby)?;
    require_restorable_from(&cluster, standby)?;
    cluster.ctl(&["backup", "disable", "--yes"])?;
    wait_archiving(&cluster, standby, false)?;
    eventually("doctor to pass", || cluster.ctl(&["doctor"]))?;
    cluster.finish()
}

#[test]
fn with_config_files_a_new_host_inherits_and_a_difference_is_reported() -> Result<()> {
    let mut cluster = ClusterBuilder::new("inherits").repository().start()?;
    let standby = (cluster.wait_replicating(WAIT_TIMEOUT)? + 1) % 3;
    cluster.ctl(&["backup", "create"])?;
    let reports = |text| eventually(text, || refused(&cluster, &["doctor"], text));

    let database = cluster.sql(
        standby,
        "SELECT system_identifier::text FROM pg_control_system()",
    )?;
    let folder = cluster.repository().join(database.concat());
    fs::set_permissions(&folder, Permissions::from_mode(0o500))?;
    reports("could not write to")?;
    fs::set_permissions(&folder, Permissions::from_mode(0o700))?;

    let reload = ["reload", &cluster.members[standby].name];
    let stream = "[backup]\nstream_interval = \"1s\"";
    cluster.edit_config(standby, "[backup]", stream)?;
    cluster.ctl(&reload)?;
    reports("stream_interval")?;
    cluster.edit_config(standby, stream, "[backup]")?;
    unconfigure(&cluster, standby)?;
    cluster.ctl(&reload)?;
    reports("this member has none")?;

    replace(&mut cluster, standby)?;
    require_restorable_from(&cluster, standby)?;
    cluster.finish()
}

#[test]
fn credentials_reach_the_members_but_not_the_settings() -> Result<()> {
    let (mut cluster, primary) =
        start_unconfigured(ClusterBuilder::standard("enable-s3").object_store())?;
    let store = cluster.repository_arguments();
    let enable = [
        "backup",
        "enable",
        &store[1],
        "--credentials",
        &store[3],
        "--yes",
    ];
    cluster.ctl(&enable)?;
    let settings = cluster.ctl(&["settings", "show"])?;
    ensure!(settings.contains("aws_endpoint="), "{settings}");
    for text in [
        settings,
        cluster.ctl(&["audit", "list"])?,
        cluster.ctl(&["history"])?,
    ] {
        ensure!(!text.contains("only-for-tests"), "{text}");
    }
    cluster.wait_test_restore()?;

    let standby = (primary + 1) % 3;
    replace(&mut cluster, standby)?;
    eventually("the remedy", || {
        refused(&cluster, &["doctor"], "--credentials FILE")
    })?;
    cluster.ctl(&enable)?;
    require_restorable_from(&cluster, standby)?;
    cluster.finish()
}
