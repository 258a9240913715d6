//! The archive position of a primary.

use cluster_core::{Epoch, Lsn, TimelineId};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::place::{Server, on_every_major};

#[test]
fn a_history_file_counts_as_waiting_behind_a_partial_segment() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        let timeline = async || {
            let archiver = a.postgres.sessions().archiver().await?;
            let position = archiver.position(Epoch(1), Lsn::ZERO, "");
            anyhow::Ok(position.map(|it| it.timeline))
        };
        // Only this test may change the status files.
        if let Some(archiver) = a.postgres.sessions().archiver().await?.pid {
            kill(Pid::from_raw(archiver), Signal::SIGSTOP)?;
        }
        let status = a.data_dir().join("pg_wal/archive_status");
        for file in status.read_dir()? {
            std::fs::remove_file(file?.path())?;
        }
        std::fs::write(status.join("000000010000000000000001.partial.ready"), "")?;
        assert_eq!(timeline().await?, Some(Some(TimelineId(2))));
        std::fs::write(status.join("00000002.history.ready"), "")?;
        assert_eq!(timeline().await?, Some(None));
        Ok(())
    });
}
