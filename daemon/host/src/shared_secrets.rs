//! The private file in the state directory with the secrets that `clusterctl` has given to a member.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, fs, io};

use serde::{Deserialize, Serialize};

use crate::files::if_resolves;

/// The name of the file.
pub const FILE: &str = "secrets.toml";
/// The name of the file with the private keys of `backup enable --identity`.
pub const IDENTITY_FILE: &str = "backup-identity";

const VERSION: u32 = 1;
const MIN_TOKEN_BYTES: usize = 16;
/// The limit of a field in a request.
const MAX_BYTES: usize = 1024;

/// A secret that can be rotated. The token comes last, because it authorizes the other rotations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[allow(missing_docs)] // They would become help text.
pub enum Kind {
    ReplicationPassword,
    RewindPassword,
    SuperuserPassword,
    AppPassword,
    AdminToken,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Kind; 5] = [
        Self::ReplicationPassword,
        Self::RewindPassword,
        Self::SuperuserPassword,
        Self::AppPassword,
        Self::AdminToken,
    ];

    /// Its name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ReplicationPassword => "replication-password",
            Self::RewindPassword => "rewind-password",
            Self::SuperuserPassword => "superuser-password",
            Self::AppPassword => "app-password",
            Self::AdminToken => "admin-token",
        }
    }

    /// Its key in the member's configuration.
    pub fn key(self) -> &'static str {
        match self {
            Self::ReplicationPassword => "postgres.replication_password",
            Self::RewindPassword => "postgres.rewind_password",
            Self::SuperuserPassword => "postgres.superuser_password",
            Self::AppPassword => "postgres.app_password",
            Self::AdminToken => "security.admin_token",
        }
    }

    /// Whether members log in to each other with it.
    pub fn is_member_login(self) -> bool {
        matches!(self, Self::ReplicationPassword | Self::RewindPassword)
    }

    /// Checks that `value` is unchanged by a file, a passfile and an HTTP header.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check(self, value: &str) -> Result<(), String> {
        let is_token = self == Self::AdminToken;
        let least = if is_token { MIN_TOKEN_BYTES } else { 1 };
        if !(least..=MAX_BYTES).contains(&value.len()) {
            Err(format!("the {self} must have {least} to {MAX_BYTES} bytes"))
        } else if value.trim() != value
            || value.contains(|c: char| c.is_control() || c == '\u{feff}')
        {
            Err(format!(
                "the {self} must be one line, without spaces at its ends"
            ))
        } else if is_token && !value.is_ascii() {
            Err(format!("the {self} must be ASCII"))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A step of a rotation. `secrets.proto` describes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Step {
    Stage,
    AlterRole,
    Activate,
    Finish,
}

impl Step {
    /// Every step, in order.
    pub const ALL: [Step; 4] = [Self::Stage, Self::AlterRole, Self::Activate, Self::Finish];

    /// Its name in a request and in the audit log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stage => "stage",
            Self::AlterRole => "alter-role",
            Self::Activate => "activate",
            Self::Finish => "finish",
        }
    }
}

/// A rotated secret that could not be written where it is configured.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    /// The value in use.
    pub value: String,
    /// The [`digest`] of the configured value. Once an operator changes that, it applies again.
    pub replaces: String,
}

/// The secrets of one webhook.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookSecret {
    /// Where events are posted.
    pub url: String,
    /// The service's API key, or a bearer token.
    pub key: Option<String>,
}

/// The content of the file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    /// The version of the format.
    pub version: u32,
    /// The [`digest`] of each further admin token that is accepted until a rotation finishes.
    pub accepted_tokens: BTreeSet<String>,
    /// By kind: the value of an unfinished rotation that is not in use.
    pub staged: BTreeMap<String, String>,
    /// By kind.
    pub overrides: BTreeMap<String, Override>,
    /// By the id in the settings.
    pub webhooks: BTreeMap<String, WebhookSecret>,
}

impl Default for Stored {
    fn default() -> Self {
        Self {
            version: VERSION,
            accepted_tokens: BTreeSet::new(),
            staged: BTreeMap::new(),
            overrides: BTreeMap::new(),
            webhooks: BTreeMap::new(),
        }
    }
}

impl Stored {
    /// Reads the file, which need not exist.
    ///
    /// # Errors
    /// It is unreadable, damaged or from a newer release.
    pub fn read(state_dir: &Path) -> io::Result<Self> {
        let text = if_resolves(fs::read_to_string(state_dir.join(FILE)))?;
        // The parser's message would quote a secret.
        match toml::from_str::<Self>(&text.unwrap_or_default()) {
            Ok(stored) if stored.version == VERSION => Ok(stored),
            Ok(_) => Err(io::Error::other("unknown format version")),
            Err(_) => Err(io::Error::other("the file is damaged")),
        }
    }

    /// The text of the file.
    ///
    /// # Errors
    /// It cannot be serialized.
    pub fn text(&self) -> io::Result<String> {
        toml::to_string(self).map_err(io::Error::other)
    }

    /// The value that is used instead of `configured`.
    pub fn overriding(&self, kind: Kind, configured: &str) -> Option<&str> {
        let found = self.overrides.get(kind.as_str())?;
        (found.replaces == digest(configured)).then_some(found.value.as_str())
    }
}

/// The value that a client on this host must use for `configured`, as far as this user can tell.
pub fn current(state_dir: &Path, kind: Kind, configured: String) -> String {
    let stored = Stored::read(state_dir).unwrap_or_default();
    let overriding = stored.overriding(kind, &configured);
    overriding.map_or(configured, str::to_owned)
}

/// The SHA-256 of a secret without its surrounding whitespace, in hex.
pub fn digest(secret: &str) -> String {
    hex::encode(ring::digest::digest(
        &ring::digest::SHA256,
        secret.trim().as_bytes(),
    ))
}
