//! Runs `pg_upgrade`.

use std::fs;
use std::path::Path;

use cluster_backup::wal::wal_reader::{self, Segments};
use cluster_core::features::restore::state::tablespace::work_dir;
use cluster_core::features::settings::secrets::mask_message;
use cluster_core::features::upgrade::state::Converted;
use cluster_host::pid_file::PID_FILE;
use cluster_host::{files, shell};
use walkdir::WalkDir;

use super::{NO_WORKERS, SLOT, package, refusal, text};
use crate::datadir::state::STANDBY_SIGNAL;
use crate::datadir::tree::{relink, remove_tree};
use crate::session::superuser_options;
use crate::{DataDir, Error, Major, Postgres, Tools, durable_file};

/// For both servers. Versions before 17.6 cannot migrate slots under a limit on retained WAL.
const SERVER_OPTIONS: &str = "-c max_slot_wal_keep_size=-1 -c archive_mode=off -c ssl=off \
    -c logging_collector=off -c log_destination=stderr";
/// The old server's checkpoints must not remove WAL that the archive or a standby lacks.
const OLD_SERVER_OPTIONS: &str = "-c wal_keep_size=1TB";

impl Postgres {
    /// Creates the empty new database, while the primary still serves.
    ///
    /// # Errors
    /// `initdb` failed.
    pub async fn prepare_upgrade(&self, to: Major) -> Result<(), Error> {
        self.discard_upgraded(false).await?;
        let (new, staged) = (self.tools_of(to).await?, self.data().upgraded_path());
        self.init_like_current(&new, &staged).await?;
        self.data().include_manual_start_conf(&staged)?;
        // Flush it now instead of during the outage.
        new.run(
            "initdb",
            vec!["--sync-only".to_owned(), text(&staged)],
            None,
        )
        .await?;
        Ok(())
    }

    /// Converts the stopped primary's data into the prepared database, and writes the package for the
    /// standbys. The two directories share their relation files unless `copies` is set.
    ///
    /// # Errors
    /// The old directory is then intact once [`Postgres::discard_upgraded`] has run.
    pub async fn convert(&self, to: Major, copies: bool) -> Result<Converted, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let (new, staged) = (self.tools_of(to).await?, self.data().upgraded_path());
        let old = self.control().read().await?;
        let config = self.upgrade_dir().join("postgresql.conf");
        durable_file::replace(&config, self.upgrade_config()?.as_bytes(), self.owner())?;
        let config = shell::quote(&text(&config));
        let hba = shell::quote(&text(&self.upgrade_dir().join("pg_hba.conf")));
        let options = [
            format!("--old-options=-c hba_file={hba}"),
            format!("--old-options={SERVER_OPTIONS} {OLD_SERVER_OPTIONS} -c config_file={config}"),
            format!("--socketdir={}", self.upgrade_dir().display()),
        ];
        let data = self.data().clone();
        let before = durable_file::blocking(move || package::OldFiles::of(&data)).await??;
        self.data().add_hba_barrier()?;
        durable_file::remove(&self.data().join(STANDBY_SIGNAL))?;
        self.run_pg_upgrade(&new, &staged, &options).await?;
        self.data().reenable()?;
        // The new database would assign the same transaction IDs again.
        if self.control().read().await?.next_xid != old.next_xid {
            return Err(refusal(
                "a transaction wrote to the database while pg_upgrade ran",
            ));
        }

        let control = new.control_data_in(&staged).await?;
        let segments = Segments {
            directory: staged.join("pg_wal"),
            timeline: control.checkpoint_timeline,
            size: control.wal_segment_bytes,
        };
        let data = self.data().clone();
        let end = durable_file::blocking(move || {
            let manifest = package::Manifest::of(&data, &before, old.checkpoint)?;
            data.stage_tablespaces()?;
            package::write(&data, &manifest)?;
            if copies {
                manifest
                    .new_files()
                    .try_for_each(|name| unshare(&staged.join(name), &data))?;
            }
            let end = wal_reader::end_of_wal(&segments, control.checkpoint);
            let end = end.map_err(|error| refusal(error.to_string()))?;
            end.ok_or_else(|| refusal("the new database has no valid checkpoint"))
        });
        let end = end.await??;
        self.finish_upgraded(&new).await?;
        Ok(Converted {
            system_identifier: control.system_identifier,
            end,
        })
    }

    /// Runs `pg_upgrade --link` from the data directory to `target`.
    pub(super) async fn run_pg_upgrade(
        &self,
        new: &Tools,
        target: &Path,
        options: &[String],
    ) -> Result<(), Error> {
        let directory = self.upgrade_dir();
        let session = superuser_options(self.major(), std::time::Duration::ZERO);
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        let mut args = vec![
            format!("--old-bindir={}", self.tools().binaries.dir().display()),
            format!("--new-bindir={}", new.binaries.dir().display()),
            format!("--old-datadir={}", self.options().data_dir.display()),
            format!("--new-datadir={}", target.display()),
            format!("--username={}", self.options().superuser),
            format!("--old-options={NO_WORKERS}"),
            format!("--new-options={SERVER_OPTIONS} {NO_WORKERS}"),
            format!("--jobs={jobs}"),
            "--link".to_owned(),
        ];
        if new.binaries.major().upgrades_without_sync() {
            args.push("--no-sync".to_owned());
        }
        args.extend_from_slice(options);
        let env = [("PGOPTIONS", session.as_str())];
        let result = new.run_in(&directory, &env, "pg_upgrade", args);
        result.await.map_err(|error| {
            // Its output only names the files that have the details.
            let reports = [directory.clone(), target.join("pg_upgrade_output.d")];
            let details = reports.iter().flat_map(|path| details_in(path));
            // A check learns that the old server is running by failing to start it.
            let is_check = options.iter().any(|option| option == "--check");
            let details = details.filter(|line| !(is_check && line.contains(PID_FILE)));
            let details: Vec<String> = details.take(6).collect();
            refusal(format!("{error} {}", details.join("; ")).trim_end())
        })
    }
}

/// The objects that a check of `pg_upgrade` has listed, and the errors in its logs.
fn details_in(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in WalkDir::new(directory).max_depth(3).into_iter().flatten() {
        let is_list = entry.path().extension().is_some_and(|it| it == "txt");
        if is_list || entry.path().extension().is_some_and(|it| it == "log") {
            let content = files::read_lossy(entry.path()).unwrap_or_default();
            let is_error = |line: &&str| line.contains("ERROR: ") || line.contains("FATAL: ");
            let lines = content.lines().filter(|line| is_list || is_error(line));
            found.extend(lines.take(4).map(|line| mask_message(line.trim())));
        }
    }
    found
}

/// Replaces a hard link by a copy, which is a reflink where the file system supports that.
fn unshare(path: &Path, data: &DataDir) -> Result<(), Error> {
    let copy = path.with_extension("copy");
    fs::copy(path, &copy)
        .and_then(|_| data.owner.chown(&copy))
        .and_then(|()| fs::rename(&copy, path))
        .map_err(Error::file("copy", path))
}

impl DataDir {
    /// Moves the new version's directory in each tablespace out of the old one's way.
    fn stage_tablespaces(&self) -> Result<(), Error> {
        let mut moved = Vec::new();
        for path in self.new_version_dirs()? {
            let Some((home, name)) = path.parent().zip(path.file_name()) else {
                continue;
            };
            let slot = work_dir(home, SLOT.as_str());
            remove_tree(&slot)?;
            durable_file::make_directory(&slot, self.owner)?;
            fs::rename(&path, slot.join(name)).map_err(Error::file("move", &path))?;
            moved.push((home.to_owned(), slot));
        }
        relink(&self.upgraded_path(), &moved)
    }
}
