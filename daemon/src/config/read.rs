//! Reads the configuration from a file and its drop-ins, or from a directory of files, and lists
//! the files that it references.

use std::path::{Path, PathBuf};

use cluster_core::model::settings::table;
use cluster_host::config_files::{self, merge};
use toml::{Table, Value};

use super::file::ConfigFile;
use super::{Config, Error, validate};

/// Messages about files that contain a secret and are accessible to all users.
#[derive(Default)]
pub(super) struct Permissions {
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Returns the unvalidated configuration and any problems with the permissions of its files.
///
/// # Errors
/// A file could not be read, is not valid TOML or has an unknown key.
pub(super) fn file(path: &Path) -> Result<(ConfigFile, Permissions), Error> {
    let files = config_files::list(path).map_err(read_error(&config_files::directory(path)))?;
    if files.is_empty() {
        return Err(Error::Invalid {
            path: path.to_owned(),
            problems: vec!["the directory contains no .toml file".to_owned()],
        });
    }
    let (mut merged, mut permissions) = (Table::new(), Permissions::default());
    for file_path in &files {
        let text = std::fs::read_to_string(file_path).map_err(read_error(file_path))?;
        let file: ConfigFile = parse(file_path, &text)?;
        if let Some(problem) = validate::permission_problem(file_path) {
            let message = match files.len() {
                1 => format!("(this file): {problem}"),
                _ => format!("{}: {problem}", file_path.display()),
            };
            if file.holds_secrets() {
                permissions.problems.push(message);
            } else if file.holds_tolerated_secrets() {
                permissions.warnings.push(message);
            }
        }
        if files.len() == 1 {
            return Ok((file, permissions));
        }
        merge(&mut merged, resolve_aliases(parse(file_path, &text)?));
    }
    let file = merged
        .try_into()
        .map_err(|error: toml::de::Error| Error::Syntax {
            path: path.to_owned(),
            message: error.to_string().trim_end().to_owned(),
        })?;
    Ok((file, permissions))
}

/// The last line of a list of problems, whose keys may come from a drop-in.
pub(super) fn drop_in_note(path: &Path) -> Option<String> {
    let has_drop_ins = !path.is_dir() && config_files::list(path).is_ok_and(|all| all.len() > 1);
    let directory = config_files::directory(path);
    has_drop_ins.then(|| format!("(merged with the drop-ins in {})", directory.display()))
}

fn read_error(path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Read {
        path: path.to_owned(),
        source,
    }
}

fn parse<T: serde::de::DeserializeOwned>(path: &Path, text: &str) -> Result<T, Error> {
    toml::from_str(text).map_err(|error| Error::Syntax {
        path: path.to_owned(),
        message: error.to_string().trim_end().to_owned(),
    })
}

/// Renames the aliases in `[settings]`, so that a later file overrides a setting by either name.
fn resolve_aliases(mut file: Table) -> Table {
    if let Some(Value::Table(settings)) = file.get_mut("settings") {
        for setting in table::SETTINGS {
            // Validation reports a file that has both names.
            if !settings.contains_key(setting.key)
                && let Some(value) = setting.alias.and_then(|alias| settings.remove(alias))
            {
                settings.insert(setting.key.to_owned(), value);
            }
        }
    }
    file
}

/// The `EnvironmentFile` of the packaged unit, if systemd has started this process.
pub(super) fn environment_file(path: &Path) -> Option<PathBuf> {
    std::env::var_os("INVOCATION_ID").map(|_| path.with_file_name("clusterd.env"))
}

impl Config {
    /// Returns all files that this configuration, loaded from `path`, depends on, including secrets
    /// and certificates.
    pub fn sources(&self, path: &Path) -> Vec<PathBuf> {
        // A directory changes when a file is added to it or removed from it.
        let mut sources = config_files::list(path).unwrap_or_else(|_| vec![path.to_owned()]);
        sources.push(config_files::directory(path));
        sources.extend(environment_file(path));
        sources.extend(self.credential_files.iter().cloned());
        sources
    }
}
