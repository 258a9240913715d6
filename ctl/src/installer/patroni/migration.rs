//! The record of this host's migration, and the steps before and after its takeover.

use std::path::Path;
use std::time::Duration;

use cluster_proto::v1;
use serde::{Deserialize, Serialize};

use super::remote;
use super::service::Service;
use crate::client::follow::{Deadline, follow};
use crate::client::{self, Client};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings;
use crate::host::server::Server;
use crate::host::{Existing, Host, config_path, files, refused, systemd};
use crate::installer::import_patroni::normalize_name;
use crate::options::Global;
use crate::output::Paint;
use crate::request::requester;

const FILE: &str = "patroni.json";
/// Patroni reads its configuration every `loop_wait`, by default 10 s.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(120);
const PHYSICAL_SLOTS: &str =
    "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical'";

/// How far the migration has got.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq)]
pub enum Progress {
    Planned,
    /// Patroni no longer promotes or stops anything.
    Paused,
    Finished,
}

/// What is needed once Patroni has stopped. It is kept for `unmanage`.
#[derive(Debug, Deserialize, Serialize)]
pub struct Migration {
    pub service: Service,
    /// The names of Patroni's members.
    pub(super) members: Vec<String>,
    /// Whether this host had the primary.
    pub(super) is_first: bool,
    /// The cluster settings that no configuration file can hold.
    pub(super) settings: Vec<(String, String)>,
    /// The settings that become valid when enough hosts have joined.
    pub(super) durability: Vec<(String, String)>,
    pub(super) progress: Progress,
}

impl Migration {
    /// The record, if this host came from Patroni.
    pub fn read() -> Result<Option<Migration>, CliError> {
        let path = config_path(FILE);
        let parse = |text: String| serde_json::from_str(&text);
        let record = files::read(&path)?.map(parse).transpose();
        record.map_err(|cause| files::error("interpret", &path, cause))
    }

    /// The record, while steps remain.
    pub fn unfinished() -> Result<Option<Migration>, CliError> {
        Ok(Migration::read()?.filter(|it| it.progress != Progress::Finished))
    }

    /// Forgets that this host came from Patroni.
    pub fn remove() -> Result<(), CliError> {
        files::remove(&config_path(FILE))
    }

    pub(super) fn store(&self) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(self).map_err(CliError::unexpected)?;
        files::write(&config_path(FILE), &text, 0o600)
    }

    /// Pauses Patroni everywhere and stops it here. Its server keeps running.
    pub async fn stop_patroni(mut self, host: &Host, server: &Server) -> Result<(), CliError> {
        let unit = self.service.unit.clone();
        if systemd::is_active(&unit)? {
            host.step("pause Patroni", || self.service.set_paused(true))?;
            wait_until_paused(&server.data_dir).await?;
            if server.data_dir.join("standby.signal").exists() == self.is_first {
                return Err(refused(
                    "Patroni has changed this server's role in the meantime; switch back with \
                     `patronictl switchover`, and repeat this command",
                ));
            }
            self.progress = Progress::Paused;
            self.store()?;
        } else if self.progress == Progress::Planned {
            return Err(refused(format!(
                "Patroni stopped before it was paused, and may have failed over; run `systemctl \
                 start {unit}` and repeat this command"
            )));
        }
        host.step(&format!("stop and disable {unit}"), || {
            self.service.retire()
        })
    }

    /// Applies Patroni's shared settings and drops the slots that are now unused.
    pub async fn finish(
        mut self,
        global: &Global,
        host: &Host,
        client: &Client,
        existing: &Existing,
    ) -> Result<(), CliError> {
        let context = Context {
            client: client.clone(),
            global: global.clone(),
            paint: Paint::for_stdout(),
        };
        if self.is_first {
            for setting in self.settings.chunks(1) {
                Box::pin(assign(&context, setting)).await?;
            }
        } else if !self.durability.is_empty() {
            Box::pin(assign(&context, &self.durability)).await?;
        }
        host.step("drop Patroni's unused member slots", || Ok(()))?;
        let unmet =
            |status: &v1::Status| self.drop_slots(existing, status).err().map(|it| it.message);
        Box::pin(host.wait(client, &existing.name, unmet)).await?;
        self.progress = Progress::Finished;
        self.store()
    }

    /// Drops this host's old slot on every member, and here those of the other hosts. The primary
    /// keeps the slot of each standby until that has joined.
    fn drop_slots(&self, existing: &Existing, status: &v1::Status) -> Result<(), CliError> {
        let postgres = existing.config.postgres.as_ref();
        let postgres = postgres.ok_or_else(|| refused("a witness has no PostgreSQL"))?;
        let server = Server::require(&postgres.data_dir, postgres.superuser.as_deref())?;
        let query = |sql: &str| server.query(&postgres.bin_dir, "template1", sql);
        let own = self
            .members
            .iter()
            .find(|it| normalize_name(it) == existing.name);
        let own = slot_name(own.unwrap_or(&existing.name));
        // Patroni soon forgets the hosts that have already joined.
        let is_of_member = |slot: &str| {
            self.members.iter().any(|name| slot_name(name) == slot)
                || status
                    .members
                    .iter()
                    .any(|it| it.name == normalize_name(slot))
        };
        for slot in query(PHYSICAL_SLOTS)?.lines() {
            if slot == own || !self.is_first && is_of_member(slot) {
                query(&format!("SELECT pg_drop_replication_slot('{slot}')"))?;
            }
        }
        let others = status.members.iter().filter(|it| it.name != existing.name);
        for member in others.filter(|it| it.is_primary() || it.is_replicating()) {
            remote::drop_slot(existing, &member.addresses().postgres, &own)?;
        }
        Ok(())
    }
}

/// Patroni stores the dynamic configuration in the data directory once it has applied it. Before
/// that, it would stop PostgreSQL when it exits.
async fn wait_until_paused(data_dir: &Path) -> Result<(), CliError> {
    let poll = async || {
        let text = files::read(&data_dir.join("patroni.dynamic.json"))?.unwrap_or_default();
        Ok(match serde_json::from_str::<serde_json::Value>(&text) {
            Ok(applied) if applied["pause"] == true => client::follow::Progress::Done(()),
            Ok(_) | Err(_) => client::follow::Progress::Stale,
        })
    };
    let unfinished = |_: &str| "Patroni has not applied the pause; see its log".to_owned();
    follow(Deadline::after(PAUSE_TIMEOUT), poll, unfinished).await
}

/// Changes settings together. A refusal is only a warning, because the member already serves.
async fn assign(context: &Context, settings: &[(String, String)]) -> Result<(), CliError> {
    let assignments = settings.iter().map(|(key, value)| v1::Assignment {
        key: key.clone(),
        value: value.clone(),
        member: String::new(),
    });
    let message = v1::ChangeSettingsRequest {
        assignments: assignments.collect(),
        by: requester(Some("migration from Patroni")),
        ..v1::ChangeSettingsRequest::default()
    };
    let keys: Vec<&str> = settings.iter().map(|(key, _)| key.as_str()).collect();
    let keys = keys.join(", ");
    match settings::commands::send(context, message).await {
        Ok(_) => eprintln!("- set {keys} as in Patroni"),
        Err(error) if matches!(error.kind, ExitKind::Refused | ExitKind::Usage) => {
            eprintln!("clusterctl: warning: Patroni's {keys} could not be set yet: {error}");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Source: `slot_name_from_member_name` in Patroni's `dcs/__init__.py`.
pub(super) fn slot_name(member: &str) -> String {
    let mut name = String::new();
    for letter in member.to_lowercase().chars() {
        match letter {
            'a'..='z' | '0'..='9' | '_' => name.push(letter),
            '-' | '.' => name.push('_'),
            other => name += &format!("u{:04}", u32::from(other)),
        }
    }
    name.truncate(63);
    name
}
