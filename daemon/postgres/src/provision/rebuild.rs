//! Replaces a standby's data with a copy made from the backup repository or by `clone_command`.
//!
//! As with a clone, the old directories are kept, and an interrupted step leaves nothing that could
//! be started.

use std::fs::{File, TryLockError};
use std::path::PathBuf;
use std::time::Duration;

use cluster_core::TimelineId;
use cluster_core::features::restore::state::tablespace::tablespace_of;

use crate::conf::conninfo;
use crate::datadir::restore::remove_restore_artifacts;
use crate::datadir::state::AUTO_CONF;
use crate::datadir::swap::{CLONE, SwapDir};
use crate::datadir::tablespaces;
use crate::datadir::tree::remove_tree;
use crate::options::Upstream;
use crate::{DataDir, Error, Postgres, durable_file};

const LOCK_INTERVAL: Duration = Duration::from_millis(50);

/// Where a copy from the repository is staged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebuildTarget {
    /// The staging data directory.
    pub directory: PathBuf,
    /// The arguments for tablespaces and existing data of `clusterd-backup rebuild`.
    pub arguments: Vec<String>,
}

impl DataDir {
    /// Waits for the exit of a cancelled `clusterd-backup rebuild`, which locks the staging directory.
    pub(crate) async fn wait_for_rebuild(&self) {
        let staging = SwapDir::of(&self.options.data_dir).staging;
        while File::open(&staging)
            .is_ok_and(|dir| matches!(dir.try_lock(), Err(TryLockError::WouldBlock)))
        {
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
    }

    /// Where to stage the copy that [`Postgres::activate_rebuilt`] activates.
    ///
    /// # Errors
    /// A file operation failed.
    pub fn rebuild_target(&self) -> Result<RebuildTarget, Error> {
        Ok(RebuildTarget {
            directory: self.data_swap_dir()?.staging,
            arguments: self.rebuild_arguments(CLONE),
        })
    }
}

impl Postgres {
    /// Stages a copy with `postgres.clone_command`, which gets the same arguments as under Patroni.
    /// Returns the copy's timeline.
    ///
    /// # Errors
    /// The command failed, or its result is not a recoverable copy with the system identifier
    /// `database`.
    pub async fn copy_by_command(
        &self,
        upstream: &Upstream,
        database: Option<u64>,
    ) -> Result<TimelineId, Error> {
        let options = self.options();
        let staging = self.data().data_swap_dir()?.staging;
        {
            let _lock = self.inner.change_lock.lock().await;
            // A tool started by an earlier daemon process would write to the same directory.
            self.tools().cancel().await?;
            self.data().wait_for_rebuild().await;
            remove_tree(&staging)?;
            durable_file::make_directory(&staging, self.owner())?;
            self.config().write_passfile()?;
        }
        let Some((program, leading_args)) = options.clone_command.split_first() else {
            let why = "postgres.clone_command is not set".to_owned();
            return Err(Error::InvalidCopy { why });
        };
        let extra_args = [
            format!("--scope={}", options.bootstrap.cluster),
            "--role=replica".to_owned(),
            format!("--datadir={}", staging.display()),
            format!(
                "--connstring={}",
                conninfo::basebackup(options, self.major(), upstream)
            ),
        ];
        let arguments = leading_args.iter().cloned().chain(extra_args).collect();
        tracing::info!(program, "running postgres.clone_command");
        self.tools()
            .run_program("clone_command", program.into(), arguments, None)
            .await?;
        let control = self.tools().control_data_in(&staging).await?;
        let found = control.system_identifier;
        if let Some(wanted) = database.filter(|wanted| *wanted != found) {
            return Err(Error::WrongSystemIdentifier { found, wanted });
        }
        // Without `backup_label`, a copy of a running server does not show where recovery must
        // start.
        let is_recoverable =
            staging.join("backup_label").is_file() || control.state.starts_with("shut down");
        if !is_recoverable {
            let why = "it was taken from a running server and has no backup_label".to_owned();
            return Err(Error::InvalidCopy { why });
        }
        durable_file::remove(&staging.join("recovery.signal"))?;
        Ok(control.checkpoint_timeline)
    }

    /// Makes the staged copy this member's data. The caller then assigns a new incarnation and
    /// starts it as a standby.
    ///
    /// # Errors
    /// The server is running, or a file operation failed.
    pub async fn activate_rebuilt(&self) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        self.tools().cancel().await?;
        self.volumes().require_mounts().await?;
        let mut dirs = self.data().clone_dirs()?;
        // A copy made by `clone_command` may link to tablespace directories of its own.
        let linked = tablespaces::linked(&dirs.data.staging)?;
        dirs.tablespaces
            .retain(|dir| !linked.contains(&dir.current));
        for home in linked
            .iter()
            .filter_map(|target| tablespace_of(target, CLONE))
        {
            if !dirs.tablespaces.iter().any(|dir| dir.current == home) {
                dirs.tablespaces.push(SwapDir::inside(home.to_owned()));
            }
        }
        for dir in &dirs.tablespaces {
            // An earlier attempt may have staged a tablespace that this copy does not have.
            if !linked.contains(&dir.staging) {
                remove_tree(&dir.staging)?;
            }
            durable_file::make_directory(&dir.staging, self.owner())?;
        }
        let copy = &dirs.data.staging;
        remove_restore_artifacts(copy)?;
        // `ALTER SYSTEM` settings belong to the member, not to the backup.
        let auto_conf =
            durable_file::read(&self.data().latest_data().join(AUTO_CONF))?.unwrap_or_default();
        durable_file::write(&copy.join(AUTO_CONF), auto_conf.as_bytes(), self.owner())?;
        if let Some(wal) = &dirs.wal {
            remove_tree(&wal.staging)?;
            self.data().move_wal_out(copy, &wal.staging)?;
        }
        self.activate_staged(&dirs)
    }
}
