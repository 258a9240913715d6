//! A data directory that an interrupted operation left without `standby.signal` does not start.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_core::TimelineId;

use crate::interrupted::{HeldTool, kill_when};
use crate::place::{LIMIT, Server, on_every_major, os_user};

/// Whether `pg_ctl start` leaves a running server, with a configuration file that knows nothing of
/// clusterd, or `pg_ctl restart` does with the options of the last start.
fn starts_by_hand(bin: &Path, server: &Server, data: &Path) -> Result<bool> {
    let (config, log) = (server.path().join("manual.conf"), data.join("manual.log"));
    let directory = data.display();
    let text = format!(
        "listen_addresses = ''\nunix_socket_directories = '{directory}'\nhot_standby = off\n"
    );
    std::fs::write(&config, text)?;
    let pg_ctl = |arguments: &[&str]| {
        let mut command = Command::new("runuser");
        command
            .args(["-u", &os_user(), "--"])
            .arg(bin.join("pg_ctl"));
        command.arg("-D").arg(data).arg("-l").arg(&log);
        command.args(arguments).current_dir("/").output()
    };
    let options = format!("--config-file={}", config.display());
    // In PostgreSQL 18, `start` also succeeds if a server that was shut down in recovery exits at once.
    pg_ctl(&["-w", "-o", &options, "start"])?;
    if !pg_ctl(&["status"])?.status.success() {
        pg_ctl(&["-w", "restart"])?;
    }
    let has_started = pg_ctl(&["status"])?.status.success();
    if has_started {
        pg_ctl(&["-w", "-m", "fast", "stop"])?;
    } else {
        let log = std::fs::read_to_string(&log)?;
        ensure!(
            log.contains("postmaster.opts") || log.contains("start-this-server-with-clusterd"),
            "failed for another reason: {log}"
        );
    }
    Ok(has_started)
}

#[test]
fn interrupted_promotion_blocks_a_manual_start_and_a_complete_one_does_not() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.stop().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        let query = "SELECT pid::int8 FROM pg_stat_activity WHERE backend_type = 'startup'";
        let startup = i32::try_from(a.number(query).await?)?;
        a.arm(2).await?;
        let signal = a.data_dir().join("standby.signal");
        let killer = kill_when(startup, move || !signal.exists()).await;
        ensure!(a.promote_armed(2, 3, LIMIT).await.is_err());
        killer.await??;
        a.crash().await?;
        ensure!(!starts_by_hand(&bin, &a, &a.data_dir())?);

        a.start().await?;
        a.wait_end_of_wal().await?;
        a.promote(3, 4).await?;
        ensure!(a.data_dir().join("postmaster.opts").is_file());
        a.stop().await?;
        // The way back to an unmanaged server, and to pg_upgrade.
        std::fs::remove_file(a.data_dir().join("standby.signal"))?;
        ensure!(starts_by_hand(&bin, &a, &a.data_dir())?);
        Ok(())
    });
}

#[test]
fn interrupted_start_as_the_primary_blocks_a_manual_start() {
    on_every_major(|bin| async move {
        let tool = HeldTool::new(&bin, "postgres", "config_file=")?;
        let a = Server::new(tool.bin(), "a").await?;
        a.bootstrap().await?;
        a.run("CREATE UNLOGGED TABLE t AS SELECT 1 AS i").await?;
        a.stop().await?;
        // By then the postmaster has written its options, and recovery has yet to look for the signal.
        let pid_file = a.data_dir().join("postmaster.pid");
        let killer = tool.kill_next_run(move || {
            std::fs::read_to_string(&pid_file).is_ok_and(|text| text.contains("starting"))
        })?;
        ensure!(a.start_primary(&a.inputs(), 2).await.is_err());
        killer.await??;
        a.crash().await?;
        ensure!(!a.postgres.data().has_standby_signal());
        ensure!(
            !starts_by_hand(&bin, &a, &a.data_dir())?,
            "a second primary"
        );

        a.start_primary(&a.inputs(), 3).await?;
        ensure!(a.number("SELECT count(*) FROM t").await? == 1);
        ensure!(a.postgres.data().has_standby_signal());
        let options = std::fs::read_to_string(a.data_dir().join("postmaster.opts"))?;
        ensure!(options.contains("\"-D\""), "{options}");
        a.stop().await?;
        std::fs::remove_file(a.data_dir().join("standby.signal"))?;
        ensure!(starts_by_hand(&bin, &a, &a.data_dir())?);
        Ok(())
    });
}

/// The source of a standby cluster may be an unmanaged server, which has no `standby.signal`.
#[test]
fn interrupted_rewind_from_an_unmanaged_source_blocks_a_manual_start() {
    on_every_major(|bin| async move {
        let tool = HeldTool::new(&bin, "pg_rewind", "--target-pgdata")?;
        let (a, b, promotion) = crate::rewind::diverged(tool.bin()).await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.stop().await?;
        std::fs::remove_file(b.data_dir().join("standby.signal"))?;
        let label = a.data_dir().join("backup_label");
        let killer =
            tool.kill_next_run(move || label.metadata().is_ok_and(|file| file.len() > 0))?;
        let upstream = b.upstream(&a, 2);
        ensure!(
            a.postgres
                .rewind(&upstream, &[TimelineId(2)], promotion.fork)
                .await
                .is_err()
        );
        killer.await??;
        ensure!(!a.data_dir().join("standby.signal").exists());
        ensure!(!starts_by_hand(&bin, &a, &a.data_dir())?);
        Ok(())
    });
}
