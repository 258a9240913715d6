//! This member's copy of its certificates, with which it serves TLS before it has a quorum.

use std::io;
use std::path::Path;
use std::time::Duration;

use cluster_core::features::security::state::tls::{Authority, TlsMode};
use cluster_host::atomic_file::{self, Options};
use cluster_host::clock::millis;
use cluster_host::files::if_exists;
use serde::{Deserialize, Serialize};

use super::authority::{DAY, Error, Signer};
use crate::sys::secret::ClusterSecret;
use crate::sys::tls::{BuiltInMode, BuiltInTls, Tls};

const FILE: &str = "builtin-tls.json";
const LIFETIME: Duration = DAY.saturating_mul(90);
const RENEW_BEFORE_EXPIRY: Duration = DAY.saturating_mul(30);

/// What the listeners use. It has no `Debug`, because it contains a private key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) mode: TlsMode,
    /// The certificates of the trusted CAs.
    pub(super) bundle: String,
    pub(super) server: Option<ServerCertificate>,
}

/// This member's certificate and key, as PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ServerCertificate {
    /// The id of the CA.
    pub(super) issuer: String,
    hosts: Vec<String>,
    expires_unix_ms: u64,
    pub(super) certificate: String,
    pub(super) key: String,
}

impl ServerCertificate {
    pub(super) fn issue(
        authority: &Authority,
        secret: &ClusterSecret,
        name: &str,
        hosts: &[String],
        now_unix_ms: u64,
    ) -> Result<ServerCertificate, Error> {
        let signer = Signer::open(authority, secret)?;
        let (issued, key) = signer.server(name, hosts, now_unix_ms, LIFETIME)?;
        Ok(ServerCertificate {
            issuer: authority.id.clone(),
            hosts: hosts.to_vec(),
            expires_unix_ms: issued.expires_unix_ms,
            certificate: issued.pem,
            key,
        })
    }

    /// Whether it needs no renewal. One that was issued while the clock was far ahead does.
    pub(super) fn is_fresh(&self, issuer: &str, hosts: &[String], now_unix_ms: u64) -> bool {
        let left = self.expires_unix_ms.saturating_sub(now_unix_ms);
        let fresh = millis(RENEW_BEFORE_EXPIRY)..millis(LIFETIME + DAY / 2);
        self.issuer == issuer && self.hosts == hosts && fresh.contains(&left)
    }
}

impl Saved {
    /// A missing file means that built-in TLS is off.
    pub(super) fn read(state_dir: &Path) -> io::Result<Saved> {
        let Some(json) = if_exists(std::fs::read(state_dir.join(FILE)))? else {
            return Ok(Saved::default());
        };
        // The parser's message could quote the key.
        serde_json::from_slice(&json).map_err(|_| io::Error::other("the file is damaged"))
    }

    pub(super) fn write(&self, state_dir: &Path) -> io::Result<()> {
        let options = Options::private();
        atomic_file::replace(&state_dir.join(FILE), &serde_json::to_vec(self)?, options)
    }

    pub(super) fn for_listeners(&self) -> BuiltInTls {
        let server = self.server.as_ref();
        BuiltInTls {
            mode: match self.mode {
                TlsMode::Off => BuiltInMode::Off,
                TlsMode::Prefer => BuiltInMode::Prefer,
                TlsMode::Require => BuiltInMode::Require,
            },
            // `clusterctl join` knows only the CA's hash, and finds the CA in this chain.
            server: server.map(|server| {
                let chain = format!("{}{}", server.certificate, self.bundle);
                (chain, server.key.clone())
            }),
            trusted_pem: self.bundle.clone(),
        }
    }
}

/// Gives the listeners the mode and certificates that this member used before it stopped.
pub fn load_saved(state_dir: &Path, tls: &Tls) {
    let listeners = match Saved::read(state_dir) {
        Ok(saved) if saved.mode == TlsMode::Off => return,
        Ok(saved) => saved.for_listeners(),
        Err(error) => {
            tracing::warn!(%error, file = FILE, "could not read the saved certificates");
            // The file exists, so TLS may be required. The cluster state will restore the mode.
            let unknown = Saved {
                mode: TlsMode::Require,
                ..Saved::default()
            };
            unknown.for_listeners()
        }
    };
    if let Err(error) = tls.set_builtin(listeners) {
        tracing::warn!(%error, file = FILE, "could not use the saved certificates");
    }
}

#[cfg(test)]
mod tests {
    use cluster_host::clock::now_unix_ms;

    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::features::security::certificates::authority::create_authority;

    #[test]
    fn server_certificate_is_saved_privately_and_renewed_when_due() {
        let (secret, now) = (ClusterSecret::new("secret".as_bytes()), now_unix_ms());
        let authority = create_authority(&secret, now).unwrap();
        let hosts = ["db1".to_owned(), "::1".to_owned()];
        let server = ServerCertificate::issue(&authority, &secret, "db1", &hosts, now).unwrap();
        let day = millis(DAY);
        assert!(server.is_fresh(&authority.id, &hosts, now + 59 * day));
        assert!(!server.is_fresh(&authority.id, &hosts, now + 61 * day));
        assert!(!server.is_fresh(&authority.id, &hosts, now - day));
        assert!(!server.is_fresh(&authority.id, &hosts[..1], now));
        assert!(!server.is_fresh("other", &hosts, now));

        let directory = tempfile::tempdir().unwrap();
        assert!(Saved::read(directory.path()).unwrap() == Saved::default());
        let saved = Saved {
            mode: TlsMode::Require,
            bundle: authority.certificate,
            server: Some(server),
        };
        saved.write(directory.path()).unwrap();
        assert!(Saved::read(directory.path()).unwrap() == saved);
        let metadata = std::fs::metadata(directory.path().join(FILE)).unwrap();
        assert_eq!(metadata.mode() & 0o777, 0o600);
    }
}
