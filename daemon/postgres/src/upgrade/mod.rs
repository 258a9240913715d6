//! Builds the data directory of a new major version beside the old one, and changes the binaries.
//!
//! The result has the form of a restored copy, so the same steps move it into place and back.

mod afterwards;
mod carry_over;
pub(crate) mod check;
mod convert;
mod package;
mod rehearsal;

use std::fs;
use std::path::{Path, PathBuf};

use cluster_backup::local::{layout, volume};
use cluster_core::features::restore::state::tablespace::work_dir;
use cluster_host::files;
use cluster_host::installation::{self, VERSION_FILE};
use cluster_host::pid_file::PID_FILE;

use crate::conf::conf_file;
use crate::conf::config_files::unmanaged_auto_conf;
use crate::datadir::control_data::RECOVERY_PARAMETERS;
use crate::datadir::slot::DataDirSlot;
use crate::datadir::start_barrier::is_hba_barrier;
use crate::datadir::state::{AUTO_CONF, STANDBY_SIGNAL};
use crate::datadir::tablespaces;
use crate::datadir::tree::remove_tree;
use crate::slots::parameters::PLUGINS;
use crate::{DataDir, Error, Major, Postgres, Tools, durable_file, limits};

const SLOT: DataDirSlot = DataDirSlot::Upgraded;
const CONTROL_FILE: &str = "global/pg_control";
/// The name that `pg_upgrade --link` gives the old control file, so that the old server cannot start.
const DISABLED_CONTROL_FILE: &str = "global/pg_control.old";

/// The parameters that a server needs in order to hold this database, besides those of recovery and
/// of extensions.
const STRUCTURAL: &[&str] = &[
    "dynamic_library_path",
    "extension_control_path",
    "max_active_replication_origins",
    "max_replication_slots",
    "shared_preload_libraries",
    "track_commit_timestamp",
    "wal_level",
];

const CLUSTER_LOCALE: &str = "SELECT pg_encoding_to_char(encoding)::text, datcollate::text, \
    datctype::text FROM pg_database WHERE datname = 'template0'";

fn refusal(why: impl Into<String>) -> Error {
    Error::Upgrade { why: why.into() }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// For every server that an upgrade starts. `pg_upgrade` stops autovacuum, but not the workers of
/// extensions or, before version 17, of subscriptions. They would write rows with transaction IDs that
/// the new database assigns again, and that no standby receives.
const NO_WORKERS: &str = "--max_worker_processes=0";

impl Postgres {
    /// The programs of another major version.
    async fn tools_of(&self, major: Major) -> Result<Tools, Error> {
        let binaries = self.inner.installations.open(major, self.owner()).await?;
        Ok(self.tools().using(binaries))
    }

    /// Whether a server of this major version is installed.
    pub fn has_binaries(&self, major: Major) -> bool {
        self.inner.installations.find(major).is_some()
    }

    /// Runs the binaries of `major` from now on. The data directory must have that version, or be empty.
    ///
    /// # Errors
    /// They are not installed, or the server is running.
    pub async fn use_binaries(&self, major: Major) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let tools = self.tools_of(major).await?;
        // The state files of slots differ between versions.
        self.slots().mark_copies(&[], &[])?;
        self.slots().clear_staged()?;
        self.tools().binaries.replace(&tools.binaries);
        Ok(())
    }

    /// The private directory for the sockets, configuration and reports of an upgrade.
    fn upgrade_dir(&self) -> PathBuf {
        self.state_dir().join("upgrade")
    }

    /// The configuration file of a server that only an upgrade uses.
    fn upgrade_config(&self) -> Result<String, Error> {
        let mut all = self.config().current_parameters();
        all.extend(conf_file::parse(&unmanaged_auto_conf(
            &self.options().data_dir,
        )?));
        all.retain(|name, _| {
            STRUCTURAL.contains(&name.as_str())
                || RECOVERY_PARAMETERS.iter().any(|(known, _)| known == name)
                || name.contains('.')
        });
        let (directory, owner) = (self.upgrade_dir(), self.owner());
        durable_file::make_directory(&directory, owner)?;
        let (hba, ident) = (
            directory.join("pg_hba.conf"),
            directory.join("pg_ident.conf"),
        );
        // The only socket is in the private directory.
        durable_file::replace(&hba, b"local all all trust\n", owner)?;
        durable_file::replace(&ident, b"", owner)?;
        let fixed = [
            ("hba_file", text(&hba)),
            ("ident_file", text(&ident)),
            ("listen_addresses", String::new()),
            ("unix_socket_directories", text(&directory)),
            ("wal_log_hints", "on".to_owned()),
        ];
        all.extend(fixed.map(|(name, value)| (name.to_owned(), value)));
        Ok(conf_file::render(&all))
    }

    /// Creates an empty database of the new version that matches the running server.
    async fn init_like_current(&self, new: &Tools, path: &Path) -> Result<(), Error> {
        let control = self.control().read().await?;
        let locale = self
            .sessions()
            .query_one(limits::STATEMENT, CLUSTER_LOCALE, &[]);
        let locale = locale.await?;
        let mut args = vec![
            format!("--pgdata={}", path.display()),
            format!("--username={}", self.options().superuser),
            format!("--wal-segsize={}", control.wal_segment_bytes >> 20),
            format!("--encoding={}", locale.get::<_, String>(0)),
            format!("--locale={}", locale.get::<_, String>(2)),
            format!("--lc-collate={}", locale.get::<_, String>(1)),
            "--auth-local=peer".to_owned(),
            "--auth-host=scram-sha-256".to_owned(),
            "--no-sync".to_owned(),
        ];
        if control.has_checksums {
            args.push("--data-checksums".to_owned());
        } else if new.binaries.major().enables_checksums() {
            args.push("--no-data-checksums".to_owned());
        }
        new.run("initdb", args, Some(limits::INITDB)).await?;
        let mut config = self.upgrade_config()?;
        if let Some(plugins) = self.plugins_for_upgrade(new).await? {
            config += &conf_file::render(&[(PLUGINS.to_owned(), plugins)].into());
        }
        durable_file::replace(&path.join(AUTO_CONF), config.as_bytes(), self.owner())
    }

    /// Completes the new data directory with this member's own files, and makes it durable.
    async fn finish_upgraded(&self, new: &Tools) -> Result<(), Error> {
        let obsolete = self.obsolete_parameters(new).await?;
        let data = self.data().clone();
        durable_file::blocking(move || {
            let staged = data.upgraded_path();
            data.carry_over(&staged)?;
            data.export_imported(&staged, &obsolete)?;
            durable_file::replace(&staged.join(STANDBY_SIGNAL), b"", data.owner)?;
            let mut volumes = tablespaces::linked(&staged)?.into_iter().chain([staged]);
            volumes.try_for_each(|path| volume::sync(&path).map_err(Error::file("sync", &path)))
        })
        .await?
    }

    /// Removes the new data directory, and repairs what an interrupted `pg_upgrade` left.
    ///
    /// # Errors
    /// A file operation failed.
    pub async fn discard_upgraded(&self, has_converted: bool) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.tools().cancel().await?;
        let data = self.data().clone();
        self.stop_private_server(&data.upgraded_path()).await?;
        if has_converted {
            self.kill("pg_upgrade was interrupted").await?;
            data.reenable()?;
        }
        let directory = self.upgrade_dir();
        durable_file::blocking(move || data.drop_upgraded().and_then(|()| remove_tree(&directory)))
            .await?
    }

    /// Stops a server that was left running in a directory of the upgrade.
    async fn stop_private_server(&self, path: &Path) -> Result<(), Error> {
        if path.join(PID_FILE).exists() {
            // This fails if the file is stale.
            let args = ["stop", "--mode=immediate", "--pgdata", &text(path)];
            self.tools().read("pg_ctl", &args).await?;
        }
        Ok(())
    }

    /// Makes the new directory the data directory. The previous contents must have been moved away.
    ///
    /// # Errors
    /// The directory is missing, or a file operation failed.
    pub async fn activate_upgraded(&self) -> Result<(), Error> {
        self.activate(SLOT).await?;
        remove_tree(&self.data().package_path())
    }
}

impl DataDir {
    fn upgraded_path(&self) -> PathBuf {
        SLOT.path_for(&self.options.data_dir)
    }

    /// The file in which the source keeps, and a standby receives, the new catalogs.
    pub fn package_path(&self) -> PathBuf {
        DataDirSlot::Package.path_for(&self.options.data_dir)
    }

    /// Keeps anyone from starting the previous data directory, which shares its files with the new one.
    ///
    /// # Errors
    /// The control file could not be renamed.
    pub fn disable_previous(&self) -> Result<(), Error> {
        let previous = self.pre_restore_path();
        rename_if_present(
            &previous.join(CONTROL_FILE),
            &previous.join(DISABLED_CONTROL_FILE),
        )
    }

    /// Lets the data directory be started again, as a standby.
    pub(crate) fn reenable(&self) -> Result<(), Error> {
        if !self.join(VERSION_FILE).exists() {
            return Ok(());
        }
        self.write_standby_signal()?;
        self.remove_auto_conf_lines(is_hba_barrier)?;
        if self.join(CONTROL_FILE).exists() {
            return Ok(());
        }
        rename_if_present(&self.join(DISABLED_CONTROL_FILE), &self.join(CONTROL_FILE))
    }

    /// The directories that `pg_upgrade` has created in the old tablespaces.
    fn new_version_dirs(&self) -> Result<Vec<PathBuf>, Error> {
        let staged = self.upgraded_path();
        let Ok(major) = installation::data_major(&staged) else {
            return Ok(Vec::new());
        };
        let (prefix, mut found) = (format!("PG_{major}_"), Vec::new());
        let homes = layout::tablespaces(&staged).map_err(Error::file("list", &staged))?;
        for home in homes.into_values().filter(|home| home.is_dir()) {
            let names = files::names(&home).map_err(Error::file("list", &home))?;
            let own = names.into_iter().filter(|name| name.starts_with(&prefix));
            found.extend(own.map(|name| home.join(name)));
        }
        Ok(found)
    }

    fn drop_upgraded(&self) -> Result<(), Error> {
        let staged = self.upgraded_path();
        self.new_version_dirs()?
            .iter()
            .try_for_each(|path| remove_tree(path))?;
        tablespaces::remove_all(&staged, SLOT)?;
        for home in tablespaces::linked(&self.options.data_dir)? {
            remove_tree(&work_dir(&home, SLOT.as_str()))?;
        }
        remove_tree(&self.package_path())?;
        remove_tree(&staged)
    }
}

fn rename_if_present(from: &Path, to: &Path) -> Result<(), Error> {
    let renamed = fs::rename(from, to).and_then(|()| files::sync_parent(to));
    files::if_exists(renamed)
        .map(drop)
        .map_err(Error::file("rename", from))
}
