//! Gives PostgreSQL the certificates of the built-in CA, unless the user has configured `ssl`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::conf_file;
use super::conninfo::TRUSTED_FILE;
use crate::datadir::state::AUTO_CONF;
use crate::options::{BuiltInUse, ConfigInputs, SourceAuthority};
use crate::supervisor::ServerProcess;
use crate::{ConfigFiles, Error, Postgres, Secret, durable_file};

/// The certificate and its key share a file, so that a renewal replaces both at once.
const SERVER_FILE: &str = "builtin-server.pem";
/// The paired site's CAs, without and with a check of host names. The name records the choice for
/// the next daemon process.
const PAIRED_FILES: [(&str, bool); 2] = [("paired-ca.crt", false), ("paired-ca-names.crt", true)];
/// A user who sets one of these parameters manages the server's certificate.
const PARAMETERS: [&str; 3] = ["ssl", "ssl_cert_file", "ssl_key_file"];
/// A clone holds the change lock for as long as it runs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The PEM files for PostgreSQL. It has no `Debug`, because it contains a private key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BuiltInCertificates {
    /// The server's certificate and key.
    pub server: Option<String>,
    /// The CAs against which other members' servers are verified; `None` to verify nothing.
    pub trusted: Option<String>,
    /// The CAs against which the paired site's servers are verified, and nothing else.
    pub paired: Option<String>,
    /// Whether that site's certificates must also name the host.
    pub checks_paired_names: bool,
}

impl ConfigFiles {
    fn builtin_use(&self) -> &BuiltInUse {
        &self.options.replication_tls.builtin
    }

    /// Continues to use the files that an earlier daemon process installed.
    pub(crate) fn load_builtin_tls(&self) {
        let exists = |name: &str| self.state_dir.join(name).exists();
        let paired = PAIRED_FILES.into_iter().find(|(name, _)| exists(name));
        let paired = paired.map(|file| self.paired_authority(file));
        self.builtin_use()
            .set(exists(SERVER_FILE), exists(TRUSTED_FILE), paired);
    }

    fn paired_authority(&self, (name, checks_names): (&str, bool)) -> SourceAuthority {
        let file = self.state_dir.join(name);
        SourceAuthority { file, checks_names }
    }

    /// Whether the CAs that verify the other members are installed.
    pub fn verifies_members(&self) -> bool {
        self.builtin_use().verifies.load(Ordering::Acquire)
    }

    /// Whether the paired site's CAs are installed.
    pub fn verifies_paired_site(&self) -> bool {
        self.builtin_use().paired.lock().is_some()
    }

    /// Whether any file of the built-in CA is installed.
    pub fn has_builtin_tls(&self) -> bool {
        self.builtin_use().serves.load(Ordering::Acquire)
            || self.verifies_members()
            || self.verifies_paired_site()
    }

    /// Whether installing `wanted` may change `primary_conninfo`, which restarts the WAL receiver.
    pub fn would_reconnect(&self, wanted: &BuiltInCertificates) -> bool {
        self.verifies_members() != wanted.trusted.is_some() && self.configured_upstream().is_some()
    }

    /// Whether the user has configured the server's certificate, or turned `ssl` off.
    ///
    /// # Errors
    /// The task that reads the files was aborted.
    pub async fn has_own_ssl(&self) -> Result<bool, Error> {
        let config = self.clone();
        durable_file::blocking(move || config.configures_ssl(&config.inputs())).await
    }

    fn configures_ssl(&self, inputs: &ConfigInputs) -> bool {
        let mut configured = self.user_parameters(inputs);
        if let Ok(Some(text)) = durable_file::read_lossy(&self.data.join(AUTO_CONF)) {
            configured.extend(conf_file::parse(&text));
        }
        PARAMETERS.iter().any(|name| configured.contains_key(*name))
    }

    /// The parameters that make the server present the built-in certificate, if it should.
    pub(crate) fn builtin_ssl_parameters(&self, inputs: &ConfigInputs) -> Vec<(&str, String)> {
        if !self.builtin_use().serves.load(Ordering::Acquire) || self.configures_ssl(inputs) {
            return Vec::new();
        }
        let path = self.state_dir.join(SERVER_FILE).display().to_string();
        let values = ["on".to_owned(), path.clone(), path];
        PARAMETERS.into_iter().zip(values).collect()
    }
}

impl crate::PostgresOptions {
    /// The CAs of the other cluster, if any are known. Those of a pairing follow its rotations, so
    /// they replace the configured ones.
    pub fn source_authority(&self) -> Option<SourceAuthority> {
        let tls = &self.replication_tls;
        let paired = tls.builtin.paired.lock().clone();
        paired.or_else(|| tls.source.clone())
    }

    /// Whether connections to the other cluster verify its certificates.
    pub fn verifies_source(&self) -> bool {
        let sslmode = self.replication_tls.sslmode.as_deref();
        self.source_authority().is_some() || matches!(sslmode, Some("verify-ca" | "verify-full"))
    }

    /// The `ssl_cert_file` and `ssl_ca_file` that the server would load, if `pending` were added to
    /// the generated configuration. Neither is set if `ssl` is off.
    pub fn server_tls_files(
        &self,
        pending: &BTreeMap<String, String>,
    ) -> (Option<PathBuf>, Option<PathBuf>) {
        let [certificate, _, authority] = self.ssl_files(pending);
        (certificate, authority)
    }

    /// The server's certificate chain and private key, unless `ssl` is off.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn server_identity(&self) -> std::io::Result<Option<(String, Secret)>> {
        let [Some(certificate), Some(key), _] = self.ssl_files(&BTreeMap::new()) else {
            return Ok(None);
        };
        let read = |path: PathBuf| {
            let context = |error| {
                std::io::Error::other(format!("could not read {}: {error}", path.display()))
            };
            cluster_host::files::read_lossy(&path).map_err(context)
        };
        // A renewal replaces a file that has both, and must not come between two reads.
        let chain = read(certificate.clone())?;
        let key = if key == certificate {
            chain.clone()
        } else {
            read(key)?
        };
        Ok(Some((chain, Secret::new(key))))
    }

    /// `ssl_cert_file`, `ssl_key_file` and `ssl_ca_file`.
    fn ssl_files(&self, pending: &BTreeMap<String, String>) -> [Option<PathBuf>; 3] {
        let read = |path: PathBuf| {
            let text = durable_file::read_lossy(&path).ok().flatten();
            conf_file::parse(&text.unwrap_or_default())
        };
        let mut all = read(self.state_dir.join("postgresql.conf"));
        all.extend(pending.clone());
        all.extend(read(self.data_dir.join(AUTO_CONF)));
        let ssl = all.get("ssl").map(|value| value.to_ascii_lowercase());
        let is_on = ssl.is_some_and(|value| value == "on" || value.starts_with(['t', 'y', '1']));
        let file = |name: &str, default: &str| {
            let value = all.get(name).map_or(default, String::as_str);
            (is_on && !value.is_empty()).then(|| self.data_dir.join(value))
        };
        [
            file("ssl_cert_file", "server.crt"),
            file("ssl_key_file", "server.key"),
            file("ssl_ca_file", ""),
        ]
    }
}

impl Postgres {
    /// Whether the binaries were built with SSL. Otherwise `ssl = on` would prevent a start.
    ///
    /// # Errors
    /// `postgres` could not be run.
    pub async fn supports_ssl(&self) -> Result<bool, Error> {
        let _lock = self.inner.validating.lock().await;
        let wanted = BTreeMap::from([("ssl".to_owned(), "on".to_owned())]);
        let problems = self.tools().parser_errors(&wanted).await?;
        let is_unsupported = |text: &String| text.contains("SSL is not supported");
        Ok(!problems.iter().any(is_unsupported))
    }

    /// Writes the files and reloads a running server. Returns `false`, having changed nothing, if
    /// another operation is in progress.
    ///
    /// # Errors
    /// A file could not be written, or the reload failed.
    pub async fn install_builtin_tls(&self, wanted: &BuiltInCertificates) -> Result<bool, Error> {
        let locking = self.inner.change_lock.lock();
        let Ok(_lock) = tokio::time::timeout(LOCK_TIMEOUT, locking).await else {
            return Ok(false);
        };
        // A file exists for as long as the configuration names it.
        let (mut needed, mut obsolete) = (Vec::new(), Vec::new());
        let [mut paired, mut unused] = PAIRED_FILES;
        if wanted.checks_paired_names {
            std::mem::swap(&mut paired, &mut unused);
        }
        for (name, text) in [
            (SERVER_FILE, &wanted.server),
            (TRUSTED_FILE, &wanted.trusted),
            (paired.0, &wanted.paired),
            (unused.0, &None),
        ] {
            match text {
                Some(text) => needed.push((self.state_dir().join(name), text.clone())),
                None => obsolete.push(self.state_dir().join(name)),
            }
        }
        let owner = self.owner();
        durable_file::blocking(move || {
            needed
                .iter()
                .try_for_each(|(path, text)| durable_file::write(path, text.as_bytes(), owner))
        })
        .await??;
        let paired = wanted
            .paired
            .is_some()
            .then(|| self.config().paired_authority(paired));
        self.config()
            .builtin_use()
            .set(wanted.server.is_some(), wanted.trusted.is_some(), paired);
        // Every start writes the configuration.
        if matches!(
            self.postmaster().process().await?,
            ServerProcess::Running { .. }
        ) {
            self.apply_config_locked(&self.config().inputs()).await?;
        }
        durable_file::blocking(move || {
            obsolete
                .iter()
                .try_for_each(|path| durable_file::remove(path))
        })
        .await??;
        Ok(true)
    }
}
