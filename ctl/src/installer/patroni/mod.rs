//! Migration from Patroni, for `init` and `join`.
//!
//! The primary is taken over first. Patroni's standbys keep streaming from it with their old role
//! until each of them joins. Patroni stays paused, so none of them is promoted meanwhile.

mod migration;
pub mod remote;
mod service;

use std::fmt::Write as _;
use std::path::Path;

use cluster_core::base::durability::Mode;
use cluster_host::{config_files, installation};
use toml::{Table, Value};

use super::import_patroni::{self, Translated};
use crate::exit::CliError;
use crate::host::args::HostArgs;
use crate::host::postgres::{absolute, is_same};
use crate::host::server::Server;
use crate::host::{Member, refused, usage};
pub use migration::Migration;
use migration::{Progress, slot_name};
pub use service::Service;

/// The Patroni that runs on this host, and its configuration in our terms.
pub struct Patroni {
    service: Service,
    translated: Translated,
    /// The names of its members.
    members: Vec<String>,
}

impl Patroni {
    /// Finds the running Patroni, or the one that manages `--data-dir`.
    pub fn find(args: &HostArgs) -> Result<Option<Patroni>, CliError> {
        let wanted = args.data_dir.as_deref().map(absolute).transpose()?;
        let services = Service::running()?.into_iter();
        let mut found = services.map(Patroni::read).collect::<Result<Vec<_>, _>>()?;
        found.retain(|it| wanted.iter().all(|path| is_same(path, it.data_dir())));
        match found.as_slice() {
            [_, _, ..] => Err(usage(
                "several Patroni services run here; choose with --data-dir",
            )),
            [only] if !only.translated.problems.is_empty() => Err(refused(format!(
                "could not convert the configuration of {}:\n{}",
                only.service.unit,
                only.translated.problems.join("\n")
            ))),
            [] | [_] => Ok(found.pop()),
        }
    }

    fn read(service: Service) -> Result<Patroni, CliError> {
        let host = import_patroni::Host {
            environment: service.environment.clone(),
            working_dir: service.working_dir.clone(),
            installations: installation::packaged(),
        };
        let (file, dynamic) = (service.config.as_deref(), service.dynamic()?);
        Ok(Patroni {
            translated: import_patroni::for_adoption(file, &dynamic, &host),
            members: service.members()?.into_iter().map(|it| it.member).collect(),
            service,
        })
    }

    fn value(&self, table: &str, key: &str) -> Option<&Value> {
        self.translated.config.get(table)?.get(key)
    }

    fn name(&self, key: &str) -> Option<String> {
        Some(self.translated.config.get(key)?.as_str()?.to_owned())
    }

    fn data_dir(&self) -> &Path {
        let value = self.value("postgres", "data_dir");
        Path::new(value.and_then(Value::as_str).unwrap_or_default())
    }

    /// The cluster's name, from Patroni's scope.
    pub fn cluster(&self) -> Option<String> {
        self.name("cluster")
    }

    /// Completes the operator's flags. The name is Patroni's, because tags and slots refer to it.
    pub fn arguments(&self, args: &HostArgs) -> Result<HostArgs, CliError> {
        let name = self.name("name");
        if args.name.is_some() && args.name != name {
            return Err(usage(
                "--name: a member keeps the name that it has in Patroni",
            ));
        }
        let running = cluster_host::process::bin_dir(self.postmaster()?.pid);
        Ok(HostArgs {
            name,
            bin_dir: args.bin_dir.clone().or(running),
            data_dir: Some(self.data_dir().to_owned()),
            ..args.clone()
        })
    }

    /// The server that it manages.
    pub fn server(&self) -> Result<Server, CliError> {
        let superuser = self.value("postgres", "superuser");
        Server::require(self.data_dir(), superuser.and_then(Value::as_str))
    }

    fn postmaster(&self) -> Result<cluster_host::pid_file::PidFile, CliError> {
        let running = self.server()?.postmaster()?.filter(|it| it.is_ready());
        running.ok_or_else(|| refused("Patroni's server is not running; see `patronictl list`"))
    }

    /// Its server, which must be the primary.
    pub fn primary(&self) -> Result<Server, CliError> {
        if self.data_dir().join("standby.signal").exists() {
            return Err(refused(
                "Patroni runs a standby here; run `clusterctl init --adopt` on the leader's host, \
                 and then `clusterctl join --adopt` here",
            ));
        }
        self.server()
    }

    /// Adds this host's settings to the configuration of a member.
    pub fn configure(&self, member: &mut Member) -> Result<(), CliError> {
        let mut keys = self.translated.config.clone();
        keys.retain(|key, _| !["cluster", "name", "settings"].contains(&key));
        for (table, key) in [("postgres", "bin_dir"), ("log", "directory")] {
            if let Some(Value::Table(table)) = keys.get_mut(table) {
                table.remove(key);
            }
        }
        let postmaster = self.postmaster()?;
        if let Some(database) = &mut member.database {
            database.port = postmaster.port;
            database
                .keys
                .insert("os_user".into(), self.server()?.owner()?.into());
            database.keys.remove("socket_dir");
            // Patroni's samples put the socket in or next to the data directory.
            let socket_dir = postmaster.socket_dir;
            let is_usable = |it: &Path| it.is_absolute() && !it.starts_with(self.data_dir());
            if let Some(path) = socket_dir.filter(|it| is_usable(it)) {
                database
                    .keys
                    .insert("socket_dir".into(), path.display().to_string().into());
            } else {
                let mode = crate::host::config::PRIVATE_SOCKET.into();
                database.keys.insert("socket_mode".into(), mode);
            }
        }
        config_files::merge(&mut member.keys, keys);
        Ok(())
    }

    /// Like [`Patroni::configure`], with the roles and the settings of the new cluster.
    pub fn configure_first(&self, member: &mut Member) -> Result<(), CliError> {
        self.configure(member)?;
        if let Some(database) = &mut member.database {
            let keys = &mut database.keys;
            keys.insert("replication_user".into(), remote::REPLICATION_ROLE.into());
            keys.insert("rewind_user".into(), remote::REWIND_ROLE.into());
        }
        let settings = self
            .translated
            .config
            .get("settings")
            .and_then(Value::as_table);
        let mut settings: Table = settings.cloned().unwrap_or_default();
        if !self.durability().is_empty() {
            settings.retain(|key, _| !DURABILITY_KEYS.contains(&key));
        }
        member.keys.insert("settings".into(), settings.into());
        Ok(())
    }

    /// The durability settings, if they are stricter than a single member allows.
    fn durability(&self) -> Vec<(String, String)> {
        let value = |key: &str| self.value("settings", key);
        let is_strict = value("mode").and_then(Value::as_str) == Some(Mode::Strict.as_str());
        if !is_strict && value("sync_standbys").and_then(Value::as_integer) <= Some(1) {
            return Vec::new();
        }
        let text = |it: &Value| it.as_str().map_or_else(|| it.to_string(), str::to_owned);
        let keys = DURABILITY_KEYS.iter();
        keys.filter_map(|key| Some(((*key).to_owned(), text(value(key)?))))
            .collect()
    }

    /// What the operator must know about Patroni's settings.
    pub fn notes(&self) -> String {
        let mut text = format!(
            "Settings of {} that are not carried over\n",
            self.service.unit
        );
        // The socket directory is taken from the running server, and the pause is ours.
        let is_kept =
            |key: &str| key.contains("unix_socket_directories") || key.starts_with("pause");
        for (key, advice) in self
            .translated
            .unconverted
            .iter()
            .filter(|(key, _)| !is_kept(key))
        {
            let _ = writeln!(text, "  {key}: {advice}");
        }
        text + "\n"
    }

    /// Records how to continue. Without a Patroni, it removes the record of an earlier attempt.
    pub fn record(patroni: Option<&Patroni>) -> Result<(), CliError> {
        let Some(patroni) = patroni else {
            return Migration::remove();
        };
        // A permanent slot with a member's name is that member's slot.
        let mut settings = patroni.translated.assignments.clone();
        let slots = patroni
            .members
            .iter()
            .map(|name| format!("slots.{}", slot_name(name)));
        let slots: Vec<String> = slots.collect();
        settings.retain(|(key, _)| !slots.contains(key));
        let migration = Migration {
            service: patroni.service.clone(),
            members: patroni.members.clone(),
            is_first: !patroni.data_dir().join("standby.signal").exists(),
            settings,
            durability: patroni.durability(),
            progress: Progress::Planned,
        };
        migration.store()
    }
}

const DURABILITY_KEYS: [&str; 3] = ["mode", "sync_standbys", "min_sync_standbys"];
