//! Parameters and access rules imported from a server that was taken over or, for a new cluster,
//! the parameters that initdb chose.
//!
//! The file is *inside* the data directory, so that clones and rewinds copy it and every future
//! primary has the same parameters and admits the same clients. Until the first start under
//! clusterd it is staged in the state directory, because the data directory must not change while
//! the old server runs.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_core::features::settings::parameters;
use cluster_host::files::if_exists;
use serde::{Deserialize, Serialize};

use super::conf_file;
use super::config_files::MANUAL_START_CONF;
use crate::datadir::state::{AUTO_CONF, STANDBY_SIGNAL};
use crate::{DataDir, Error, Postgres, StateDir, UnmanagedServer, durable_file};

/// The file's name in both directories.
const FILE: &str = "clusterd-imported.json";

/// Parameters and access rules of a server that was taken over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Imported {
    /// Parameters. The config file and the cluster settings override them.
    pub parameters: BTreeMap<String, String>,
    /// Lines of `pg_hba.conf`, written after those of the config file.
    pub hba: Vec<String>,
    /// Lines of `pg_ident.conf`.
    pub ident: Vec<String>,
}

impl StateDir {
    /// Stages an import for the next start.
    ///
    /// # Errors
    /// The file could not be written.
    pub fn stage_import(&self, imported: &Imported) -> Result<(), Error> {
        self.write(FILE, &self.encode(FILE, imported)?)
    }

    /// Discards a staged import.
    ///
    /// # Errors
    /// The file could not be removed.
    pub fn discard_staged_import(&self) -> Result<(), Error> {
        durable_file::remove(&self.join(FILE))
    }
}

impl DataDir {
    /// Imports parameters from the `postgresql.conf` of a new data directory, which no server reads.
    pub(crate) fn import_initdb_choices(&self, keep: impl Fn(&str) -> bool) -> Result<(), Error> {
        if self.has_imported() {
            return Ok(());
        }
        let text = durable_file::read_lossy(&self.join("postgresql.conf"))?.unwrap_or_default();
        let mut parameters = conf_file::parse(&text);
        parameters.retain(|name, value| keep(name) && parameters::problem(name, value).is_none());
        self.state_dir.stage_import(&Imported {
            parameters,
            ..Imported::default()
        })?;
        self.install_staged_import()
    }

    /// Imports the preloaded libraries of the cluster that this data was restored from. Returns those
    /// that are not installed, which are left out so that the server starts.
    ///
    /// # Errors
    /// The file could not be written.
    pub fn import_libraries(&self, lists: &BTreeMap<String, String>) -> Result<Vec<String>, Error> {
        let is_installed = |library: &&str| {
            let name = library
                .trim_start_matches("$libdir/")
                .trim_end_matches(".so");
            let directories = ["lib", "lib/postgresql", "lib64/pgsql"];
            !name.contains('/')
                && directories.iter().any(|it| {
                    self.options
                        .bin_dir
                        .join(format!("../{it}/{name}.so"))
                        .exists()
                })
        };
        let (mut imported, mut missing) = (self.imported(), Vec::new());
        for (name, list) in lists {
            let libraries = list.split(',').map(|it| it.trim().trim_matches('"'));
            let (found, absent): (Vec<_>, Vec<_>) = libraries
                .filter(|it| !it.is_empty())
                .partition(is_installed);
            imported.parameters.insert(name.clone(), found.join(","));
            missing.extend(absent.into_iter().map(str::to_owned));
        }
        if !lists.is_empty() {
            self.write(FILE, &self.state_dir.encode(FILE, &imported)?)?;
        }
        Ok(missing)
    }

    /// Moves a staged import into the data directory, just before a start.
    pub(crate) fn install_staged_import(&self) -> Result<(), Error> {
        let staged = self.state_dir.join(FILE);
        if let Some(text) = durable_file::read(&staged)? {
            self.write(FILE, text.as_bytes())?;
            durable_file::remove(&staged)?;
        }
        Ok(())
    }

    /// Gives another data directory the imported configuration, except for these parameters.
    pub(crate) fn export_imported(&self, to: &Path, obsolete: &[String]) -> Result<(), Error> {
        let mut imported = self.imported();
        imported
            .parameters
            .retain(|name, _| !obsolete.contains(name));
        let json = self.state_dir.encode(FILE, &imported)?;
        durable_file::replace(&to.join(FILE), &json, self.owner)
    }

    pub(crate) fn has_imported(&self) -> bool {
        self.join(FILE).exists()
    }

    /// The imported configuration, if any. An unreadable file is logged and ignored, so that it
    /// cannot prevent a start.
    pub(crate) fn imported(&self) -> Imported {
        let path = self.join(FILE);
        let text = match durable_file::read(&path) {
            Ok(Some(text)) => text,
            Ok(None) => return Imported::default(),
            Err(error) => {
                tracing::warn!(%error, "could not read the imported parameters");
                return Imported::default();
            }
        };
        serde_json::from_str(&text).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "could not parse the imported parameters");
            Imported::default()
        })
    }
}

impl Postgres {
    /// Reverts what a failed first start changed in the old server's directory. `backup_dir` holds
    /// a copy of its `postgresql.auto.conf`.
    ///
    /// # Errors
    /// The new server could not be stopped, or a file could not be restored.
    pub async fn undo_takeover(&self, backup_dir: &Path, is_standby: bool) -> Result<(), Error> {
        if UnmanagedServer::find(&self.options().data_dir)?.is_some() {
            self.kill("the takeover failed").await?;
        }
        self.state_dir().discard_staged_import()?;
        self.data().unblock_starts()?;
        let path = backup_dir.join(AUTO_CONF);
        let saved = if_exists(std::fs::read(&path)).map_err(Error::file("read", &path))?;
        if let Some(content) = saved {
            self.data().write(AUTO_CONF, &content)?;
        }
        let signal = (!is_standby).then_some(STANDBY_SIGNAL);
        let mut added = [FILE, MANUAL_START_CONF].into_iter().chain(signal);
        added.try_for_each(|name| durable_file::remove(&self.data().join(name)))
    }
}
