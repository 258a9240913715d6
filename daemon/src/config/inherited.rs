//! Combines `[backup]` with the backup configuration that this member inherits from the cluster.
//!
//! The inherited part is kept in the state directory, because it is needed before Raft starts and
//! without a quorum. A problem with it never prevents startup: only a running member can receive
//! the correction.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use cluster_backup::Recipient;
use cluster_backup::storage::pgbackrest;
use cluster_core::features::backups::state::repository::{
    BackupSetup, Destination, SECRETS_FILE, Store,
};
use cluster_host::atomic_file::{self, Options};
use cluster_host::clock::millis;
use cluster_host::files::if_exists;
use cluster_host::shared_secrets::IDENTITY_FILE;
use serde::{Deserialize, Serialize};

use super::integrations::{BackupConfig, MirrorTarget};

const FILE: &str = "backup.json";

/// Each interval costs one query, plus one uploaded object if WAL was written.
pub(super) const STREAM_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(60);

/// The interval of a copy that the config file does not list.
const COPY_INTERVAL: Duration = Duration::from_secs(60);

/// The secret options of object stores, by their location without a trailing slash.
pub type Secrets = BTreeMap<String, BTreeMap<String, String>>;

/// What a member has taken from the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inherited {
    /// From the cluster settings.
    pub settings: BackupSetup,
    /// From the other members' config files.
    pub members: BackupSetup,
}

/// Why a backup configuration cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum InvalidSetup {
    #[error("backup_recipients: {0}")]
    Recipient(String),
    #[error("backup_stream_interval: out of range (0, or 50ms to 1min)")]
    StreamInterval,
    #[error("backup_copies: {0} is the repository itself or a pgBackRest stanza")]
    Copy(String),
    #[error(
        "backup_repository: recipients, copies and a stream interval are not supported with pgBackRest \
         (reset backup_recipients, backup_copies and backup_stream_interval)"
    )]
    PgBackRest,
}

/// Checks what does not depend on a member, and returns the recipients.
///
/// # Errors
/// The first problem.
pub fn validate(setup: &BackupSetup) -> Result<Vec<Recipient>, InvalidSetup> {
    let interval = Duration::from_millis(setup.stream_interval_ms);
    if !interval.is_zero() && !STREAM_INTERVALS.contains(&interval) {
        return Err(InvalidSetup::StreamInterval);
    }
    let is_stanza = |store: &Store| pgbackrest::is_stanza_location(&store.location);
    if setup.store().is_some_and(is_stanza)
        && !setup.differences(&BackupSetup::default()).is_empty()
    {
        return Err(InvalidSetup::PgBackRest);
    }
    for copy in &setup.copies {
        if is_stanza(copy) || setup.store().is_some_and(|main| main.is_at(&copy.location)) {
            return Err(InvalidSetup::Copy(copy.location.clone()));
        }
    }
    let recipients = setup
        .recipients
        .iter()
        .map(|text| text.parse::<Recipient>());
    recipients
        .collect::<Result<_, _>>()
        .map_err(|error| InvalidSetup::Recipient(error.to_string()))
}

/// The inputs of this member's backup configuration.
#[derive(Clone, Debug)]
pub struct BackupSources {
    /// `[backup]`. Its repository is empty if the file names none.
    pub(crate) own: BackupConfig,
    /// Where the inherited configuration and the credentials are kept.
    pub directory: PathBuf,
    /// What this process was started with.
    pub inherited: Inherited,
    /// Whether this process was started with a key from `backup enable --identity`.
    pub(super) had_identity: bool,
}

impl BackupSources {
    /// The repository in the config file.
    pub fn in_file(&self) -> Option<&str> {
        Some(self.own.repository.as_str()).filter(|location| !location.is_empty())
    }

    /// Reads the inherited configuration, and returns the result.
    pub(super) fn load(&mut self) -> anyhow::Result<Option<BackupConfig>> {
        self.had_identity = self.identity_file().is_some();
        let Some(text) = if_exists(fs::read(self.directory.join(FILE)))? else {
            return Ok(self.file_only());
        };
        let inherited = serde_json::from_slice(&text)?;
        let config = self.resolve(&self.setup(&inherited))?;
        self.inherited = inherited;
        Ok(config)
    }

    pub(super) fn file_only(&self) -> Option<BackupConfig> {
        self.in_file().map(|_| self.own.clone())
    }

    /// Keeps `inherited` for the next start.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub fn save(&self, inherited: &Inherited) -> io::Result<()> {
        self.write_credentials(&self.setup(inherited), &self.secrets()?)?;
        write(
            &self.directory.join(FILE),
            &serde_json::to_string(inherited)?,
        )
    }

    /// The configuration that this process runs with.
    pub fn running(&self) -> BackupSetup {
        self.setup(&self.inherited)
    }

    /// The configuration that results from inheriting `inherited`.
    pub fn setup(&self, inherited: &Inherited) -> BackupSetup {
        BackupSetup::resolve(&inherited.settings, &self.file_setup(), &inherited.members)
    }

    /// The part of `[backup]` that the settings can override.
    pub(super) fn file_setup(&self) -> BackupSetup {
        let store = |location: &str, credentials: &Option<PathBuf>| {
            let mut store = Store {
                location: location.to_owned(),
                ..Store::default()
            };
            store.uses_host_role = store.is_object_store() && credentials.is_none();
            store
        };
        let (options, copies) = (&self.own.options, self.own.copies.iter());
        let repository = self
            .in_file()
            .map(|location| store(location, &options.credentials));
        BackupSetup {
            repository: repository.map_or(Destination::Unset, Destination::Store),
            recipients: options.recipients.iter().map(ToString::to_string).collect(),
            copies: copies
                .map(|copy| store(&copy.repository, &copy.credentials))
                .collect(),
            stream_interval_ms: millis(self.own.stream_interval),
        }
    }

    /// Adds this member's credentials, key and tuning to `setup`.
    ///
    /// # Errors
    /// This member cannot use it.
    pub fn resolve(&self, setup: &BackupSetup) -> Result<Option<BackupConfig>, InvalidSetup> {
        let Some(store) = setup.store() else {
            return Ok(None);
        };
        let mut config = self.own.clone();
        // The credentials of one repository are never sent to another.
        let keeps_own =
            self.in_file().is_none_or(|own| store.is_at(own)) && !store.location.starts_with('/');
        for file in [
            &mut config.options.credentials,
            &mut config.read.credentials,
            &mut config.prune_credentials,
        ] {
            *file = file
                .take()
                .filter(|_| keeps_own)
                .or_else(|| self.credentials(store));
        }
        config.repository.clone_from(&store.location);
        config.read.repository.clone_from(&store.location);
        config.read.identity = config.read.identity.take().or_else(|| self.identity_file());
        config.options.recipients = validate(setup)?;
        config.stream_interval = Duration::from_millis(setup.stream_interval_ms);
        let copy = |store: &Store| {
            let own = self
                .own
                .copies
                .iter()
                .find(|own| store.is_at(&own.repository));
            let credentials = own.and_then(|own| own.credentials.clone());
            MirrorTarget {
                repository: store.location.clone(),
                credentials: credentials.or_else(|| self.credentials(store)),
                interval: own.map_or(COPY_INTERVAL, |own| own.interval),
            }
        };
        config.copies = setup.copies.iter().map(copy).collect();
        Ok(Some(config))
    }

    /// The generated credentials file. While the secrets are missing, so is the file, and the store
    /// is not opened with the host's role instead.
    fn credentials(&self, store: &Store) -> Option<PathBuf> {
        let needs_none =
            !store.is_object_store() || store.uses_host_role && store.options.is_empty();
        let hash = ring::digest::digest(&ring::digest::SHA256, store.to_string().as_bytes());
        let name = format!(
            "backup-credentials-{}.toml",
            hex::encode(&hash.as_ref()[..8])
        );
        (!needs_none).then(|| self.directory.join(name))
    }

    fn identity_file(&self) -> Option<PathBuf> {
        Some(self.directory.join(IDENTITY_FILE)).filter(|path| path.exists())
    }

    /// Whether this process must be re-executed to use the private key that it was given.
    pub(crate) fn has_unused_identity(&self) -> bool {
        !self.had_identity
            && self.own.read.identity.is_none()
            && !self.running().recipients.is_empty()
            && self.identity_file().is_some()
    }

    /// The private keys that `backup enable` or `join` gave to this member.
    pub(crate) fn identity(&self) -> io::Result<String> {
        let text = if_exists(fs::read_to_string(self.directory.join(IDENTITY_FILE)))?;
        Ok(text.unwrap_or_default())
    }

    /// Adds the keys in `text`. The earlier ones stay, because older backups need them.
    pub(crate) fn add_identity(&self, text: &str) -> io::Result<()> {
        let known = self.identity()?;
        let lines = text.lines().map(str::trim);
        let added: String = lines
            .filter(|line| !known.contains(*line))
            .flat_map(|line| [line, "\n"])
            .collect();
        if added.is_empty() {
            return Ok(());
        }
        write(&self.directory.join(IDENTITY_FILE), &(added + &known))
    }

    /// The secrets that `backup enable` or `join` gave to this member.
    pub(crate) fn secrets(&self) -> io::Result<Secrets> {
        let text = if_exists(fs::read_to_string(self.directory.join(SECRETS_FILE)))?;
        // The parser's message would quote a secret.
        toml::from_str(&text.unwrap_or_default())
            .map_err(|_| io::Error::other(format!("{SECRETS_FILE} is not valid TOML")))
    }

    pub(crate) fn save_secrets(&self, secrets: &Secrets) -> io::Result<()> {
        let text = toml::to_string(secrets).map_err(io::Error::other)?;
        write(&self.directory.join(SECRETS_FILE), &text)
    }

    /// The secrets file of a new host, which has only the stores of `setup`.
    pub(crate) fn export_secrets(&self, setup: &BackupSetup) -> io::Result<String> {
        let mut secrets = self.secrets()?;
        secrets.retain(|location, _| {
            setup
                .stores()
                .any(|store| store.is_at(location) && !store.uses_host_role)
        });
        toml::to_string(&secrets).map_err(io::Error::other)
    }

    /// Generates the credentials files of `setup`.
    pub(crate) fn write_credentials(
        &self,
        setup: &BackupSetup,
        secrets: &Secrets,
    ) -> io::Result<()> {
        for store in setup.stores() {
            let options = if store.uses_host_role {
                Some(BTreeMap::new())
            } else {
                secrets.get(store.location.trim_end_matches('/')).cloned()
            };
            if let Some((path, mut options)) = self.credentials(store).zip(options) {
                options.extend(store.options.clone());
                write(&path, &toml::to_string(&options).map_err(io::Error::other)?)?;
            }
        }
        Ok(())
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    // A request and a change of the settings may write the same file at once.
    let options = Options {
        has_random_name: true,
        ..Options::private()
    };
    atomic_file::replace(path, text.as_bytes(), options)
}
