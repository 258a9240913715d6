//! Finds the daemon on this host from its own configuration.
//!
//! Its admin socket needs no credentials. If that is unavailable, the daemon is reached over TCP,
//! with the address, certificates and token that the configuration names.

use std::ffi::OsStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use cluster_core::base::address::Address;
use cluster_host::config_files;
use cluster_host::shared_secrets::{self, Kind};
use toml::{Table, Value};

use crate::client::Client;
use crate::client::config::{ClientConfig, Published, STATE_DIR, Tls, read, read_token};
use crate::exit::{CliError, ExitKind};
use crate::options::Global;

// These defaults must match those of clusterd.
pub(crate) const CONFIG: &str = "/etc/clusterd/clusterd.toml";
const SOCKET: &str = "admin.sock";
const LISTEN: &str = "0.0.0.0:8009";

/// Returns clients for the daemon, to be tried in order. `config` is the path given by the
/// operator.
pub(crate) fn clients(global: &Global, config: Option<&Path>) -> Result<Vec<Client>, CliError> {
    let by_endpoint = || {
        Ok(vec![Client::direct(
            ClientConfig::load(global)?.local(global),
        )])
    };
    // One endpoint names a member. A list names a cluster, whose first member may be on another host.
    if global.endpoints.len() == 1 {
        return by_endpoint();
    }
    let explicit_path = config.map(Path::to_owned).or_else(config_of_unit);
    let path = explicit_path.as_deref().unwrap_or(Path::new(CONFIG));
    let config = DaemonConfig::read(path);
    let state_dir = match &config {
        Ok(config) => config.state_dir(),
        Err(error) if path != Path::new(CONFIG) => {
            let text = format!("could not read {}: {error}", path.display());
            return Err(CliError::new(ExitKind::Usage, text));
        }
        Err(_) => Path::new(STATE_DIR),
    };
    let socket = state_dir.join(SOCKET);
    if UnixStream::connect(&socket).is_ok() {
        return Ok(vec![Client::on_socket(&socket, None)]);
    }
    match config {
        Ok(config) => config.over_tcp(ClientConfig::load(global)?),
        Err(_) => by_endpoint(),
    }
}

/// A client for the daemon on this host, if `endpoints` are the members that it last published.
/// It needs no address, so it also works after every member has moved.
pub(crate) fn own_client(endpoints: &[String]) -> Option<Client> {
    let config = DaemonConfig::read(Path::new(CONFIG)).ok()?;
    let is_own = Published::read(config.state_dir())?.endpoints == endpoints;
    is_own.then(|| Client::on_socket(&config.socket(), None))
}

/// The configuration of the daemon that systemd is stopping; a drop-in may have changed `ExecStart`.
fn config_of_unit() -> Option<PathBuf> {
    let pid: u32 = std::env::var("MAINPID").ok()?.parse().ok()?;
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut args = line.split(|byte| *byte == 0);
    let path = loop {
        let arg = args.next()?;
        if arg == b"--config" || arg == b"-c" {
            break args.next()?;
        }
        if let Some(path) = arg.strip_prefix(b"--config=") {
            break path;
        }
    };
    Some(OsStr::from_bytes(path).into())
}

/// The daemon's merged configuration files.
pub(crate) struct DaemonConfig(Value);

impl DaemonConfig {
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        // The caller's message already names `path`.
        let naming = |file: &Path, error: io::Error| {
            if file == path {
                return error;
            }
            io::Error::new(error.kind(), format!("{}: {error}", file.display()))
        };
        let directory = config_files::directory(path);
        let files = config_files::list(path).map_err(|error| naming(&directory, error))?;
        if files.is_empty() {
            return Err(io::Error::other("the directory contains no .toml file"));
        }
        let mut merged = Table::new();
        for file in &files {
            let text = cluster_host::text::read(file);
            let table = text.and_then(|text| config_files::parse(&text).map_err(io::Error::other));
            config_files::merge(&mut merged, table.map_err(|error| naming(file, error))?);
        }
        Ok(Self(Value::Table(merged)))
    }

    /// The directory of the daemon's own state.
    pub(crate) fn state_dir(&self) -> &Path {
        Path::new(self.text(&["state_dir"]).unwrap_or(STATE_DIR))
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.state_dir().join(SOCKET)
    }

    pub(crate) fn get(&self, keys: &[&str]) -> Option<&Value> {
        keys.iter().try_fold(&self.0, |table, key| table.get(*key))
    }

    pub(crate) fn text(&self, keys: &[&str]) -> Option<&str> {
        self.get(keys)?.as_str()
    }

    /// The address that the other members use, and that the certificate is therefore valid for.
    pub(crate) fn peer(&self) -> Option<Address> {
        let listed = || {
            let mut members = self.get(&["members"])?.as_array()?.iter();
            let own = members.find(|member| member.get("name") == self.get(&["name"]))?;
            own.get("peer")?.as_str()
        };
        self.text(&["advertise", "peer"])
            .or_else(listed)?
            .parse()
            .ok()
    }

    pub(crate) fn token(&self) -> Option<String> {
        let file = || read_token(Path::new(self.text(&["security", "admin_token_file"])?)).ok();
        let inline = || self.text(&["security", "admin_token"]).map(str::to_owned);
        std::env::var("CLUSTERD_ADMIN_TOKEN")
            .ok()
            .or_else(file)
            .or_else(inline)
            .map(|token| shared_secrets::current(self.state_dir(), Kind::AdminToken, token))
    }

    /// The operator's own certificates take precedence over the daemon's.
    fn tls(&self, own: Option<Tls>) -> Result<Option<Tls>, CliError> {
        if self.get(&["security", "tls_cert"]).is_none() {
            return Ok(None);
        }
        let file = |key| {
            read(
                key,
                Path::new(self.text(&["security", key]).unwrap_or_default()),
            )
        };
        let (authority, mut identity) = match own {
            Some(own) => (own.authority, own.identity),
            None => (file("tls_ca")?, None),
        };
        if identity.is_none()
            && self.get(&["security", "client_auth"]) == Some(&Value::Boolean(true))
        {
            identity = Some((file("tls_cert")?, file("tls_key")?));
        }
        Ok(Some(Tls {
            authority,
            identity,
            server_name: self.peer().map(|peer| peer.host().to_owned()),
        }))
    }

    /// A wildcard listener has several addresses, and `write_allowlist` may admit only one of them.
    fn addresses(&self) -> Vec<String> {
        let listen = self.text(&["listen", "grpc"]).unwrap_or(LISTEN);
        let parsed = listen.parse::<SocketAddr>().ok();
        let Some(wildcard) = parsed.filter(|address| address.ip().is_unspecified()) else {
            return vec![listen.to_owned()];
        };
        let v6 = wildcard
            .is_ipv6()
            .then_some(IpAddr::V6(Ipv6Addr::LOCALHOST));
        let loopback = v6.into_iter().chain([Ipv4Addr::LOCALHOST.into()]);
        let loopback = loopback.map(|ip| SocketAddr::new(ip, wildcard.port()).to_string());
        loopback
            .chain(self.peer().map(|peer| peer.to_string()))
            .collect()
    }

    fn over_tcp(&self, own: ClientConfig) -> Result<Vec<Client>, CliError> {
        let token = own.token.or_else(|| self.token());
        let tls = self.tls(own.tls)?;
        let clients = self.addresses().into_iter().map(|address| {
            Client::direct(ClientConfig {
                state_dir: None,
                endpoints: vec![address],
                token: token.clone(),
                tls: tls.clone(),
            })
        });
        Ok(clients.collect())
    }
}
