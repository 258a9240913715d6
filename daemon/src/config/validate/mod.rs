//! Converts the parsed file to [`Config`], collecting all problems as `key: problem (hint)`.
//!
//! An invalid value is replaced by a placeholder so that validation can continue. Placeholders
//! never escape this module, because any problem rejects the whole file.

mod backup;
mod bootstrap;
mod callbacks;
mod clones;
mod guard;
mod log;
pub(super) mod members;
mod pgbouncer;
pub(super) mod postgres;
mod prewarm;
mod security;
mod settings;
mod webhooks;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use cluster_core::model::cluster::address::Address;
use cluster_core::model::cluster::lease::Preset;
use cluster_core::model::replication::{archive_only, cascade};
use cluster_core::model::{ClusterName, MemberKind, MemberName, Tags};

use super::file::ConfigFile;
use super::{Config, Environment, Listen, units};

/// Validates the file and converts it to a [`Config`].
///
/// # Errors
/// All problems, each as `key: problem (hint)`.
pub fn check(mut file: ConfigFile, environment: Environment<'_>) -> Result<Config, Vec<String>> {
    let mut validator = Validator {
        environment,
        problems: Vec::new(),
        warnings: Vec::new(),
    };
    if environment("CLUSTERD_ACCEPT_NO_FAILOVER").is_some_and(|value| value == "1") {
        file.accept_no_failover = true;
    }
    let cluster: ClusterName = validator.name("cluster", &file.cluster, "nobody");
    let name: MemberName = validator.name("name", &file.name, "nobody");
    let kind = validator.kind("kind", &file.kind);
    validator.directory("state_dir", &file.state_dir);
    let members = validator.members(&file, &name, kind);
    members::default_listeners(&mut file);
    let listen = Listen {
        grpc: validator.listen("listen.grpc", &file.listen.grpc),
        http: validator.listen("listen.http", &file.listen.http),
    };
    let http_headers = validator.headers(&file.listen.headers);
    let security = validator.security(&mut file.security);
    let mut postgres = validator.postgres_of(&mut file, kind);
    let own_peer = members
        .iter()
        .find(|m| m.name == name)
        .map(|m| m.peer.clone());
    let advertise = validator.advertise(&file, own_peer, listen, postgres.as_ref());
    validator.ports(listen, postgres.as_ref());
    let bootstrap = validator.bootstrap(&file.bootstrap, kind, file.backup.as_ref());
    let guard = validator.guard(&file.guard, &file.state_dir);
    let backup = file.backup.as_ref().map(|table| validator.backup(table));
    if let (Some(postgres), Some(backup)) = (&mut postgres, &backup) {
        postgres.archiver.binary.clone_from(&backup.binary);
    }
    let followed = validator.upstream_repository(&file);
    let callbacks = validator.callbacks(file.callbacks.as_ref(), kind);
    let pgbouncer = file.pgbouncer.as_mut();
    let pgbouncer = pgbouncer.map(|table| validator.pgbouncer(table, kind));
    let webhooks = validator.webhooks(&mut file.webhooks);
    let tags = validator.tags(&file);
    let log = validator.log(&file);
    let settings = validator.settings(&file.settings, &file.preset, &members);
    let raft_preset = file.raft_preset.as_ref().and_then(|text| {
        text.parse::<Preset>()
            .map_err(|error| validator.problem("raft_preset", error))
            .ok()
    });
    if !validator.problems.is_empty() {
        return Err(validator.problems);
    }
    Ok(Config {
        cluster,
        name,
        kind,
        state_dir: file.state_dir.clone(),
        members,
        accept_no_failover: file.accept_no_failover,
        join_only: file.join_only,
        raft_preset,
        listen,
        http_headers,
        advertise,
        security,
        postgres,
        bootstrap,
        guard,
        backup,
        upstream_repository: followed,
        callbacks,
        pgbouncer,
        webhooks,
        tags,
        log,
        settings,
        warnings: validator.warnings,
        effective: file,
    })
}

/// Returns a problem if a file that contains a secret is accessible to all users.
pub fn permission_problem(path: &Path) -> Option<String> {
    let mode = std::fs::metadata(path).ok()?.permissions().mode();
    (mode & 0o007 != 0).then(|| {
        format!(
            "{} contains a secret but is accessible to all users, mode {:04o} (run chmod 0600)",
            path.display(),
            mode & 0o7777
        )
    })
}

struct Validator<'a> {
    environment: Environment<'a>,
    problems: Vec<String>,
    warnings: Vec<String>,
}

impl Validator<'_> {
    fn problem(&mut self, key: &str, text: impl std::fmt::Display) {
        self.problems.push(format!("{key}: {text}"));
    }

    fn name<T: FromStr>(&mut self, key: &str, text: &str, placeholder: &str) -> T
    where
        T::Err: std::fmt::Display,
    {
        if text.is_empty() {
            self.problem(
                key,
                "missing (expected a name of lower-case letters, digits and hyphens)",
            );
        } else if let Err(error) = text.parse::<T>() {
            self.problem(key, error);
        }
        text.parse().ok().unwrap_or_else(|| {
            let fixed = placeholder.parse().ok();
            fixed.expect("the placeholder is a valid name")
        })
    }

    fn kind(&mut self, key: &str, text: &str) -> MemberKind {
        match text {
            "database" => MemberKind::Database,
            "witness" => MemberKind::Witness,
            other => {
                self.problem(
                    key,
                    format!("unknown kind `{other}` (expected database or witness)"),
                );
                MemberKind::Database
            }
        }
    }

    fn directory(&mut self, key: &str, path: &Path) {
        if path.as_os_str().is_empty() {
            self.problem(key, "missing (expected the absolute path of a directory)");
        } else if !path.is_absolute() {
            self.problem(
                key,
                format!("`{}` is relative (use an absolute path)", path.display()),
            );
        } else if path.exists() && !path.is_dir() {
            self.problem(key, format!("{} is not a directory", path.display()));
        }
    }

    fn readable(&mut self, key: &str, path: &Path) {
        if !path.is_absolute() {
            self.problem(
                key,
                format!("`{}` is relative (use an absolute path)", path.display()),
            );
        } else if let Err(error) = std::fs::File::open(path) {
            self.problem(key, format!("could not read {}: {error}", path.display()));
        }
    }

    /// Checks that a file is readable, and accessible only to its owner and group.
    fn private_file(&mut self, key: &str, path: &Path) {
        self.readable(key, path);
        if let Some(error) = permission_problem(path) {
            self.problem(key, error);
        }
    }

    fn listen(&mut self, key: &str, text: &str) -> SocketAddr {
        text.parse().unwrap_or_else(|_| {
            self.problem(
                key,
                format!(
                    "`{text}` is not an address (write it as \"0.0.0.0:8009\" or \"[::]:8009\")"
                ),
            );
            SocketAddr::from(([0, 0, 0, 0], 0))
        })
    }

    fn headers(&mut self, configured: &BTreeMap<String, String>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in configured {
            let key = format!("listen.headers.{name}");
            match (name.parse::<HeaderName>(), HeaderValue::from_str(value)) {
                (Ok(name), Ok(value)) => drop(headers.insert(name, value)),
                (Err(_), _) => self.problem(
                    &key,
                    "invalid header name (use letters, digits and hyphens)",
                ),
                (Ok(_), Err(_)) => {
                    self.problem(&key, "invalid header value (use one line of ASCII)")
                }
            }
        }
        headers
    }

    fn address(&mut self, key: &str, text: &str) {
        if let Err(error) = text.parse::<Address>() {
            self.problem(key, error);
        }
    }

    fn duration(&mut self, key: &str, text: &str) -> Duration {
        units::duration(text).unwrap_or_else(|error| {
            self.problem(key, error);
            Duration::ZERO
        })
    }

    fn bytes(&mut self, key: &str, text: &str) -> u64 {
        units::bytes(text).unwrap_or_else(|error| {
            self.problem(key, error);
            0
        })
    }

    fn tags(&mut self, file: &ConfigFile) -> Tags {
        let configured = &file.tags;
        let mut custom = BTreeMap::new();
        for (name, value) in &configured.custom {
            match scalar(value) {
                Some(text) => drop(custom.insert(name.clone(), text)),
                None => self.problem(&format!("tags.custom.{name}"), "expected a single value"),
            }
        }
        if let Some(source) = &configured.replicatefrom {
            match source.parse::<MemberName>() {
                Err(error) => self.problem("tags.replicatefrom", error),
                Ok(name) if name.as_str() == file.name => {
                    self.problem(
                        "tags.replicatefrom",
                        "a member cannot replicate from itself (name another member)",
                    );
                }
                Ok(_) => drop(custom.insert(cascade::KEY.to_owned(), source.clone())),
            }
        }
        if configured.nostream {
            custom.insert(archive_only::KEY.to_owned(), "true".to_owned());
        }
        if configured.nofailover
            && configured
                .failover_priority
                .is_some_and(|priority| priority > 0)
        {
            self.problem(
                "tags.failover_priority",
                "contradicts nofailover = true (keep one)",
            );
        }
        if configured.nosync
            && configured
                .sync_priority
                .is_some_and(|priority| priority > 0)
        {
            self.problem("tags.sync_priority", "contradicts nosync = true (keep one)");
        }
        Tags {
            nofailover: configured.nofailover,
            failover_priority: configured.failover_priority,
            noloadbalance: configured.noloadbalance,
            clonefrom: configured.clonefrom,
            nosync: configured.nosync,
            sync_priority: configured.sync_priority,
            custom,
        }
    }
}

impl ConfigFile {
    /// Whether the file contains an inline secret that release 0.1.0 accepted in a file accessible to
    /// all users. Such a member must still start after an upgrade, so this only causes a warning.
    pub(super) fn holds_tolerated_secrets(&self) -> bool {
        self.security.tls_key_password.is_some()
            || self.pgbouncer.iter().any(|table| table.password.is_some())
            || self.webhooks.iter().any(|hook| hook.key.is_some())
    }

    /// Whether the file contains an inline secret that requires it to be private.
    pub(super) fn holds_secrets(&self) -> bool {
        let security = &self.security;
        security.cluster_secret.is_some()
            || security.alternate_cluster_secret.is_some()
            || security.admin_token.is_some()
            || security.alternate_admin_token.is_some()
            || self.postgres.as_ref().is_some_and(|table| {
                table.superuser_password.is_some()
                    || table.replication_password.is_some()
                    || table.rewind_password.is_some()
                    || table.app_password.is_some()
            })
    }
}

fn scalar(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(number.to_string()),
        toml::Value::Boolean(value) => Some(if *value { "on" } else { "off" }.to_owned()),
        toml::Value::Datetime(_) | toml::Value::Array(_) | toml::Value::Table(_) => None,
    }
}
