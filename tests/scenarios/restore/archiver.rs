//! The operator's own `archive_command` and `restore_command`.

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{ROWS, Site, refusal};

#[test]
fn custom_commands_run_only_under_an_epoch_and_survive_failover() -> Result<()> {
    let mut site = Site(ClusterBuilder::new("own-archiver").repository().make()?);
    let archive = site.directory("100% archive")?;
    let quoted = format!("'{}'", archive.display()).replace('%', "%%");
    // Like the example in PostgreSQL's manual, it refuses a file that exists.
    let commands = format!(
        "[postgres.parameters]\narchive_command = \"test ! -f {quoted}/%f && cp %p {quoted}/new && mv {quoted}/new {quoted}/%f\"\n\
         restore_command = \"cp {quoted}/%f %p\""
    );
    for member in 0..3 {
        site.0
            .edit_config(member, "[postgres.parameters]", &commands)?;
    }
    site.0.start_all()?;
    let primary = site.0.wait_replicating(WAIT_TIMEOUT)?;
    site.sql("CREATE TABLE kept (n int)")?;
    site.0.wait_archived()?;

    let standby = (primary + 1) % 3;
    let member = &site.0.members[standby];
    let mut command = member.host.command_as_postgres(&site.0.backup_program());
    command.args([
        "external",
        "archive",
        "--archive-command=true",
        "00000001.history",
        "--socket",
    ]);
    command.arg(member.state_dir().join("postgres/epoch.sock"));
    refusal(Host::run(command), "not the current primary")?;

    site.0.ctl(&[
        "settings",
        "set",
        "--member",
        &member.name,
        "nostream=true",
        "--yes",
    ])?;
    site.wait_true("SELECT count(*) = 1 FROM pg_stat_replication")?;
    site.insert(1)?;
    site.0.members[primary].kill_host()?;
    site.0.wait_other_primary(primary, WAIT_TIMEOUT)?;
    site.insert(2)?;
    site.0.wait_archived()?;
    wait_until("the rows from the archive", WAIT_TIMEOUT, || {
        match site.0.sql(standby, ROWS) {
            Ok(rows) if rows == ["1,2"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(
        site.0
            .sql(standby, "SHOW restore_command")?
            .concat()
            .contains("external restore")
    );
    site.0.finish_with(&["no-backup"])
}

#[test]
fn an_archiver_without_a_restore_command_gets_every_segment_once() -> Result<()> {
    let mut site = Site(ClusterBuilder::new("own-archiver-alone").make()?);
    let (archive, away) = (site.directory("archive")?, site.0.folder.join("away"));
    // It needs the user's home directory, and refuses a file that exists.
    let command = "test -d $HOME && test ! -f DIR/%f && cp %p DIR/new && mv DIR/new DIR/%f";
    let command = command.replace("DIR", &archive.to_string_lossy());
    let table = format!("[postgres.parameters]\narchive_command = \"{command}\"");
    for member in 0..3 {
        site.0
            .edit_config(member, "[postgres.parameters]", &table)?;
    }
    site.0.start_all()?;
    site.0.wait_replicating(WAIT_TIMEOUT)?;
    site.sql("CREATE TABLE kept (n int)")?;
    let segment = |site: &Site| {
        site.insert(1)?;
        site.sql("SELECT pg_walfile_name(pg_switch_wal() - 1)")
    };
    let archived = |name: &str| {
        wait_until(name, WAIT_TIMEOUT, || {
            archive.join(name).metadata().map_err(|it| it.to_string())
        })
    };
    let drained = "SELECT count(*) = 0 FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";

    // The former primary archives its last segment after its last report, so that is a duplicate.
    archived(&segment(&site)?)?;
    site.0.ctl(&["switchover", "--yes"])?;
    let primary = site.0.wait_replicating(WAIT_TIMEOUT)?;
    archived(&segment(&site)?)?;
    site.wait_true(drained)?;

    std::fs::rename(&archive, &away)?;
    let late = [segment(&site)?, segment(&site)?];
    site.insert(2)?;
    site.0.members[primary].kill_host()?;
    site.0.wait_other_primary(primary, WAIT_TIMEOUT)?;
    std::fs::rename(&away, &archive)?;
    for name in late {
        archived(&name)?;
    }
    site.wait_true(drained)?;
    site.0.finish_with(&["no-backup", "archive-command"])
}
