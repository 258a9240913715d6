//! From the file as written to [`Config`]: every problem is collected, each as
//! `key: what is wrong (what would do)`.
//!
//! The one surprise: a bad value never stops the check. A stand-in takes its place so that the rest
//! can be looked at; the stand-ins never leave this file, because a single problem refuses all.

mod backup;
mod bootstrap;
mod callbacks;
mod clones;
mod guard;
mod log;
pub(super) mod members;
mod pgbouncer;
pub(super) mod postgres;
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
use cluster_core::model::address::Address;
use cluster_core::model::{ClusterName, MemberKind, MemberName, Tags, archive_only, cascade};

use super::file::File;
use super::{Config, Environment, Listen, units};

/// Turns the file into a config.
///
/// # Errors
/// Every problem, as `key: what is wrong (what would do)`.
pub fn check(mut file: File, environment: Environment<'_>) -> Result<Config, Vec<String>> {
    let mut check = Check {
        environment,
        problems: Vec::new(),
    };
    if environment("CLUSTERD_ACCEPT_NO_FAILOVER").is_some_and(|value| value == "1") {
        file.accept_no_failover = true;
    }
    let cluster: ClusterName = check.name("cluster", &file.cluster, "nobody");
    let name: MemberName = check.name("name", &file.name, "nobody");
    let kind = check.kind("kind", &file.kind);
    check.directory("state_dir", &file.state_dir);
    let members = check.members(&file, &name, kind);
    members::default_listeners(&mut file);
    let listen = Listen {
        grpc: check.listen("listen.grpc", &file.listen.grpc),
        http: check.listen("listen.http", &file.listen.http),
    };
    let http_headers = check.headers(&file.listen.headers);
    let security = check.security(&mut file.security);
    let mut postgres = check.postgres_of(&mut file, kind);
    let own_peer = members
        .iter()
        .find(|m| m.name == name)
        .map(|m| m.peer.clone());
    let advertise = check.advertise(&file, own_peer, listen, postgres.as_ref());
    check.ports(listen, postgres.as_ref());
    let bootstrap = check.bootstrap(&file.bootstrap, kind, file.backup.as_ref());
    let guard = check.guard(&file.guard, &file.state_dir);
    let backup = file.backup.as_ref().map(|table| check.backup(table));
    if let (Some(postgres), Some(backup)) = (&mut postgres, &backup) {
        postgres.archiver.binary.clone_from(&backup.binary);
    }
    let followed = check.followed(&file);
    let callbacks = check.callbacks(file.callbacks.as_ref(), kind);
    let pgbouncer = file.pgbouncer.as_mut();
    let pgbouncer = pgbouncer.map(|table| check.pgbouncer(table, kind));
    let webhooks = check.webhooks(&mut file.webhooks);
    let tags = check.tags(&file);
    let log = check.log(&file);
    let settings = check.settings(&file.settings, &file.preset, &members);
    let raft_preset = file.raft_preset.as_ref().and_then(|text| {
        text.parse()
            .map_err(|why: String| check.problem("raft_preset", why))
            .ok()
    });
    if !check.problems.is_empty() {
        return Err(check.problems);
    }
    Ok(Config {
        cluster,
        name,
        kind,
        state_dir: file.state_dir.clone(),
        members,
        accept_no_failover: file.accept_no_failover,
        raft_preset,
        listen,
        http_headers,
        advertise,
        security,
        postgres,
        bootstrap,
        guard,
        backup,
        followed,
        callbacks,
        pgbouncer,
        webhooks,
        tags,
        log,
        settings,
        effective: file,
    })
}

/// Why a file with a secret in it is open to others, if it is.
pub fn too_open(path: &Path) -> Option<String> {
    let mode = std::fs::metadata(path).ok()?.permissions().mode();
    (mode & 0o007 != 0).then(|| {
        format!(
            "{} holds a secret and is open to every user, mode {:04o} (chmod 0600 it)",
            path.display(),
            mode & 0o7777
        )
    })
}

struct Check<'a> {
    environment: Environment<'a>,
    problems: Vec<String>,
}

impl Check<'_> {
    fn problem(&mut self, key: &str, text: impl std::fmt::Display) {
        self.problems.push(format!("{key}: {text}"));
    }

    fn name<T: FromStr>(&mut self, key: &str, text: &str, stand_in: &str) -> T
    where
        T::Err: std::fmt::Display,
    {
        if text.is_empty() {
            self.problem(key, "missing (a name: lower-case letters, digits, hyphens)");
        } else if let Err(error) = text.parse::<T>() {
            self.problem(key, error);
        }
        text.parse().ok().unwrap_or_else(|| {
            let fixed = stand_in.parse().ok();
            fixed.expect("the stand-in is a valid name")
        })
    }

    fn kind(&mut self, key: &str, text: &str) -> MemberKind {
        match text {
            "database" => MemberKind::Database,
            "witness" => MemberKind::Witness,
            other => {
                self.problem(key, format!("`{other}` is no kind (database or witness)"));
                MemberKind::Database
            }
        }
    }

    fn directory(&mut self, key: &str, path: &Path) {
        if path.as_os_str().is_empty() {
            self.problem(key, "missing (an absolute directory)");
        } else if !path.is_absolute() {
            self.problem(
                key,
                format!("`{}` is relative (an absolute path)", path.display()),
            );
        } else if path.exists() && !path.is_dir() {
            self.problem(key, format!("{} is not a directory", path.display()));
        }
    }

    fn readable(&mut self, key: &str, path: &Path) {
        if !path.is_absolute() {
            self.problem(
                key,
                format!("`{}` is relative (an absolute path)", path.display()),
            );
        } else if let Err(error) = std::fs::File::open(path) {
            self.problem(key, format!("{} cannot be read: {error}", path.display()));
        }
    }

    /// A file that only its owner, or its group, may read.
    fn private(&mut self, key: &str, path: &Path) {
        self.readable(key, path);
        if let Some(why) = too_open(path) {
            self.problem(key, why);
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

    fn headers(&mut self, written: &BTreeMap<String, String>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in written {
            let key = format!("listen.headers.{name}");
            match (name.parse::<HeaderName>(), HeaderValue::from_str(value)) {
                (Ok(name), Ok(value)) => drop(headers.insert(name, value)),
                (Err(_), _) => {
                    self.problem(&key, "is no name of a header (letters, digits, hyphens)")
                }
                (Ok(_), Err(_)) => {
                    self.problem(&key, "is no value of a header (one line of ASCII)")
                }
            }
        }
        headers
    }

    fn address(&mut self, key: &str, text: &str) {
        if let Err(why) = text.parse::<Address>() {
            self.problem(key, why);
        }
    }

    fn duration(&mut self, key: &str, text: &str) -> Duration {
        units::duration(text).unwrap_or_else(|why| {
            self.problem(key, why);
            Duration::ZERO
        })
    }

    fn bytes(&mut self, key: &str, text: &str) -> u64 {
        units::bytes(text).unwrap_or_else(|why| {
            self.problem(key, why);
            0
        })
    }

    fn tags(&mut self, file: &File) -> Tags {
        let written = &file.tags;
        let mut custom = BTreeMap::new();
        for (name, value) in &written.custom {
            match scalar(value) {
                Some(text) => drop(custom.insert(name.clone(), text)),
                None => self.problem(&format!("tags.custom.{name}"), "not a single value"),
            }
        }
        if let Some(source) = &written.replicatefrom {
            match source.parse::<MemberName>() {
                Err(why) => self.problem("tags.replicatefrom", why),
                Ok(name) if name.as_str() == file.name => {
                    self.problem("tags.replicatefrom", "is this member (name another one)");
                }
                Ok(_) => drop(custom.insert(cascade::KEY.to_owned(), source.clone())),
            }
        }
        if written.nostream {
            custom.insert(archive_only::KEY.to_owned(), "true".to_owned());
        }
        if written.nofailover
            && written
                .failover_priority
                .is_some_and(|priority| priority > 0)
        {
            self.problem(
                "tags.failover_priority",
                "contradicts nofailover = true (keep one)",
            );
        }
        if written.nosync && written.sync_priority.is_some_and(|priority| priority > 0) {
            self.problem("tags.sync_priority", "contradicts nosync = true (keep one)");
        }
        Tags {
            nofailover: written.nofailover,
            failover_priority: written.failover_priority,
            noloadbalance: written.noloadbalance,
            clonefrom: written.clonefrom,
            nosync: written.nosync,
            sync_priority: written.sync_priority,
            custom,
        }
    }
}

impl File {
    /// Whether a secret is written in the file itself.
    pub(super) fn holds_secrets(&self) -> bool {
        let security = &self.security;
        security.cluster_secret.is_some()
            || security.admin_token.is_some()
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
