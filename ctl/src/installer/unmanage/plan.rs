//! Decides what runs this host's server afterwards, and stores that with the progress.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::export::{self, UNIT};
use crate::exit::CliError;
use crate::host::config::{self, Effective, PostgresTable};
use crate::host::debian_tools::Adopted;
use crate::host::postgres::is_same;
use crate::host::server::{DebianCluster, Server};
use crate::host::{config_path, files, refused, systemd};
use crate::installer::args::Unmanage;
use crate::installer::patroni::{Migration, Service};

/// The files that the takeover saved, below the state directory.
pub const SAVED: &str = "taken-over";
/// The file in which the postmaster records its command line.
pub const OPTIONS: &str = "postmaster.opts";

/// Why this host may leave.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq)]
pub enum Standing {
    /// It is the primary, so it can dissolve the cluster.
    Primary,
    /// It has dissolved the cluster.
    LastPrimary,
    /// It is a standby or a witness of a cluster that cannot continue.
    Standby,
    /// Its server was never taken over, and keeps the role that it had.
    NotAdopted,
}

/// The last step that is complete.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Planned,
    /// The cluster is dissolved, or need not be.
    Decided,
    /// The member is stopped, and the data directory can be started without it.
    Prepared,
}

/// What runs the server afterwards.
#[derive(Debug, Deserialize, Serialize)]
pub enum Successor {
    Patroni(Service),
    /// The unit from before the takeover, with its own configuration.
    FormerUnit(String),
    /// The command line from before the takeover, on a host without our units.
    FormerCommand,
    /// The cluster's configuration, as these files in the data directory.
    Exported(Vec<(String, String)>),
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Database {
    pub data_dir: PathBuf,
    pub bin_dir: PathBuf,
    pub socket_dir: Option<PathBuf>,
    pub user: String,
    pub superuser: String,
    pub successor: Successor,
    /// The content of `postmaster.opts` before the takeover.
    #[serde(default)]
    pub former_options: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Plan {
    pub member: String,
    pub config: PathBuf,
    pub state_dir: PathBuf,
    pub guard_socket: PathBuf,
    /// Whether systemd runs the member.
    pub has_units: bool,
    pub standing: Standing,
    pub is_primary: bool,
    /// `None` on a witness, and on a standby that stays stopped.
    pub database: Option<Database>,
    pub stage: Stage,
    /// The slot that this command has created on the standby's upstream.
    #[serde(default)]
    pub slot: Option<String>,
    /// Debian's clusters in the data directory.
    #[serde(default)]
    pub adopted: Vec<Adopted>,
}

/// Whether this is the configuration that our units use.
pub fn has_units(config: &Path) -> bool {
    is_same(config, &config_path(config::FILE)) && Path::new("/run/systemd/system").is_dir()
}

/// The program and the arguments with which the server ran before the takeover.
pub fn former_command(saved: &Path) -> Result<Vec<String>, CliError> {
    let line = files::read(&saved.join(OPTIONS))?.unwrap_or_default();
    let words = line.trim_end().split(" \"");
    Ok(words.map(|word| word.trim_suffix('"').to_owned()).collect())
}

fn path_of(config: &Path) -> PathBuf {
    config.with_file_name("unmanage-unfinished")
}

impl Plan {
    pub fn new(
        args: &Unmanage,
        path: &Path,
        config: &Effective,
        standing: Standing,
    ) -> Result<Plan, CliError> {
        let socket = config.guard.as_ref().and_then(|it| it.socket.clone());
        let mut plan = Plan {
            member: config.name.clone(),
            config: path.to_owned(),
            state_dir: config.state_dir.clone(),
            guard_socket: socket.unwrap_or_else(|| config.state_dir.join("guard.sock")),
            has_units: has_units(path),
            standing,
            is_primary: !args.standby,
            database: None,
            stage: Stage::Planned,
            slot: None,
            adopted: Vec::new(),
        };
        if let Some(postgres) = &config.postgres {
            let mut server = Server::at(&postgres.data_dir)?;
            let mut adopted = Server::adopted_clusters(&postgres.data_dir)?;
            // The daemon may still unregister this one before it stops.
            adopted.extend(server.clone().filter(|it| it.debian.is_some()));
            let major = server.as_ref().map(|it| it.major);
            let former = adopted.iter().find(|it| Some(it.major) == major);
            let former = former.and_then(|it| it.debian.as_ref());
            if let (Some(server), Some(former)) = (&mut server, former) {
                server.debian = Some(former.clone());
            }
            plan.database = plan.choose(postgres, server, args.without_patroni)?;
            let is_exported = matches!(plan.successor(), Some(Successor::Exported(_)));
            let resumed = former.filter(|it| !is_exported && !it.is_dropped());
            for cluster in adopted.iter().filter_map(|it| it.debian.as_ref()) {
                plan.adopted.push(Adopted {
                    config_dir: cluster.config_dir.clone(),
                    is_resumed: resumed.is_some_and(|it| it.config_dir == cluster.config_dir),
                });
            }
        }
        Ok(plan)
    }

    fn choose(
        &self,
        postgres: &PostgresTable,
        server: Option<Server>,
        without_patroni: bool,
    ) -> Result<Option<Database>, CliError> {
        let Some(server) = server else {
            if self.is_primary {
                return Err(refused(format!(
                    "{} has no database",
                    postgres.data_dir.display()
                )));
            }
            return Ok(None);
        };
        let running = server.postmaster()?.map(|it| it.pid);
        let running = running.and_then(cluster_host::process::bin_dir);
        let bin_dir = running.unwrap_or_else(|| postgres.bin_dir.clone());
        let saved = self.state_dir.join(SAVED);
        let is_untouched = self.standing == Standing::NotAdopted;
        // After a major upgrade, the former configuration belongs to other binaries.
        let command = former_command(&saved)?;
        let program = Path::new(command.first().map_or("", String::as_str));
        let is_dropped = server
            .debian
            .as_ref()
            .is_some_and(DebianCluster::is_dropped);
        let has_former = is_untouched || !is_dropped && is_same(program, &bin_dir.join("postgres"));
        let migration = if self.has_units {
            Migration::read()?
        } else {
            None
        };
        let came_from_patroni = migration.is_some();
        let former = match migration.filter(|_| !without_patroni) {
            Some(migration) if has_former => Some(Successor::Patroni(migration.service)),
            Some(_) => {
                return Err(refused(
                    "Patroni's configuration no longer fits this server; pass --without-patroni",
                ));
            }
            None if !has_former || came_from_patroni => None,
            // A former primary has no upstream.
            None if !self.is_primary && !is_untouched && !saved.join("standby.signal").exists() => {
                None
            }
            None if !self.has_units => Some(Successor::FormerCommand),
            None => match server.unit()?.filter(|unit| unit != systemd::GUARD) {
                Some(unit) => Some(Successor::FormerUnit(unit)),
                None => is_untouched.then_some(Successor::FormerCommand),
            },
        };
        let successor = match former {
            Some(former) => former,
            None if !self.is_primary => return Ok(None),
            None if is_untouched => Successor::FormerCommand,
            None => Successor::Exported(export::files(&self.config, &self.state_dir, postgres)?),
        };
        Ok(Some(Database {
            data_dir: postgres.data_dir.clone(),
            bin_dir,
            socket_dir: postgres.socket_dir.clone(),
            user: postgres.user().to_owned(),
            superuser: postgres
                .superuser
                .as_deref()
                .unwrap_or("postgres")
                .to_owned(),
            successor,
            former_options: files::read(&saved.join(OPTIONS))?,
        }))
    }

    /// The plan of an interrupted command.
    pub fn read(config: &Path) -> Result<Option<Plan>, CliError> {
        let path = path_of(config);
        let plan = files::read(&path)?.map(|text| serde_json::from_str(&text));
        plan.transpose()
            .map_err(|cause| files::error("interpret", &path, cause))
    }

    /// Stores the plan. Only root may read it, because it can contain a private key.
    pub fn advance(&mut self, stage: Stage) -> Result<(), CliError> {
        self.stage = stage;
        let text = serde_json::to_string_pretty(self).map_err(CliError::unexpected)?;
        files::write(&path_of(&self.config), &text, 0o600)
    }

    pub fn remove(&self) -> Result<(), CliError> {
        files::remove(&path_of(&self.config))
    }

    pub fn successor(&self) -> Option<&Successor> {
        self.database.as_ref().map(|it| &it.successor)
    }

    /// The unit that runs the server afterwards.
    pub fn unit(&self) -> Option<&str> {
        match self.successor()? {
            Successor::Patroni(service) => Some(&service.unit),
            Successor::FormerUnit(unit) => Some(unit),
            Successor::Exported(_) => self.has_units.then_some(UNIT),
            Successor::FormerCommand => None,
        }
    }

    /// What the operator agrees to.
    pub fn describe(&self) -> String {
        let (member, runner) = (&self.member, self.unit().unwrap_or("pg_ctl"));
        let cluster = match self.standing {
            Standing::Primary | Standing::LastPrimary => format!(
                "The cluster is dissolved, and {member} remains the primary with one restart. No \
                 other member can be promoted any more.\nFailover, synchronous replication, backups \
                 to clusterd's repository and the endpoint end."
            ),
            Standing::Standby => format!("{member} leaves the cluster, and is not promoted."),
            Standing::NotAdopted => format!("The adoption of {member} is abandoned."),
        };
        let server = match self.successor() {
            None => {
                "PostgreSQL does not run here afterwards. Any data directory is kept.".to_owned()
            }
            Some(Successor::Exported(_)) => format!(
                "{runner} runs the server with its current parameters, access rules and \
                 certificate, which is no longer renewed."
            ),
            Some(_) => format!(
                "{runner} runs the server with its configuration from before the adoption. Settings \
                 made with clusterctl no longer apply."
            ),
        };
        let (config, state) = (self.config.display(), self.state_dir.display());
        format!("{cluster}\n{server}\n{config} and {state} get the suffix .unused.")
    }

    pub fn result(&self) -> String {
        let (member, runner) = (&self.member, self.unit().unwrap_or("pg_ctl"));
        match (self.successor(), self.standing) {
            (None, _) => format!("{member} has left the cluster."),
            (Some(_), Standing::Primary | Standing::LastPrimary) => format!(
                "{runner} now runs the primary on {member}. No slot retains WAL for the standbys \
                 any more, so run this on each other host now:\n\n    clusterctl unmanage --standby"
            ),
            (Some(_), _) => format!("{runner} now runs the server on {member}."),
        }
    }
}
