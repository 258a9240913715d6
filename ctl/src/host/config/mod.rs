//! Generates a member's configuration, and reads back what the daemon makes of it.

use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_core::base::address::Address;
use cluster_core::features::settings::secrets;
use serde::Deserialize;
use tempfile::TempDir;
use toml::{Table, Value};

use super::args::HostArgs;
use super::network::{self, endpoint};
use super::postgres::{Postgres, absolute, is_same};
use super::{CONFIG_DIR, GRPC_PORT, files, process, refused, systemd, usage};
use crate::client::config::read_token;
use crate::exit::CliError;

/// The `socket_mode` of an adopted server that had no socket, or had it in its private data directory.
pub const PRIVATE_SOCKET: &str = "0700";
/// The name of the daemon's configuration file.
pub const FILE: &str = "clusterd.toml";
/// The name of the directory of its drop-ins.
pub const DROP_INS: &str = "clusterd.toml.d";
const HEADER: &str = "\
# Written by clusterctl during installation. Put your own settings in clusterd.toml.d/*.toml, then
# run `systemctl reload clusterd`. The list of members is not updated; `clusterctl members list`
# shows the current one.

";

/// An entry of `[[members]]`.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The member's name.
    pub name: String,
    /// Its gRPC address.
    pub peer: String,
    /// Whether it only votes.
    pub is_witness: bool,
}

/// The PostgreSQL server of a new member.
pub struct Database {
    /// The binaries and the data directory.
    pub postgres: Postgres,
    /// The server's port.
    pub port: u16,
    /// The `pg_hba.conf` lines for clients.
    pub hba: Vec<String>,
    /// Further keys of `[postgres]`, except those that name secrets.
    pub keys: Table,
}

/// A new member.
pub struct Member {
    /// The cluster's name.
    pub cluster: String,
    /// The member's name.
    pub name: String,
    /// The timing preset, unless it is the default.
    pub preset: Option<String>,
    /// The members, including this one.
    pub members: Vec<Peer>,
    /// `None` for a witness.
    pub database: Option<Database>,
    /// Further top-level keys and tables, which are merged last.
    pub keys: Table,
}

impl Member {
    /// The host name or address at which the other members reach this one.
    pub fn own_host(&self) -> Result<String, CliError> {
        let own = self.members.iter().find(|it| it.name == self.name);
        let address = own.and_then(|it| it.peer.parse::<Address>().ok());
        let address = address.ok_or_else(|| CliError::unexpected("this member has no address"))?;
        Ok(address.host().to_owned())
    }
}

/// The secrets that all members share.
pub struct Secrets {
    /// Authenticates members.
    pub cluster_secret: String,
    /// Authorizes every operation.
    pub admin_token: String,
    /// The replication role's password.
    pub replication_password: Option<String>,
    /// The rewind role's password.
    pub rewind_password: Option<String>,
    /// The application role's password.
    pub app_password: Option<String>,
    /// The superuser's password for TCP connections.
    pub superuser_password: Option<String>,
}

impl Secrets {
    /// Generates the secrets of a new cluster.
    pub fn generate() -> Secrets {
        let random = || hex::encode(rand::random::<[u8; 24]>());
        Secrets {
            cluster_secret: random(),
            admin_token: random(),
            replication_password: Some(random()),
            rewind_password: Some(random()),
            app_password: Some(random()),
            superuser_password: None,
        }
    }

    /// The table, file name and value of each secret that `member` uses.
    pub(super) fn files(&self, member: &Member) -> Vec<(&'static str, &'static str, &str)> {
        let mut files = vec![
            ("security", "cluster-secret", self.cluster_secret.as_str()),
            ("security", "admin-token", self.admin_token.as_str()),
        ];
        let Some(database) = &member.database else {
            return files;
        };
        let has_app = database.keys.contains_key("app_user");
        let app_password = self.app_password.as_deref().filter(|_| has_app);
        for (name, value) in [
            ("replication-password", self.replication_password.as_deref()),
            ("rewind-password", self.rewind_password.as_deref()),
            ("superuser-password", self.superuser_password.as_deref()),
            ("app-password", app_password),
        ] {
            files.extend(value.map(|value| ("postgres", name, value)));
        }
        files
    }
}

/// The text of `clusterd.toml`, with the secrets in `directory`.
pub(super) fn render(
    member: &Member,
    secrets: &Secrets,
    directory: &Path,
) -> Result<String, CliError> {
    let kind = |is_witness: bool| if is_witness { "witness" } else { "database" };
    let mut file = Table::new();
    file.insert("cluster".into(), member.cluster.as_str().into());
    file.insert("name".into(), member.name.as_str().into());
    file.insert("kind".into(), kind(member.database.is_none()).into());
    if let Some(preset) = &member.preset {
        file.insert("preset".into(), preset.as_str().into());
    }
    let members = member.members.iter().map(|peer| {
        let mut entry = Table::new();
        entry.insert("name".into(), peer.name.as_str().into());
        entry.insert("peer".into(), peer.peer.as_str().into());
        entry.insert("kind".into(), kind(peer.is_witness).into());
        Value::Table(entry)
    });
    file.insert("members".into(), Value::Array(members.collect()));
    let path = |path: &Path| Value::String(path.display().to_string());
    let mut keys: Vec<(&str, &str, Value)> = vec![
        ("security", "builtin_tls", true.into()),
        ("security", "allow_join", true.into()),
    ];
    if let Some(database) = &member.database {
        keys.extend([
            ("guard", "started_by", Value::from("service")),
            ("guard", "socket", Value::from("/run/clusterd/guard.sock")),
            ("postgres", "bin_dir", path(&database.postgres.bin_dir)),
            ("postgres", "data_dir", path(&database.postgres.data_dir)),
            ("postgres", "socket_dir", Value::from("/var/run/postgresql")),
            ("postgres", "port", Value::Integer(database.port.into())),
            ("postgres", "hba", Value::from(database.hba.clone())),
        ]);
        for (key, value) in &database.keys {
            keys.push(("postgres", key.as_str(), value.clone()));
        }
    }
    for (table, key, value) in keys {
        set(&mut file, table, key, value);
    }
    for (table, name, _) in secrets.files(member) {
        let key = format!("{}_file", name.replace('-', "_"));
        set(&mut file, table, &key, path(&directory.join(name)));
    }
    for (name, value) in member.keys.clone() {
        match value {
            Value::Table(table) => {
                for (key, value) in table {
                    set(&mut file, &name, &key, value);
                }
            }
            value => drop(file.insert(name, value)),
        }
    }
    let text = toml::to_string(&file).map_err(CliError::unexpected)?;
    Ok(format!("{HEADER}{text}"))
}

/// The mode of a `clusterd.toml` with this text. An access rule or a parameter can contain a password.
pub(super) fn mode(text: &str) -> u32 {
    fn has_secret(path: &str, value: &Value) -> bool {
        match value {
            Value::Table(table) => table
                .iter()
                .any(|(key, it)| has_secret(&format!("{path}.{key}"), it)),
            Value::Array(items) => items.iter().any(|it| has_secret(path, it)),
            other => other
                .as_str()
                .is_some_and(|text| secrets::is_secret_at(path, text)),
        }
    }
    match text.parse().map(Value::Table) {
        Ok(file) if !has_secret("", &file) => 0o644,
        Ok(_) | Err(_) => 0o600,
    }
}

/// Adds `join_only` to the text of `clusterd.toml`. The first member lists only itself, and would
/// otherwise form a second, empty cluster after losing its disk.
pub fn with_join_only(text: &str) -> String {
    if text.lines().any(|line| line.starts_with("join_only")) {
        return text.to_owned();
    }
    match text.strip_prefix(HEADER) {
        Some(keys) => format!("{HEADER}join_only = true\n{keys}"),
        None => format!("join_only = true\n{text}"),
    }
}

fn set(file: &mut Table, table: &str, key: &str, value: Value) {
    let entry = file.entry(table).or_insert(Value::Table(Table::new()));
    if let Value::Table(table) = entry {
        table.insert(key.to_owned(), value);
    }
}

/// The values from `clusterd --dump-config` that the installation depends on. They include defaults
/// and drop-ins.
#[derive(Clone, Debug, Deserialize)]
#[allow(missing_docs)] // The fields are documented in config/clusterd.toml.
pub struct Effective {
    pub cluster: String,
    pub name: String,
    pub state_dir: PathBuf,
    #[serde(default)]
    pub join_only: bool,
    pub listen: Listen,
    pub security: Security,
    pub guard: Option<Guard>,
    pub postgres: Option<PostgresTable>,
    #[serde(default)]
    pub settings: InitialSettings,
    members: Vec<MemberEntry>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[allow(missing_docs)]
pub struct InitialSettings {
    pub parameters: Table,
}

#[derive(Clone, Debug, Deserialize)]
#[allow(missing_docs)]
pub struct Listen {
    pub grpc: String,
    pub http: String,
}

#[derive(Clone, Debug, Deserialize)]
#[allow(missing_docs)]
pub struct Guard {
    pub socket: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[allow(missing_docs)]
pub struct Security {
    pub builtin_tls: Option<bool>,
    pub cluster_secret_file: Option<PathBuf>,
    pub admin_token_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[allow(missing_docs)]
pub struct PostgresTable {
    pub bin_dir: PathBuf,
    pub data_dir: PathBuf,
    pub socket_dir: Option<PathBuf>,
    pub port: u16,
    pub os_user: Option<String>,
    pub superuser: Option<String>,
    pub replication_user: String,
    pub rewind_user: String,
    pub app_database: Option<String>,
    pub app_user: Option<String>,
    pub app_password_file: Option<PathBuf>,
    pub wal_dir: Option<PathBuf>,
    pub wal_segment_size: Option<String>,
    #[serde(default)]
    pub hba: Vec<String>,
    #[serde(default)]
    pub parameters: Table,
}

impl PostgresTable {
    /// The operating system user that runs PostgreSQL.
    pub fn user(&self) -> &str {
        self.os_user.as_deref().unwrap_or("postgres")
    }
}

#[derive(Clone, Debug, Deserialize)]
struct MemberEntry {
    name: String,
    peer: String,
    #[serde(default)]
    kind: String,
}

impl Effective {
    /// Has the daemon interpret the configuration in `path`.
    pub fn load(path: &Path) -> Result<Effective, CliError> {
        let text = run_daemon(path, "--dump-config")?.stdout;
        toml::from_str(&text).map_err(|error| files::error("interpret", path, error.message()))
    }

    /// Whether the daemon has ever run with this state directory.
    pub fn has_started(&self) -> bool {
        self.state_dir.join("raft").exists()
    }

    /// The file in which the daemon explains a takeover that it rolled back, until its next start.
    pub fn rollback_note(&self) -> PathBuf {
        self.state_dir.join("taken-over/rolled-back.txt")
    }
}

/// `clusterd --config PATH`, with the variables that its unit would read.
pub fn daemon(path: &Path) -> Result<Command, CliError> {
    let mut command = process::command(systemd::binary_dir()?.join("clusterd"));
    command.arg("--config").arg(path);
    // `unmanage` also runs on hosts without systemd.
    let variables = systemd::daemon_environment("")?.into_iter();
    command.envs(variables.filter(|(name, _)| name.starts_with("CLUSTERD_")));
    Ok(command)
}

fn run_daemon(path: &Path, flag: &str) -> Result<process::Finished, CliError> {
    let finished = process::finish(daemon(path)?.arg(flag))?;
    if finished.is_success {
        return Ok(finished);
    }
    Err(usage(finished.stderr.trim()))
}

/// A configuration in a temporary directory, with this host's drop-ins, for checks that must change
/// nothing.
pub struct Candidate(TempDir);

impl Candidate {
    /// Writes the files of `member`.
    pub fn new(member: &Member, secrets: &Secrets) -> Result<Candidate, CliError> {
        let directory = files::scratch_directory()?;
        let root = directory.path();
        for (_, name, value) in secrets.files(member) {
            files::write(&root.join(name), value, 0o600)?;
        }
        files::write(&root.join(FILE), &render(member, secrets, root)?, 0o600)?;
        let drop_ins = Path::new(CONFIG_DIR).join(DROP_INS);
        if drop_ins.symlink_metadata().is_ok() {
            std::os::unix::fs::symlink(&drop_ins, root.join(DROP_INS))
                .map_err(|cause| files::error("link", &drop_ins, cause))?;
        }
        Ok(Candidate(directory))
    }

    /// The values that the daemon would use.
    pub fn effective(&self) -> Result<Effective, CliError> {
        Effective::load(&self.0.path().join(FILE)).map_err(|error| self.as_installed(&error))
    }

    /// Runs `clusterd --check-config` and shows its warnings.
    pub fn check(&self) -> Result<(), CliError> {
        let finished = run_daemon(&self.0.path().join(FILE), "--check-config");
        let finished = finished.map_err(|error| self.as_installed(&error))?;
        eprint!("{}", finished.stderr);
        Ok(())
    }

    /// The operator has never seen a candidate's path.
    fn as_installed(&self, error: &CliError) -> CliError {
        let directory = self.0.path().display().to_string();
        CliError::new(error.kind, error.message.replace(&directory, CONFIG_DIR))
    }

    /// A command that runs `clusterd` with this configuration.
    pub fn daemon(&self) -> Result<Command, CliError> {
        daemon(&self.0.path().join(FILE))
    }
}

/// The member that is already configured on this host.
#[derive(Clone, Debug)]
pub struct Existing {
    /// The cluster's name.
    pub cluster: String,
    /// The member's name.
    pub name: String,
    /// Its gRPC address.
    pub peer: String,
    /// Whether it only votes.
    pub is_witness: bool,
    /// The members that its configuration lists.
    pub members: Vec<Peer>,
    /// The rest of its configuration.
    pub config: Effective,
}

impl Existing {
    /// Reads the configuration. Returns `None` if there is no `clusterd.toml`.
    pub fn read() -> Result<Option<Existing>, CliError> {
        let path = Path::new(CONFIG_DIR).join(FILE);
        if path.symlink_metadata().is_err() {
            return Ok(None);
        }
        let config = Effective::load(&path)?;
        let members = config.members.iter().map(|entry| Peer {
            name: entry.name.clone(),
            peer: entry.peer.clone(),
            is_witness: entry.kind == "witness",
        });
        let members: Vec<Peer> = members.collect();
        let own = members.iter().find(|peer| peer.name == config.name);
        Ok(Some(Existing {
            cluster: config.cluster.clone(),
            name: config.name.clone(),
            peer: own.map(|own| own.peer.clone()).unwrap_or_default(),
            is_witness: config.postgres.is_none(),
            members,
            config,
        }))
    }

    /// Refuses flags that contradict the configuration, which is never rewritten.
    pub fn check_flags(&self, args: &HostArgs) -> Result<(), CliError> {
        if args.name.as_ref().is_some_and(|name| *name != self.name) {
            return Err(self.contradiction("--name", &self.name));
        }
        if args.address.is_some()
            && endpoint(&network::address(args, None)?, GRPC_PORT) != self.peer
        {
            return Err(self.contradiction("--address", &self.peer));
        }
        let Some(postgres) = &self.config.postgres else {
            return Ok(());
        };
        for (flag, given, actual) in [
            ("--bin-dir", &args.bin_dir, &postgres.bin_dir),
            ("--data-dir", &args.data_dir, &postgres.data_dir),
        ] {
            if let Some(given) = given
                && !is_same(&absolute(given)?, actual)
            {
                return Err(self.contradiction(flag, &actual.display().to_string()));
            }
        }
        Ok(())
    }

    /// The error for a flag whose value differs from the configured one.
    pub fn contradiction(&self, flag: &str, actual: &str) -> CliError {
        refused(format!(
            "this host is already member {} of cluster {}, and {flag} contradicts `{actual}` in \
             {CONFIG_DIR}/{FILE}; omit the flag",
            self.name, self.cluster
        ))
    }

    /// Whether the member has this cluster secret.
    pub fn has_secret(&self, cluster_secret: &str) -> Result<bool, CliError> {
        match &self.config.security.cluster_secret_file {
            Some(path) => Ok(read_token(path)?.trim() == cluster_secret.trim()),
            None => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests;
