//! The result of a conversion, and the members that it is made for.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_core::MemberName;
use cluster_core::base::address::Address;
use cluster_core::features::settings::literal;
use cluster_host::shell;
use toml::{Table, Value};

use crate::installer::import_patroni::host::Host;
use crate::installer::import_patroni::source::Source;

/// The configuration directory on the target host.
pub const FOLDER: &str = "/etc/clusterd";

/// Default gRPC port of a member.
pub const DEFAULT_GRPC_PORT: u16 = 8009;

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Translated {
    /// The contents of `clusterd.toml`.
    pub config: Table,
    /// Secrets, keyed by the name of the file that the configuration expects in `/etc/clusterd`.
    pub secrets: BTreeMap<String, String>,
    /// Commands to run after the cluster has formed.
    pub commands: Vec<String>,
    /// The key and the value of the setting in each of those commands.
    pub assignments: Vec<(String, String)>,
    /// Unconverted settings: key path and advice.
    pub unconverted: Vec<(String, String)>,
    /// Errors that prevent the import.
    pub problems: Vec<String>,
}

/// A member of the new cluster, from `--members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// The member name.
    pub name: MemberName,
    /// The gRPC address.
    pub peer: Address,
    /// Whether the member is a witness.
    pub is_witness: bool,
}

impl Translated {
    pub(super) fn put(&mut self, table: &str, key: &str, value: impl Into<Value>) {
        let mut current = &mut self.config;
        for name in table.split('.').filter(|name| !name.is_empty()) {
            let next = current.entry(name).or_insert_with(|| Table::new().into());
            match next {
                Value::Table(next) => current = next,
                _ => return,
            }
        }
        current.insert(key.to_owned(), value.into());
    }

    pub(super) fn get(&self, table: &str, key: &str) -> Option<&str> {
        let mut current = &self.config;
        for name in table.split('.').filter(|name| !name.is_empty()) {
            current = current.get(name)?.as_table()?;
        }
        current.get(key)?.as_str()
    }

    /// Stores `secret` in a file that is named after `key`, and refers to it in `key_file`.
    pub(super) fn put_secret(&mut self, table: &str, key: &str, secret: String) {
        let file = key.replace('_', "-");
        self.put(table, &format!("{key}_file"), format!("{FOLDER}/{file}"));
        self.secrets.insert(file, secret);
    }

    /// Adds a command that changes a cluster setting.
    pub(super) fn set(&mut self, key: &str, value: &str) {
        let value = literal::write(key, value);
        let assignment = shell::quote(&format!("{key}={value}"));
        self.assignments.push((key.to_owned(), value));
        self.commands
            .push(format!("clusterctl settings set {assignment}"));
    }
}

/// Consumes a path and makes it absolute.
pub(super) fn path(source: &mut Source, key: &str, host: &Host) -> Option<String> {
    let written = source.text(key)?;
    let absolute = host.absolute(&written).display().to_string();
    if Path::new(&written).is_relative() {
        let advice = format!(
            "`{written}` is relative, so {absolute} is used; that is right only if Patroni runs in \
             the current directory"
        );
        source.note(key, advice);
    }
    Some(absolute)
}
