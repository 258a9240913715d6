//! Resolves secrets and validates `[security]`.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;

use super::super::{Secret, Security};
use super::Validator;
use crate::config::file_tables::SecurityTable;
use crate::sys::tls::{HttpClientAuth, SourceCas, Tls, TlsFiles, TlsMode};

/// Minimum length of the cluster secret and the admin token. 16 random bytes are 24 characters in
/// base64.
const MIN_SECRET_LENGTH: usize = 16;

/// The places from which a secret can come.
pub(super) struct SecretSource<'a> {
    /// The key of the inline value; the key of the file has `_file` appended.
    pub(super) key: &'a str,
    /// The environment variable, which takes precedence.
    pub(super) variable: &'a str,
    /// The inline value. Unless a file is configured, the resolved secret is stored here so that
    /// `--dump-config` shows it as set.
    pub(super) inline: &'a mut Option<Secret>,
    /// The file named in the configuration.
    pub(super) file: &'a Option<PathBuf>,
}

impl Validator<'_> {
    pub(super) fn secret(&mut self, source: SecretSource<'_>) -> Option<Secret> {
        let SecretSource {
            key,
            variable,
            inline,
            file,
        } = source;
        let file_key = format!("{key}_file");
        if inline.is_some() && file.is_some() {
            self.problem(key, format!("also set as {file_key} (keep one)"));
        }
        let overriding = (self.environment)(variable);
        let configured = if let Some(path) = file {
            if overriding.is_none() {
                self.private_file(&file_key, path);
            }
            let text = cluster_host::text::read(path);
            // `private_file` has reported a file that cannot be opened.
            if let (Err(error), None) = (&text, &overriding)
                && error.kind() == ErrorKind::InvalidData
            {
                self.problem(
                    &file_key,
                    format!("could not read {}: {error}", path.display()),
                );
            }
            text.ok().map(|text| text.trim_end().to_owned())
        } else {
            inline.as_ref().map(|secret| secret.expose().to_owned())
        };
        if let (Some(used), Some(ignored)) = (&overriding, &configured)
            && used != ignored
        {
            self.shadowed_secrets
                .insert(format!("{key} ({variable})"), Secret::new(ignored));
        }
        let origin = file.clone().filter(|_| overriding.is_none());
        let text = overriding
            .or(configured)
            .map(|text| self.rotated(key, text, origin));
        if text.as_ref().is_some_and(String::is_empty) {
            self.problem(key, "empty (remove the key or set a value)");
        }
        let secret = text.map(Secret::new);
        self.secrets.extend(secret.clone());
        self.credential_files.extend(file.clone());
        if file.is_none() {
            inline.clone_from(&secret);
        }
        secret
    }

    /// Redacts the value of a PostgreSQL parameter if it may contain a secret.
    pub(super) fn redact_parameter(&mut self, name: &str, value: &str) {
        let markers = ["_command", "conninfo", "passphrase", "password"];
        if markers.iter().any(|marker| name.contains(marker)) && value.len() >= 8 {
            self.secrets.push(Secret::new(value));
        }
    }

    /// Resolves a secret that must be hard to guess.
    fn long_secret(&mut self, source: SecretSource<'_>) -> Option<Secret> {
        let key = source.key;
        let secret = self.secret(source);
        if let Some(secret) = &secret
            && (1..MIN_SECRET_LENGTH).contains(&secret.expose().len())
        {
            self.problem(
                key,
                format!(
                    "too short (use a random value of at least {MIN_SECRET_LENGTH} characters)"
                ),
            );
        }
        secret
    }

    pub(super) fn security(&mut self, table: &mut SecurityTable) -> Security {
        let cluster_secret = self.long_secret(SecretSource {
            key: "security.cluster_secret",
            variable: "CLUSTERD_CLUSTER_SECRET",
            inline: &mut table.cluster_secret,
            file: &table.cluster_secret_file,
        });
        if cluster_secret.is_none() && table.cluster_secret_file.is_none() {
            self.problem(
                "security.cluster_secret",
                "missing (set cluster_secret_file to a file with the same random value on \
                 every member)",
            );
        }
        let alternate = self.long_secret(SecretSource {
            key: "security.alternate_cluster_secret",
            variable: "CLUSTERD_ALTERNATE_CLUSTER_SECRET",
            inline: &mut table.alternate_cluster_secret,
            file: &table.alternate_cluster_secret_file,
        });
        let admin_token = self.long_secret(SecretSource {
            key: "security.admin_token",
            variable: "CLUSTERD_ADMIN_TOKEN",
            inline: &mut table.admin_token,
            file: &table.admin_token_file,
        });
        let alternate_token = self.long_secret(SecretSource {
            key: "security.alternate_admin_token",
            variable: "CLUSTERD_ALTERNATE_ADMIN_TOKEN",
            inline: &mut table.alternate_admin_token,
            file: &table.alternate_admin_token_file,
        });
        let tls_key_password = self.secret(SecretSource {
            key: "security.tls_key_password",
            variable: "CLUSTERD_TLS_KEY_PASSWORD",
            inline: &mut table.tls_key_password,
            file: &table.tls_key_password_file,
        });
        Security {
            cluster_secret: cluster_secret.unwrap_or_else(|| Secret::new("")),
            alternate_cluster_secret: alternate,
            admin_token,
            tls: self.tls(table, tls_key_password.as_ref()),
            source_cas: SourceCas::default(),
            builtin_tls: table.builtin_tls,
            allows_plain_text: table.tls_cert.is_some() && table.tls_mode != "require",
            allow_join: table.allow_join,
            alternate_admin_token: alternate_token,
            require_viewer: table.require_viewer,
            write_allowlist: self.networks(&table.write_allowlist),
        }
    }

    /// Host names are not accepted, because whoever controls DNS would then control write access.
    fn networks(&mut self, entries: &[String]) -> Vec<IpNet> {
        let mut networks = Vec::new();
        for text in entries {
            let single_host = text.parse::<IpAddr>().map(IpNet::from);
            match single_host.or_else(|_| text.parse::<IpNet>()) {
                Ok(network) => networks.push(network),
                Err(_) => {
                    let text =
                        format!("`{text}` is not an IP address or network (example: 10.0.0.0/8)");
                    self.problem("security.write_allowlist", text);
                }
            }
        }
        networks
    }

    fn tls_mode(&mut self, table: &SecurityTable) -> TlsMode {
        let modes = [
            ("require", TlsMode::Require),
            ("prefer", TlsMode::Prefer),
            ("accept", TlsMode::Accept),
        ];
        let mode = self.keyword("security.tls_mode", &table.tls_mode, &modes);
        if mode != TlsMode::Require && (table.client_auth || table.http_client_auth != "none") {
            self.problem(
                "security.tls_mode",
                "must be require with client_auth or http_client_auth, because plain text has no \
                 client certificates",
            );
        }
        mode
    }

    fn tls(&mut self, table: &SecurityTable, key_password: Option<&Secret>) -> Option<Tls> {
        let mode = self.tls_mode(table);
        let scopes = [
            ("none", HttpClientAuth::None),
            ("writes", HttpClientAuth::Writes),
            ("all", HttpClientAuth::All),
        ];
        let key = "security.http_client_auth";
        let http_client_auth = self.keyword(key, &table.http_client_auth, &scopes);
        let given = [&table.tls_cert, &table.tls_key, &table.tls_ca];
        if given.iter().all(|path| path.is_none()) {
            let client_auth_keys = [
                ("tls_mode", mode != TlsMode::Require),
                ("client_auth", table.client_auth),
                ("http_client_auth", http_client_auth != HttpClientAuth::None),
            ];
            for (key, _) in client_auth_keys
                .into_iter()
                .filter(|(_, is_enabled)| *is_enabled)
            {
                let key = format!("security.{key}");
                self.problem(&key, "requires tls_cert, tls_key and tls_ca");
            }
            return None;
        }
        let before = self.problems.len();
        for (key, path) in ["tls_cert", "tls_key", "tls_ca"].iter().zip(given) {
            let key = format!("security.{key}");
            self.credential_files.extend(path.clone());
            match path {
                None => self.problem(
                    &key,
                    "missing (tls_cert, tls_key and tls_ca must be set together)",
                ),
                Some(path) if key.ends_with("_key") => self.private_file(&key, path),
                Some(path) => self.readable(&key, path),
            }
        }
        let files = TlsFiles {
            certificate: table.tls_cert.clone()?,
            key: table.tls_key.clone()?,
            key_password: key_password.map(|password| password.expose().to_owned()),
            authority: table.tls_ca.clone()?,
            client_auth: table.client_auth,
            http_client_auth,
        };
        if self.problems.len() > before {
            return None;
        }
        // Load now, because the key may be readable only by root.
        match Tls::load(&files) {
            Ok(tls) => Some(tls.with_mode(mode, table.plain_http_probes)),
            Err(error) => {
                self.problems.extend(error.problems);
                None
            }
        }
    }
}
