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
pub(super) mod settings;
mod source_authority;
mod stored_secrets;
mod webhooks;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use cluster_core::base::address::Address;
use cluster_core::base::lease::Preset;
use cluster_core::base::units;
use cluster_core::features::replication::{archive_only, cascade};
use cluster_core::{ClusterName, MemberKind, MemberName, Tags};

use super::file::ConfigFile;
use super::{Config, Environment, Listen, Secret};

/// Validates the file and converts it to a [`Config`].
///
/// # Errors
/// All problems, each as `key: problem (hint)`.
pub fn check(mut file: ConfigFile, environment: Environment<'_>) -> Result<Config, Vec<String>> {
    let mut validator = Validator {
        environment,
        problems: Vec::new(),
        warnings: Vec::new(),
        secrets: Vec::new(),
        credential_files: Vec::new(),
        shadowed_secrets: BTreeMap::new(),
        stored: stored_secrets::StoredSecrets::default(),
    };
    if environment("CLUSTERD_ACCEPT_NO_FAILOVER").is_some_and(|value| value == "1") {
        file.accept_no_failover = true;
    }
    let cluster: ClusterName = validator.name("cluster", &file.cluster, "nobody");
    let name: MemberName = validator.name("name", &file.name, "nobody");
    let kind = validator.kind("kind", &file.kind);
    validator.directory("state_dir", &file.state_dir);
    validator.read_stored_secrets(&file.state_dir);
    let members = validator.members(&file, &name, kind);
    members::default_listeners(&mut file);
    let listen = Listen {
        grpc: validator.listen("listen.grpc", &file.listen.grpc),
        http: validator.listen("listen.http", &file.listen.http),
    };
    let http_headers = validator.headers(&file.listen.headers);
    let mut security = validator.security(&mut file.security);
    let archives = validator.archives(&file);
    let bootstrap = validator.bootstrap(&file, kind);
    let mut postgres = validator.postgres(&mut file, kind, &name, bootstrap, &archives);
    security.source_cas = validator.source_authority(&file, postgres.as_mut());
    let reconcile = file
        .postgres
        .as_ref()
        .map(|table| validator.reconcile(table));
    let own = members.iter().find(|member| member.name == name);
    let own_peer = own.map(|member| member.address.clone());
    let advertise = validator.advertise(&file, own_peer, listen, postgres.as_ref());
    validator.ports(listen, postgres.as_ref());
    let guard = validator.guard(&file.guard, &file.state_dir);
    let callbacks = validator.callbacks(file.callbacks.as_ref(), kind);
    let pgbouncer = file.pgbouncer.as_mut();
    let pgbouncer = pgbouncer.map(|table| validator.pgbouncer(table, kind));
    let webhooks = validator.webhooks(&mut file.webhooks);
    let tags = validator.tags(&file);
    let log = validator.log(&file);
    let settings = validator.settings(&mut file.settings, &file.preset, &members);
    let raft_preset = file.raft_preset.as_deref().map(str::parse::<Preset>);
    let raft_preset = raft_preset.and_then(|preset| validator.valid("raft_preset", preset));
    if !validator.problems.is_empty() {
        return Err(validator.problems);
    }
    Ok(Config {
        shared: validator.shared_secrets(),
        key_copies: validator.stored.key_copies,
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
        reconcile: reconcile.unwrap_or_default(),
        guard,
        has_external_archiver: archives.external_archive.is_some(),
        external_commands: [
            ("archive_command", archives.external_archive.clone()),
            ("restore_command", archives.external_restore.clone()),
        ],
        backup_binary: archives.binary,
        backup: archives.backup,
        backup_sources: Box::new(archives.sources),
        upstream_repository: archives.upstream,
        callbacks,
        pgbouncer,
        webhooks,
        tags,
        log,
        settings,
        warnings: validator.warnings,
        effective: file,
        secrets: validator.secrets,
        credential_files: validator.credential_files,
        shadowed_secrets: validator.shadowed_secrets,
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

/// A table whose keys are not part of the schema.
type Values = BTreeMap<String, toml::Value>;

struct Validator<'a> {
    environment: Environment<'a>,
    problems: Vec<String>,
    warnings: Vec<String>,
    secrets: Vec<Secret>,
    credential_files: Vec<PathBuf>,
    shadowed_secrets: BTreeMap<String, Secret>,
    stored: stored_secrets::StoredSecrets,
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

    /// Returns the value, or records the error.
    fn valid<T>(&mut self, key: &str, result: Result<T, impl std::fmt::Display>) -> Option<T> {
        result.map_err(|error| self.problem(key, error)).ok()
    }

    /// Returns the value that `text` names. The first choice is the placeholder.
    fn keyword<T: Copy>(&mut self, key: &str, text: &str, choices: &[(&str, T)]) -> T {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        choices[self.one_of(key, text, &names).unwrap_or(0)].1
    }

    /// Returns the position of `text` among the allowed words.
    fn one_of(&mut self, key: &str, text: &str, allowed: &[&str]) -> Option<usize> {
        let position = allowed.iter().position(|word| *word == text);
        if let (None, [others @ .., last]) = (position, allowed) {
            let expected = format!("expected {} or {last}", others.join(", "));
            self.problem(key, format!("invalid value `{text}` ({expected})"));
        }
        position
    }

    fn kind(&mut self, key: &str, text: &str) -> MemberKind {
        use cluster_core::MemberKind::{Database, Witness};
        self.keyword(key, text, &[("database", Database), ("witness", Witness)])
    }

    /// Checks that a path is absolute, and returns whether it is.
    fn absolute(&mut self, key: &str, path: &Path) -> bool {
        if !path.is_absolute() {
            let text = format!("`{}` is relative (use an absolute path)", path.display());
            self.problem(key, text);
        }
        path.is_absolute()
    }

    fn directory(&mut self, key: &str, path: &Path) {
        if path.is_empty() {
            self.problem(key, "missing (expected the absolute path of a directory)");
        } else if self.absolute(key, path) && path.exists() && !path.is_dir() {
            self.problem(key, format!("{} is not a directory", path.display()));
        }
    }

    fn readable(&mut self, key: &str, path: &Path) {
        if self.absolute(key, path)
            && let Err(error) = std::fs::File::open(path)
        {
            let is_hidden = ["/root", "/home"].iter().any(|it| path.starts_with(it));
            let hint = if is_hidden {
                " (the service cannot see /root and /home; put the file in /etc/clusterd)"
            } else {
                ""
            };
            self.problem(
                key,
                format!("could not read {}: {error}{hint}", path.display()),
            );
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
        self.valid(key, text.parse::<Address>());
    }

    fn duration(&mut self, key: &str, text: &str) -> Duration {
        self.valid(key, units::duration(text)).unwrap_or_default()
    }

    fn duration_in(&mut self, key: &str, text: &str, range: RangeInclusive<Duration>) -> Duration {
        let duration = self.valid(key, units::duration(text));
        if duration.is_some_and(|duration| !range.contains(&duration)) {
            let [min, max] = [*range.start(), *range.end()].map(units::show_duration);
            self.problem(key, format!("`{text}` is out of range ({min} to {max})"));
        }
        duration.unwrap_or_default()
    }

    fn bytes(&mut self, key: &str, text: &str) -> u64 {
        self.valid(key, units::bytes(text)).unwrap_or_default()
    }

    /// Converts the values of a table whose keys the user chooses to text.
    fn scalars(&mut self, table: &str, values: &Values) -> BTreeMap<String, String> {
        let convert = |(name, value): (&String, _)| {
            let text = self.valid(&format!("{table}.{name}"), scalar(value))?;
            Some((name.clone(), text))
        };
        values.iter().filter_map(convert).collect()
    }

    fn tags(&mut self, file: &ConfigFile) -> Tags {
        let configured = &file.tags;
        let mut custom = self.scalars("tags.custom", &configured.custom);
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

fn scalar(value: &toml::Value) -> Result<String, &'static str> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Float(number) => Ok(number.to_string()),
        toml::Value::Boolean(value) => Ok(if *value { "on" } else { "off" }.to_owned()),
        toml::Value::Datetime(_) | toml::Value::Array(_) | toml::Value::Table(_) => {
            Err("expected a single value (a string, number or boolean)")
        }
    }
}
