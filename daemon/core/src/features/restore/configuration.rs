//! The configuration that a new cluster takes from the repository that it is restored from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::state::origin::BackupOrigin;
use crate::base::Recurrence;
use crate::features::backups::state::repository::BackupSetup;
use crate::features::settings::values::Settings;

/// A cluster's configuration, as its primary stores it in the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedConfiguration {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster settings, with the recipients and the stream interval that were in effect.
    pub settings: Settings,
    /// The primary's `postgres.port`.
    pub port: u16,
    /// Its `postgres.hba`.
    pub hba: Vec<String>,
    /// Its `postgres.parameters`.
    pub parameters: BTreeMap<String, String>,
    /// Its keys of `[postgres]` that name a role or a database.
    pub names: BTreeMap<String, String>,
    /// How it can be reached.
    #[serde(skip_serializing_if = "Reach::is_open")]
    pub reach: Reach,
}

/// The limits on who can reach a server, which a server with the same access rules needs too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// Whether it listens only on some of its host's addresses.
    pub has_listen_list: bool,
    /// The mode of its socket, unless every user can connect.
    pub socket_mode: Option<u32>,
    /// The group of its socket; empty for the default.
    pub socket_group: String,
}

impl Reach {
    fn is_open(&self) -> bool {
        *self == Reach::default()
    }
}

/// Describes the restore of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The backup.
    pub origin: BackupOrigin,
    /// The backup's major version.
    pub major: u32,
    /// The recovery target time, as an absolute time.
    pub time: Option<String>,
    /// The part of the saved configuration that applies to the new cluster. Only preloaded libraries
    /// remain in its `parameters`; the others have become settings.
    pub configuration: SavedConfiguration,
    /// What is not restored, for the operator.
    pub notes: Vec<String>,
}

impl Settings {
    /// Removes what belongs to the hosts, addresses and repositories of the cluster that these
    /// settings were saved by. Returns notes on what its replacement must set up again.
    pub fn detach(&mut self, takes_over: bool) -> Vec<String> {
        let setup = self.recovery.backup_setup();
        let had_member_settings = !self.zones.is_empty() || !self.members.is_empty();
        let notes = [
            (
                !self.webhooks.is_empty(),
                "webhooks are not restored; see `clusterctl webhook add`",
            ),
            (
                self.security != self.security.portable(),
                "of the security settings, only require_viewer is restored; set the others once the hosts have joined",
            ),
            (
                self.endpoint.take().is_some(),
                "the endpoint is not restored; see `clusterctl endpoint enable`",
            ),
            (
                !setup.copies.is_empty(),
                "off-site copies are not restored; see `clusterctl backup enable --copy`",
            ),
            (
                had_member_settings,
                "zones and the settings of single members are not restored",
            ),
            (
                !self.slots.is_empty(),
                "replication slots have lost their positions, so their consumers must resynchronize",
            ),
        ];
        self.webhooks.clear();
        self.security = self.security.portable();
        self.zones.clear();
        self.members.clear();
        self.standby_cluster = None;
        let recovery = &mut self.recovery;
        recovery.set_backup_setup(BackupSetup {
            recipients: setup.recipients,
            stream_interval_ms: if takes_over {
                setup.stream_interval_ms
            } else {
                0
            },
            ..BackupSetup::default()
        });
        if !takes_over {
            // A copy has no consumers, and is not held to the original's objectives.
            self.slots.clear();
            let default = Settings::default().recovery;
            (recovery.rto_ms, recovery.rpo_ms) = (default.rto_ms, default.rpo_ms);
            recovery.backup_age_ms = default.backup_age_ms;
            recovery.verification_age_ms = default.verification_age_ms;
            recovery.failover_drill_schedule = Recurrence::default();
            recovery.restore_drill_schedule = Recurrence::default();
        }
        let notes = notes
            .into_iter()
            .filter(|(applies, _)| *applies && takes_over);
        notes.map(|(_, note)| note.to_owned()).collect()
    }
}
