//! Loads a Patroni configuration from a file or a directory, and from `PATRONI_…` variables.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster_host::files;

use super::yaml::{self, Entries, Node};

/// The sections whose variables are read: the prefix after `PATRONI_`, the section, and its keys.
const VARIABLES: [(&str, &str, &str); 7] = [
    ("", "", "name scope"),
    (
        "RESTAPI_",
        "restapi",
        "listen connect_address certfile keyfile keyfile_password cafile verify_client",
    ),
    (
        "POSTGRESQL_",
        "postgresql",
        "listen connect_address proxy_address data_dir bin_dir",
    ),
    ("SUPERUSER_", "postgresql.authentication.superuser", LOGIN),
    (
        "REPLICATION_",
        "postgresql.authentication.replication",
        LOGIN,
    ),
    ("REWIND_", "postgresql.authentication.rewind", LOGIN),
    ("LOG_", "log", "level dir"),
];

const LOGIN: &str = "username password sslmode sslcert sslkey sslrootcert";

/// Why a Patroni configuration could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file or directory is unreadable.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, std::io::Error),
    /// The text is not valid YAML.
    #[error("{}: {}", .0.display(), .1)]
    Yaml(PathBuf, serde_yaml_ng::Error),
    /// The document is empty, a scalar or a sequence.
    #[error("{}: expected a YAML mapping", .0.display())]
    NotMapping(PathBuf),
    /// The directory has no configuration file.
    #[error("{}: contains no .yml or .yaml file", .0.display())]
    NoFiles(PathBuf),
}

/// Reads a file, or merges the YAML files of a directory in name order.
pub fn read(path: &Path) -> Result<Entries, ReadError> {
    if !path.is_dir() {
        return read_file(path);
    }
    let unreadable = |error| ReadError::File(path.to_owned(), error);
    let mut files = files::with_extension(path, &["yml", "yaml"]).map_err(unreadable)?;
    files.retain(|file| !file.is_dir());
    if files.is_empty() {
        return Err(ReadError::NoFiles(path.to_owned()));
    }
    let mut merged = Entries::new();
    for file in files {
        yaml::patch(&mut merged, read_file(&file)?);
    }
    Ok(merged)
}

fn read_file(path: &Path) -> Result<Entries, ReadError> {
    let text =
        cluster_host::text::read(path).map_err(|error| ReadError::File(path.to_owned(), error))?;
    match yaml::parse(&text) {
        Ok(Node::Map(entries)) => Ok(entries),
        Ok(_) => Err(ReadError::NotMapping(path.to_owned())),
        Err(error) => Err(ReadError::Yaml(path.to_owned(), error)),
    }
}

/// Overrides keys of `file` with Patroni's variables. Returns a note on each variable.
pub fn apply_environment(
    file: &mut Entries,
    environment: &BTreeMap<String, String>,
) -> Vec<(String, String)> {
    let mut notes = Vec::new();
    for (variable, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
        let Some(name) = variable.strip_prefix("PATRONI_") else {
            continue;
        };
        let Some(path) = key_path(name) else {
            let advice =
                "this variable is not read; if it matters, add its key to a copy of the file";
            notes.push((variable.clone(), advice.to_owned()));
            continue;
        };
        let nest = |inner: Node, key: &str| Node::Map(Entries::from([(key.to_owned(), inner)]));
        if let Node::Map(change) = path.rsplit('.').fold(Node::Text(value.clone()), nest) {
            yaml::patch(file, change);
        }
        notes.push((
            variable.clone(),
            format!("used as {path}, instead of the file"),
        ));
    }
    notes
}

fn key_path(variable: &str) -> Option<String> {
    VARIABLES.iter().find_map(|(prefix, section, keys)| {
        let rest = variable.strip_prefix(*prefix)?;
        let key = keys
            .split(' ')
            .find(|key| key.to_ascii_uppercase() == rest)?;
        Some(
            format!("{section}.{key}")
                .trim_start_matches('.')
                .to_owned(),
        )
    })
}
