//! Reads the configuration from a file and its drop-ins, or from a directory of files, and lists
//! the files that it references.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster_core::features::settings::table;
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
            place: path.display().to_string(),
            problems: vec!["the directory contains no .toml file".to_owned()],
        });
    }
    let (mut merged, mut permissions) = (Table::new(), Permissions::default());
    for file_path in &files {
        let text = cluster_host::text::read(file_path).map_err(read_error(file_path))?;
        let file: ConfigFile = toml::from_str(&text).map_err(|error| {
            syntax_error(file_path, config_files::syntax_problem(&text, &error))
        })?;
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
        let values = config_files::parse(&text).map_err(|error| syntax_error(file_path, error))?;
        match files.len() {
            1 => merged = values,
            _ => merge(&mut merged, rename_settings(values)),
        }
    }
    let file = merged
        .try_into()
        .map_err(|error: toml::de::Error| syntax_error(path, error))?;
    Ok((file, permissions))
}

impl Error {
    /// The error for problems of the form `key: text` in the configuration at `path`. Each is given
    /// the file and line that set its key.
    pub fn invalid(path: &Path, mut problems: Vec<String>) -> Error {
        let origins = origins(path);
        let mut first_lines = BTreeMap::new();
        let show = |file: &Path, line: usize| format!("{}, line {line}", file.display());
        for problem in &mut problems {
            if let Some((file, line)) = origin(&origins, problem) {
                let place = show(file, *line);
                *problem = format!("{problem} [{place}]");
                first_lines.entry(file).or_insert(place);
            }
        }
        let place = if first_lines.is_empty() {
            path.display().to_string()
        } else {
            first_lines.into_values().collect::<Vec<_>>().join(" and ")
        };
        Error::Invalid { place, problems }
    }
}

/// The file and line of each key of the merged configuration.
type Origins = BTreeMap<String, (PathBuf, usize)>;

fn origins(path: &Path) -> Origins {
    let mut origins = Origins::new();
    for file in config_files::list(path).unwrap_or_default() {
        let text = cluster_host::text::read(&file).unwrap_or_default();
        for (key, line) in config_files::key_lines(&text) {
            // A later array replaces an earlier one. Its own elements sort after its key.
            let key = canonical(&key);
            let elements = format!("{key}[");
            origins.retain(|other, _| !other.starts_with(&elements));
            origins.insert(key, (file.clone(), line));
        }
    }
    origins
}

fn canonical(key: &str) -> String {
    match key.strip_prefix("settings.").and_then(table::find) {
        Some(setting) => format!("settings.{}", setting.name),
        None => key.to_ascii_lowercase(),
    }
}

/// A missing key has no line, unless it belongs to an element of an array.
fn origin<'a>(origins: &'a Origins, problem: &str) -> Option<&'a (PathBuf, usize)> {
    let (key, text) = problem.split_once(": ")?;
    let key = canonical(key.split(' ').next()?);
    // PostgreSQL checks a whole table, and quotes the parameter that it rejects.
    let quoted = text.split('"').skip(1).step_by(2);
    let mut candidates: Vec<String> = quoted
        .map(|name| canonical(&format!("{key}.{name}")))
        .collect();
    candidates.extend([key.clone(), format!("{key}_file")]);
    candidates.extend(key.rfind(']').map(|end| key[..=end].to_owned()));
    candidates.iter().find_map(|key| origins.get(key))
}

fn read_error(path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Read {
        path: path.to_owned(),
        source,
    }
}

fn syntax_error(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::Syntax {
        path: path.to_owned(),
        message: error.to_string().trim_end().to_owned(),
    }
}

/// Renames the keys that earlier releases wrote in `[settings]`, so that their files still load.
fn rename_settings(mut file: Table) -> Table {
    if let Some(Value::Table(settings)) = file.get_mut("settings") {
        for setting in table::SETTINGS {
            // Validation reports a file that has both names.
            if !settings.contains_key(setting.name)
                && let Some(value) = settings.remove(setting.key)
            {
                settings.insert(setting.name.to_owned(), value);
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
