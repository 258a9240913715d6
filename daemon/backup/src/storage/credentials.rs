//! Reads an object store's options and credentials: a flat TOML table of `object_store` option
//! names. It is a separate file so that neither the configuration nor a command line holds a
//! secret.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::Error;
use crate::local::secret_file;

/// The content of a credentials file. `Debug` shows only the option names.
#[derive(Default)]
pub(crate) struct Credentials {
    path: PathBuf,
    options: Vec<(String, String)>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.options.iter().map(|(name, _)| name);
        f.debug_set().entries(names).finish()
    }
}

impl Credentials {
    /// Reads a credentials file.
    ///
    /// # Errors
    /// Reports every problem in the file, without quoting its values.
    pub fn read(path: &Path) -> Result<Credentials, Error> {
        let invalid = |problems| Error::BadCredentials {
            path: path.to_owned(),
            problems,
        };
        let text = secret_file::read(path).map_err(|error| invalid(vec![error.to_string()]))?;
        // Report only the line number: the parser's message quotes the line, which may hold a
        // secret.
        let table: toml::Table = toml::from_str(&text).map_err(|error: toml::de::Error| {
            let before = error.span().map_or(0, |span| span.start.min(text.len()));
            let line = text.as_bytes()[..before]
                .iter()
                .filter(|byte| **byte == b'\n')
                .count();
            invalid(vec![format!(
                "line {} is not valid TOML (expected `option = \"value\"`)",
                line + 1
            )])
        })?;
        let mut options = Vec::new();
        let mut problems = Vec::new();
        for (name, value) in table {
            match value {
                toml::Value::String(text) => options.push((name, text)),
                toml::Value::Integer(number) => options.push((name, number.to_string())),
                toml::Value::Boolean(value) => options.push((name, value.to_string())),
                toml::Value::Float(_)
                | toml::Value::Datetime(_)
                | toml::Value::Array(_)
                | toml::Value::Table(_) => {
                    problems.push(format!(
                        "{name}: expected a string, an integer or a boolean"
                    ));
                }
            }
        }
        if problems.is_empty() {
            Ok(Credentials {
                path: path.to_owned(),
                options,
            })
        } else {
            Err(invalid(problems))
        }
    }

    /// Parses the option names into the configuration keys of one kind of store.
    ///
    /// # Errors
    /// Reports every name that this kind of store does not support.
    pub fn options<K: FromStr>(&self, kind: &str) -> Result<Vec<(K, &str)>, Error> {
        let mut known = Vec::new();
        let mut problems = Vec::new();
        for (name, value) in &self.options {
            match name.to_ascii_lowercase().parse() {
                Ok(key) => known.push((key, value.as_str())),
                Err(_) => problems.push(format!("{name}: unknown option for {kind}")),
            }
        }
        if problems.is_empty() {
            Ok(known)
        } else {
            Err(self.invalid(problems))
        }
    }

    /// Builds an error for problems with this file.
    pub fn invalid(&self, problems: Vec<String>) -> Error {
        Error::BadCredentials {
            path: self.path.clone(),
            problems,
        }
    }
}
