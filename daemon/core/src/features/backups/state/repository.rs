//! The backup configuration that must be equal on all members. It has no secret and names no
//! local file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The file in the state directory that has the secret options of the object stores.
pub const SECRETS_FILE: &str = "backup-secrets.toml";

const SCHEMES: &str = "s3 s3a gs az adl azure abfs abfss https";
const HOST_ROLE: &str = "host_role";

/// The options that say where an object store is and how to talk to it, without the provider's
/// prefix. Any other one may be a secret.
const PUBLIC_OPTIONS: &str = "account_name allow_http checksum_algorithm connect_timeout \
    default_region endpoint endpoint_url read_timeout region virtual_hosted_style_request";

/// An invalid location or recipient. The message never repeats the text, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum InvalidRepository {
    #[error(
        "expected the absolute path of a directory, s3://…, gs://…, az://… or pgbackrest:STANZA"
    )]
    Location,
    #[error(
        "only an endpoint, a region and similar options can be stored in the settings (give secrets to `clusterctl backup enable --credentials FILE`)"
    )]
    Secret,
    #[error("expected public keys (age1…), separated by commas")]
    Recipient,
}

/// A directory, an object store or a pgBackRest stanza.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Store {
    /// The path or URL.
    pub location: String,
    /// The public options of an object store.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
    /// Whether members authenticate with their host's cloud role instead of credentials.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uses_host_role: bool,
}

impl Store {
    /// Whether it is neither a directory nor a stanza.
    pub fn is_object_store(&self) -> bool {
        !self.location.starts_with('/') && self.location.contains("://")
    }

    /// Whether `location` is this store's.
    pub fn is_at(&self, location: &str) -> bool {
        self.location.trim_end_matches('/') == location.trim_end_matches('/')
    }

    /// Whether an option of an object store may be stored in the settings.
    pub fn is_public_option(name: &str, value: &str) -> bool {
        let mut prefixes = ["aws_", "azure_storage_", "azure_"].into_iter();
        let name = prefixes
            .find_map(|prefix| name.strip_prefix(prefix))
            .unwrap_or(name);
        PUBLIC_OPTIONS.split(' ').any(|public| public == name)
            && value
                .chars()
                .all(|c| c.is_ascii_graphic() && !"@?,'\"".contains(c))
    }
}

impl FromStr for Store {
    type Err = InvalidRepository;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let mut store = Store {
            location: text.to_owned(),
            ..Store::default()
        };
        if text.contains(char::is_control) {
            return Err(InvalidRepository::Location);
        }
        let is_stanza = text.starts_with("pgbackrest:") && !text.contains([' ', '/']);
        if text.starts_with('/') || is_stanza {
            return Ok(store);
        }
        let mut words = text.split_whitespace();
        let url = words.next().unwrap_or_default();
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        if rest.is_empty() || !SCHEMES.split(' ').any(|known| known == scheme) {
            return Err(InvalidRepository::Location);
        }
        if rest.contains('?')
            || rest
                .rsplit_once('@')
                .is_some_and(|(user, _)| user.contains(':'))
        {
            return Err(InvalidRepository::Secret);
        }
        url.clone_into(&mut store.location);
        for word in words {
            match word.split_once('=') {
                None if word == HOST_ROLE => store.uses_host_role = true,
                Some((name, value)) if Store::is_public_option(name, value) => {
                    store.options.insert(name.to_owned(), value.to_owned());
                }
                Some(_) | None => return Err(InvalidRepository::Secret),
            }
        }
        Ok(store)
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)?;
        for (name, value) in &self.options {
            write!(f, " {name}={value}")?;
        }
        if self.uses_host_role {
            write!(f, " {HOST_ROLE}")?;
        }
        Ok(())
    }
}

/// Where backups and WAL go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// Each member's config file decides.
    #[default]
    Unset,
    /// Nowhere, whatever the config files say.
    Off,
    /// To this repository.
    Store(Store),
}

/// The shared backup configuration from one source. A field with its default is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSetup {
    /// The repository.
    pub repository: Destination,
    /// The public keys for which backups and WAL are encrypted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// The off-site copies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<Store>,
    /// The interval at which partial segments are archived.
    pub stream_interval_ms: u64,
}

impl BackupSetup {
    /// The repository, if there is one.
    pub fn store(&self) -> Option<&Store> {
        match &self.repository {
            Destination::Store(store) => Some(store),
            Destination::Unset | Destination::Off => None,
        }
    }

    /// The repository and its copies.
    pub fn stores(&self) -> impl Iterator<Item = &Store> {
        self.store().into_iter().chain(&self.copies)
    }

    /// Takes each field that is not set from `other`.
    pub fn or(&self, other: &BackupSetup) -> BackupSetup {
        fn pick<T: Clone + Default + PartialEq>(first: &T, second: &T) -> T {
            T::clone(if *first == T::default() {
                second
            } else {
                first
            })
        }
        BackupSetup {
            repository: pick(&self.repository, &other.repository),
            recipients: pick(&self.recipients, &other.recipients),
            copies: pick(&self.copies, &other.copies),
            stream_interval_ms: pick(&self.stream_interval_ms, &other.stream_interval_ms),
        }
    }

    /// The keys of `[backup]` that differ, apart from the repository.
    pub fn differences(&self, other: &BackupSetup) -> Vec<&'static str> {
        fn copies(setup: &BackupSetup) -> BTreeSet<&str> {
            setup
                .copies
                .iter()
                .map(|copy| copy.location.trim_end_matches('/'))
                .collect()
        }
        [
            (
                "recipients",
                BTreeSet::from_iter(&self.recipients) != BTreeSet::from_iter(&other.recipients),
            ),
            ("copies", copies(self) != copies(other)),
            (
                "stream_interval",
                self.stream_interval_ms != other.stream_interval_ms,
            ),
        ]
        .into_iter()
        .filter_map(|(key, differs)| differs.then_some(key))
        .collect()
    }

    /// Describes the protection that a change to `next` gives up.
    pub fn warnings(&self, next: &BackupSetup) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(old) = self.store()
            && next.store().is_none_or(|new| !new.is_at(&old.location))
        {
            warnings.push(format!(
                "backup_repository: WAL is no longer archived to {}, and the cluster no longer restores from it",
                old.location
            ));
        } else if next.repository == Destination::Off && self.repository != Destination::Off {
            warnings.push("backup_repository off: WAL is no longer archived".to_owned());
        }
        if !self.recipients.is_empty() && next.recipients.is_empty() {
            warnings.push("backup_recipients: new backups and WAL are not encrypted".to_owned());
        }
        warnings
    }
}

/// The backup configuration that a member runs with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSetupReport {
    /// The configuration.
    pub setup: BackupSetup,
    /// Its own config file names a repository.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_file: bool,
    /// It waits for its turn to reload with another configuration.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wants_reload: bool,
}

/// Checks the form of a public key, so that a private one is never stored.
///
/// # Errors
/// The text is not an age recipient.
pub fn recipient(text: &str) -> Result<String, InvalidRepository> {
    let text = text.trim();
    let is_valid = text.starts_with("age1") && text.chars().all(|c| c.is_ascii_alphanumeric());
    is_valid
        .then(|| text.to_owned())
        .ok_or(InvalidRepository::Recipient)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_round_trip_and_hold_no_secret() {
        for text in [
            "/srv/My Backups",
            "pgbackrest:main",
            "s3://b/p aws_region=x host_role",
        ] {
            assert_eq!(text.parse::<Store>().unwrap().to_string(), text);
        }
        for text in [
            "s3://key:hu/sh@b/p",
            "az://c/p?sig=hush",
            "s3://b aws_secret_access_key=hush",
            "s3://b aws_endpoint=https://me:hush@host",
        ] {
            assert_eq!(text.parse::<Store>(), Err(InvalidRepository::Secret));
        }
        assert!(recipient("AGE-SECRET-KEY-1ABC").is_err());
    }
}
