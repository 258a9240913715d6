//! What an application host stores about its cluster, and the password file that it is set up from.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use cluster_host::Secret;
use cluster_host::atomic_file::{self, Options};
use cluster_pooler::config::{Clients, PoolerConfig};
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::client::config::{ClientConfig, Tls};
use crate::exit::CliError;
use crate::host::{files, usage};

/// The service's state directory. Only its user and root can read it.
pub(super) const STATE_DIR: &str = "/var/lib/clusterd-attach";
/// The directory of PgBouncer's files and socket.
pub(super) const RUN_DIR: &str = "/run/clusterd-attach";
/// Written by `endpoint attach`.
pub(super) const OPTIONS_FILE: &str = "options.json";
/// Written by `endpoint attach`, and kept current by the service.
pub(super) const CLUSTER_FILE: &str = "cluster.json";

/// The operator's choices. It has no `Debug`, because it contains passwords.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PoolerOptions {
    pub port: u16,
    #[serde(default = "loopback")]
    pub listen: IpAddr,
    pub pool_size: Option<u16>,
    #[serde(default)]
    pub pool_mode: PoolMode,
    /// A token with the viewer role.
    pub token: String,
    /// The password of each role.
    pub passwords: BTreeMap<String, String>,
}

/// Where a pooler listens by default.
pub(super) fn loopback() -> IpAddr {
    Ipv4Addr::LOCALHOST.into()
}

impl PoolerOptions {
    /// Where this host's own clients connect.
    pub fn address(&self) -> Result<Address, CliError> {
        let ip = match self.listen {
            IpAddr::V4(ip) if ip.is_unspecified() => loopback(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        Address::new(&ip.to_string(), self.port).map_err(CliError::unexpected)
    }

    /// A login of each role, without a database.
    pub fn logins(&self) -> Vec<Login> {
        let login = |(role, password): (&String, &String)| Login {
            database: None,
            role: role.clone(),
            password: password.clone(),
        };
        self.passwords.iter().map(login).collect()
    }

    /// A running pooler keeps its `port`, whatever the file says by now.
    pub fn pooler_config(&self, port: u16, cluster: &KnownCluster) -> PoolerConfig {
        let roles = self.passwords.iter();
        let roles = roles.map(|(role, password)| (role.clone(), Secret::new(password)));
        PoolerConfig {
            port,
            pool_size: self.pool_size,
            pool_mode: self.pool_mode.clone(),
            clients: Clients::Local {
                roles: roles.collect(),
                listen: self.listen,
            },
            server_cas: cluster.verifies_servers.then(|| cluster.bundle.clone()),
        }
    }
}

/// How to reach the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownCluster {
    /// The gRPC address of each database member.
    pub members: BTreeMap<String, String>,
    /// The trusted CAs, as PEM.
    pub bundle: String,
    /// Whether PostgreSQL's certificates are from these CAs.
    pub verifies_servers: bool,
    /// The gRPC addresses of the paired site's members.
    #[serde(default)]
    pub other_site: Vec<String>,
}

impl KnownCluster {
    /// `None` if the member has no CA, which would leave this host without anything to trust.
    pub fn of(status: cluster_proto::v1::EndpointStatus) -> Option<KnownCluster> {
        let members = status.members.into_iter().map(|it| (it.member, it.peer));
        let known = KnownCluster {
            members: members.collect(),
            bundle: status.bundle.clone() + &status.other_site_bundle,
            other_site: status.other_site_peers,
            verifies_servers: status.verifies_servers,
        };
        (!known.members.is_empty() && !status.bundle.is_empty()).then_some(known)
    }

    pub fn client(&self, token: &str) -> Client {
        Client::new(ClientConfig {
            state_dir: None,
            endpoints: self.members.values().cloned().collect(),
            token: Some(token.to_owned()),
            tls: Some(Tls {
                authority: self.bundle.clone().into_bytes(),
                identity: None,
                server_name: None,
            }),
        })
    }

    /// Replaces the stored file, as the service's user.
    pub fn save(&self) -> std::io::Result<()> {
        let path = Path::new(STATE_DIR).join(CLUSTER_FILE);
        atomic_file::replace(&path, &serde_json::to_vec(self)?, Options::private())
    }
}

/// Reads a file of the state directory; `None` if this host is not attached.
pub(super) fn load<T: serde::de::DeserializeOwned>(name: &str) -> Result<Option<T>, CliError> {
    let path = Path::new(STATE_DIR).join(name);
    let parsed = files::read(&path)?.map(|text| serde_json::from_str(&text));
    // A parser's message could quote a password.
    parsed.transpose().map_err(|_| {
        files::error(
            "parse",
            &path,
            "it is damaged; run `clusterctl endpoint detach`",
        )
    })
}

/// A line of a password file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Login {
    /// `None` for `*`.
    pub database: Option<String>,
    pub role: String,
    pub password: String,
}

/// Parses libpq's password file. Its hosts and ports are ignored, so a role can have only one password.
pub(super) fn parse_passfile(text: &str) -> Result<Vec<Login>, CliError> {
    let mut logins = Vec::<Login>::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        let invalid = |cause: &str| usage(format!("--passfile: line {}: {cause}", index + 1));
        let (mut fields, mut field, mut characters) = (Vec::new(), String::new(), line.chars());
        while let Some(character) = characters.next() {
            match character {
                '\\' => field.push(characters.next().unwrap_or('\\')),
                ':' => fields.push(std::mem::take(&mut field)),
                _ => field.push(character),
            }
        }
        let ([_, _, database, role], password) = (&fields[..], field) else {
            return Err(invalid(
                "expected HOST:PORT:DATABASE:ROLE:PASSWORD, with \\: for a colon in a field",
            ));
        };
        if role == "*" || role.is_empty() || password.is_empty() {
            return Err(invalid("expected the name of a role, and its password"));
        }
        if logins
            .iter()
            .any(|it| it.role == *role && it.password != password)
        {
            return Err(invalid(
                "an earlier line has another password for this role",
            ));
        }
        logins.push(Login {
            database: (database != "*").then(|| database.clone()),
            role: role.clone(),
            password,
        });
    }
    match logins.is_empty() {
        true => Err(usage("--passfile: the file has no role")),
        false => Ok(logins),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_without_a_pool_mode_keep_transaction_pooling() {
        let text = r#"{"port":6432,"pool_size":20,"token":"t","passwords":{"app":"p"}}"#;
        let options: PoolerOptions = serde_json::from_str(text).unwrap();
        assert_eq!(options.pool_mode, PoolMode::Unconfirmed);
        assert_eq!(options.pool_size, Some(20));
    }

    #[test]
    fn a_password_file_is_read_as_libpq_reads_it() {
        let file = "\u{feff}# note\r\n\r\n*:*:*:a: x\\:y\\\\ \r\nh:1:shop:b:z";
        let text = cluster_host::text::read_from(file.as_bytes()).unwrap();
        let logins = parse_passfile(&text).unwrap();
        let found: Vec<_> = logins
            .iter()
            .map(|it| (it.database.as_deref(), &*it.role, &*it.password))
            .collect();
        assert_eq!(found, [(None, "a", " x:y\\ "), (Some("shop"), "b", "z")]);
        for text in [
            "",
            "hush",
            "*:*:*:*:hush",
            "*:*:*:a:",
            "*:*:*:a:hush:x",
            "*:*:*:a:hush\n*:*:*:a:b",
        ] {
            assert!(
                !parse_passfile(text).unwrap_err().message.contains("hush"),
                "{text}"
            );
        }
    }
}
