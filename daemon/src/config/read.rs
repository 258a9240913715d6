//! Reads the configuration from a file and its drop-ins, or from a directory of files, and lists
//! the files that it references.

use std::path::{Path, PathBuf};

use cluster_core::model::settings::table;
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
    let files = config_files(path)?;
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

/// The files to merge, in order. `clusterctl` finds the local daemon by the same rules.
fn config_files(path: &Path) -> Result<Vec<PathBuf>, Error> {
    if !path.is_dir() {
        let mut files = vec![path.to_owned()];
        files.extend(drop_ins(path)?);
        return Ok(files);
    }
    let files = toml_files(path)?;
    if files.is_empty() {
        return Err(Error::Invalid {
            path: path.to_owned(),
            problems: vec!["the directory contains no .toml file".to_owned()],
        });
    }
    Ok(files)
}

fn drop_in_directory(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".d");
    name.into()
}

/// The drop-ins of a configuration file. A directory that exists but cannot be read is an error.
fn drop_ins(file: &Path) -> Result<Vec<PathBuf>, Error> {
    let directory = drop_in_directory(file);
    if directory.symlink_metadata().is_err() {
        return Ok(Vec::new());
    }
    let mut files = toml_files(&directory)?;
    // Editors and configuration management tools create hidden files with the same extension.
    files.retain(|path| {
        let name = path.file_name().unwrap_or_default();
        !name.as_encoded_bytes().starts_with(b".")
    });
    Ok(files)
}

/// The last line of a list of problems, whose keys may come from a drop-in.
pub(super) fn drop_in_note(path: &Path) -> Option<String> {
    let has_drop_ins = !path.is_dir() && drop_ins(path).is_ok_and(|files| !files.is_empty());
    let directory = drop_in_directory(path);
    has_drop_ins.then(|| format!("(merged with the drop-ins in {})", directory.display()))
}

fn toml_files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(read_error(directory))? {
        let path = entry.map_err(read_error(directory))?.path();
        if path.extension() == Some("toml".as_ref()) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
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

/// Merges tables key by key. Any other value, including an array, replaces the earlier one.
fn merge(into: &mut Table, more: Table) {
    for (key, value) in more {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(existing)), Value::Table(more)) => merge(existing, more),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}

impl Config {
    /// Returns all files that this configuration, loaded from `path`, depends on, including secrets
    /// and certificates.
    pub fn sources(&self, path: &Path) -> Vec<PathBuf> {
        // A directory changes when a file is added to it or removed from it.
        let mut sources = vec![path.to_owned()];
        if path.is_dir() {
            sources.extend(toml_files(path).unwrap_or_default());
        } else {
            sources.push(drop_in_directory(path));
            sources.extend(drop_ins(path).unwrap_or_default());
        }
        sources.extend(self.credential_files.iter().cloned());
        sources
    }
}
