//! Connection settings, taken from flags, the environment and `clusterctl.toml`, in that order of
//! precedence.

use std::path::{Path, PathBuf};

use cluster_core::base::address::Address;
use cluster_host::shared_secrets::{self, Kind};
use serde::{Deserialize, Serialize};

use crate::exit::{CliError, usage};
use crate::options::Global;

/// Default address of the member on this host.
pub const DEFAULT_ENDPOINT: &str = "localhost:8009";

/// The default `state_dir` of the member on this host.
pub(crate) const STATE_DIR: &str = "/var/lib/clusterd";

/// The contents of `clusterctl.toml`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ConfigFile {
    endpoints: Vec<String>,
    token_file: Option<PathBuf>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    state_dir: Option<PathBuf>,
}

/// The current members, built-in CA and viewer token, which the daemon keeps in its state directory.
#[derive(Clone, Deserialize)]
pub struct Published {
    /// The members' gRPC addresses, starting with this host's.
    pub endpoints: Vec<String>,
    /// The trusted CA certificates as PEM; empty if built-in TLS is off.
    pub ca: String,
    /// The members, in the order of `endpoints`. Empty if an earlier release wrote the file.
    #[serde(default)]
    pub members: Vec<PublishedMember>,
    /// A token with the role `viewer`.
    pub token: Option<String>,
}

/// A member, with the keys of its entry in `[[members]]`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PublishedMember {
    /// Its name.
    pub name: String,
    /// Its gRPC address.
    pub peer: String,
    /// `database` or `witness`.
    pub kind: String,
}

impl Published {
    /// Returns `None` if the member has not joined yet, or this user may not read its files.
    pub fn read(state_dir: &Path) -> Option<Self> {
        let json = std::fs::read(state_dir.join("client.json")).ok()?;
        let published: Self = serde_json::from_slice(&json).ok()?;
        (!published.endpoints.is_empty()).then_some(published)
    }
}

/// TLS certificates and keys, in PEM format.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The CA certificates used to verify members.
    pub authority: Vec<u8>,
    /// The client certificate and its private key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The name to verify in the member's certificate; `None` uses the host of the endpoint.
    pub server_name: Option<String>,
}

/// Everything needed to reach the cluster.
#[derive(Clone)]
pub struct ClientConfig {
    /// Addresses as `host:port`, in the order in which they are tried. Never empty.
    pub endpoints: Vec<String>,
    /// The admin token or a named token.
    pub token: Option<String>,
    /// TLS settings; `None` connects in plain text.
    pub tls: Option<Tls>,
    /// The state directory of a member on this host, which supplies a missing CA or credential.
    pub state_dir: Option<PathBuf>,
}

pub(crate) fn read(option: &str, path: &Path) -> Result<Vec<u8>, CliError> {
    std::fs::read(path).map_err(|error| {
        usage(format!(
            "{option}: could not read {}: {error}",
            path.display()
        ))
    })
}

impl ClientConfig {
    /// Combines flags, environment and configuration file.
    ///
    /// # Errors
    /// A specified file is unreadable or invalid.
    pub fn load(global: &Global) -> Result<Self, CliError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let home = variable("HOME").map(|home| PathBuf::from(home).join(".config/clusterctl.toml"));
        let system = PathBuf::from("/etc/clusterd/clusterctl.toml");
        let files: Vec<PathBuf> = home.into_iter().chain([system]).collect();
        Self::from_sources(global, &files, variable("CLUSTERCTL_TOKEN"))
    }

    /// Like [`ClientConfig::load`], with the candidate files and the environment's token passed in.
    ///
    /// # Errors
    /// A specified file is unreadable or invalid.
    pub fn from_sources(
        global: &Global,
        files: &[PathBuf],
        token: Option<String>,
    ) -> Result<Self, CliError> {
        let file = match files.iter().find(|path| path.is_file()) {
            Some(path) => read_config_file(path)?,
            None => ConfigFile::default(),
        };
        let published = file.state_dir.as_deref().and_then(Published::read);
        let state_dir = file.state_dir.unwrap_or_else(|| STATE_DIR.into());
        let mut endpoints = global.endpoints.clone();
        if endpoints.is_empty() {
            let current = published.as_ref().map(|it| it.endpoints.clone());
            endpoints = current.unwrap_or(file.endpoints);
        }
        if endpoints.is_empty() {
            endpoints = vec![DEFAULT_ENDPOINT.to_owned()];
        }
        for endpoint in &endpoints {
            if endpoint.parse::<Address>().is_err() {
                return Err(usage(format!(
                    "endpoint `{endpoint}` is not of the form host:port"
                )));
            }
        }
        // A flag wins over the environment, which wins over the file.
        let token = match (&global.token_file, token, &file.token_file) {
            (Some(path), _, _) => Some(read_token(path)?),
            (None, Some(token), _) => Some(token),
            // Some reads need no token, so a token file that only root can read is not an error.
            (None, None, Some(path)) => read_token(path)
                .ok()
                .map(|token| shared_secrets::current(&state_dir, Kind::AdminToken, token)),
            (None, None, None) => None,
        };
        let authority = match (&global.tls_ca, published, &file.tls_ca) {
            (Some(path), _, _) | (None, None, Some(path)) => Some(read("--tls-ca", path)?),
            (None, Some(published), _) => {
                Some(published.ca.into_bytes()).filter(|ca| !ca.is_empty())
            }
            (None, None, None) => None,
        };
        let tls_cert = global.tls_cert.clone().or(file.tls_cert);
        let tls_key = global.tls_key.clone().or(file.tls_key);
        let tls = match authority {
            None if tls_cert.is_some() => {
                return Err(usage(
                    "a TLS client certificate also requires --tls-ca (or tls_ca)",
                ));
            }
            None => None,
            Some(authority) => Some(Tls {
                server_name: None,
                authority,
                identity: match (tls_cert, tls_key) {
                    (Some(certificate), Some(key)) => {
                        Some((read("--tls-cert", &certificate)?, read("--tls-key", &key)?))
                    }
                    _ => None,
                },
            }),
        };
        Ok(Self {
            endpoints,
            token,
            tls,
            state_dir: Some(state_dir),
        })
    }

    /// The settings for a new connection. They are read each time, because a new cluster creates its
    /// CA only after its start.
    pub(super) fn completed(&self) -> Self {
        let mut config = self.clone();
        let Some(member) = self.state_dir.as_deref().and_then(Published::read) else {
            return config;
        };
        if self.tls.as_ref().is_none_or(|tls| tls.identity.is_none()) {
            config.token = config.token.or(member.token);
        }
        let is_own = |it: &String| it == DEFAULT_ENDPOINT || member.endpoints.contains(it);
        if self.tls.is_none() && !member.ca.is_empty() && self.endpoints.iter().any(is_own) {
            config.tls = Some(Tls {
                authority: member.ca.into_bytes(),
                identity: None,
                server_name: None,
            });
        }
        config
    }

    /// Restricts the endpoints to the member on this host: the first of `--endpoints`, or
    /// localhost.
    pub fn local(mut self, global: &Global) -> Self {
        self.endpoints = match global.endpoints.first() {
            Some(endpoint) => vec![endpoint.clone()],
            None => vec![DEFAULT_ENDPOINT.to_owned()],
        };
        self
    }
}

fn read_config_file(path: &Path) -> Result<ConfigFile, CliError> {
    let text = cluster_host::text::read(path)
        .map_err(|error| usage(format!("could not read {}: {error}", path.display())))?;
    toml::from_str(&text).map_err(|error| usage(format!("{}: {error}", path.display())))
}

pub(crate) fn read_token(path: &Path) -> Result<String, CliError> {
    let text = cluster_host::text::read(path).map_err(|error| {
        usage(format!(
            "--token-file: could not read {}: {error}",
            path.display()
        ))
    })?;
    let text = text.trim_end().to_owned();
    if text.is_empty() {
        return Err(usage(format!("--token-file: {} is empty", path.display())));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Arguments;

    fn global(args: &[&str]) -> Global {
        let args = [&["clusterctl"], args, &["list"]].concat();
        Arguments::try_parse_from(args).expect("parses").global
    }

    #[test]
    fn flags_win_over_the_environment_and_the_environment_over_the_file() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("clusterctl.toml");
        let token = dir.path().join("token");
        std::fs::write(&token, "\u{feff}from-file\r\n").expect("written");
        let text = format!("endpoints = [\"a:1\", \"b:2\"]\ntoken_file = {token:?}\n");
        std::fs::write(&path, text).expect("written");
        let files = [dir.path().join("absent.toml"), path];

        let config = ClientConfig::from_sources(&global(&[]), &files, None).expect("found");
        assert_eq!(config.endpoints, ["a:1", "b:2"]);
        assert_eq!(config.token.as_deref(), Some("from-file"));

        let args = ["--endpoints", "c:3,d:4"];
        let config =
            ClientConfig::from_sources(&global(&args), &files, Some("env".into())).expect("found");
        assert_eq!(config.endpoints, ["c:3", "d:4"]);
        assert_eq!(config.token.as_deref(), Some("env"));
    }

    #[test]
    fn members_and_ca_of_the_local_daemon_replace_those_of_the_file() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (state_dir, ca) = (dir.path(), dir.path().join("ca.crt"));
        let files = [dir.path().join("clusterctl.toml")];
        let text = format!("endpoints = [\"a:1\"]\ntls_ca = {ca:?}\nstate_dir = {state_dir:?}\n");
        std::fs::write(&files[0], text).expect("written");
        std::fs::write(&ca, "old").expect("written");
        let load = || {
            let config = ClientConfig::from_sources(&global(&[]), &files, None).expect("found");
            (
                config.endpoints.join(","),
                config.tls.expect("TLS").authority,
            )
        };
        assert_eq!(load(), ("a:1".to_owned(), b"old".to_vec()));
        let json = r#"{"endpoints": ["a:1", "b:2"], "ca": "new"}"#;
        std::fs::write(state_dir.join("client.json"), json).expect("written");
        assert_eq!(load(), ("a:1,b:2".to_owned(), b"new".to_vec()));
    }

    #[test]
    fn a_member_on_this_host_supplies_only_what_is_missing() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let json = r#"{"endpoints": ["a:1"], "ca": "own", "token": "viewer"}"#;
        std::fs::write(dir.path().join("client.json"), json).expect("written");
        let completed = |endpoint: &str, token: Option<&str>| {
            let config = ClientConfig {
                endpoints: vec![endpoint.to_owned()],
                token: token.map(str::to_owned),
                tls: None,
                state_dir: Some(dir.path().to_owned()),
            };
            let config = config.completed();
            (config.token.unwrap_or_default(), config.tls.is_some())
        };
        assert_eq!(completed("a:1", None), ("viewer".to_owned(), true));
        assert_eq!(completed("b:1", Some("given")), ("given".to_owned(), false));
    }

    #[test]
    fn invalid_client_config_is_a_usage_error() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("clusterctl.toml");
        std::fs::write(&path, "endpoint = \"a:1\"\n").expect("written");
        for (args, files) in [
            (vec!["--endpoints", "http://db1:8009/"], vec![]),
            (vec!["--token-file", "/nonexistent/token"], vec![]),
            (vec![], vec![path]),
        ] {
            let error = ClientConfig::from_sources(&global(&args), &files, None)
                .err()
                .expect("refused");
            assert_eq!(error.kind, crate::exit::ExitKind::Usage, "{error}");
        }
    }
}
