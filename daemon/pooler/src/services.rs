//! The requests with which the daemon, which is not root, has the endpoint's units started.
//!
//! `clusterd-endpoint.socket` runs `clusterctl endpoint apply` for each request. A request has only
//! numbers and addresses, because keepalived runs as root and its configuration can name programs.
//! Without systemd, the daemon runs that command itself, which can then start only the pooler.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_core::{ClusterState, MemberName};
use futures_util::future::join_all;
use ipnet::IpNet;
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The directory of the pooler's files and socket. It belongs to PostgreSQL's user.
pub const DIRECTORY: &str = "/run/clusterd-pooler";
/// The content of a claim file while the host must not have the address. Any other is a priority.
pub const NO_CLAIM: i16 = -255;
/// The most clients that one request resets.
pub const MAX_CLIENTS: usize = 1000;
/// The unit that listens for requests.
pub const SOCKET_UNIT: &str = "clusterd-endpoint.socket";
const SOCKET: &str = "/run/clusterd-endpoint.sock";
/// Below the timeout for validating settings.
const TIMEOUT: Duration = Duration::from_secs(9);
/// The first start also disables the distribution's service, which is slow on a busy host. Shorter
/// than the unit's `RuntimeMaxSec`.
const START_TIMEOUT: Duration = Duration::from_secs(28);

/// Whether this host runs systemd, by the test of `sd_booted`.
pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// The name of the keepalived unit for an address, without the suffix. Its files in `/run` share it.
pub fn vip_service(kind: AddressKind) -> &'static str {
    match kind {
        AddressKind::Pooler => "clusterd-vip",
        AddressKind::Primary => "clusterd-vip@primary",
        AddressKind::Read => "clusterd-vip@read",
    }
}

/// Whether keepalived runs for an address. The file is in memory, so the test does not block.
pub fn runs_keepalived(kind: AddressKind) -> bool {
    PathBuf::from(format!("/run/{}/vrrp.pid", vip_service(kind))).exists()
}

/// The file in which the daemon tells keepalived whether to hold an address, and with what priority.
pub fn claim_file(kind: AddressKind) -> PathBuf {
    format!("/run/clusterd-{}.claim", kind.as_str()).into()
}

/// The configuration of keepalived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vip {
    /// The virtual IP address.
    pub address: IpAddr,
    /// The other database hosts.
    pub peers: Vec<IpAddr>,
    /// Where this host's daemon serves HTTP.
    pub probe: SocketAddr,
}

/// What the daemon asks for. Every request can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Check that the services could run, and create [`DIRECTORY`].
    Check {
        /// The pooler's port.
        port: u16,
        /// The virtual IP address.
        vip: Option<IpAddr>,
    },
    /// Run the pooler from the files in [`DIRECTORY`], and keepalived if there is a VIP.
    Run {
        /// The pooler's port.
        port: u16,
        /// The configuration of keepalived.
        vip: Option<Vip>,
    },
    /// Stop both, and remove their files.
    Stop,
    /// Check that keepalived could hold this address.
    CheckAddress(IpAddr),
    /// Run keepalived for these direct addresses, and for no other.
    Addresses(Vec<(AddressKind, Vip)>),
    /// Restart keepalived for an address, which also removes the address from this host.
    Restart(AddressKind),
    /// Tell the neighbors again that this host has an address.
    Announce(IpAddr),
    /// Reset the connections that clients had to the previous holder of an address.
    ResetClients {
        /// The virtual IP address and the port.
        server: SocketAddr,
        /// The other ends of the connections.
        clients: Vec<SocketAddr>,
    },
}

/// The answer to a request: why it failed, with a remedy.
pub type Reply = Result<(), String>;

impl Request {
    /// Sends the request and waits until it has been carried out.
    pub async fn send(&self) -> Reply {
        let exchange = async {
            let mut socket = match has_systemd() {
                true => UnixStream::connect(SOCKET).await?,
                false => spawn_handler()?,
            };
            socket.write_all(&serde_json::to_vec(self)?).await?;
            socket.shutdown().await?;
            let mut reply = Vec::new();
            socket.read_to_end(&mut reply).await?;
            io::Result::Ok(serde_json::from_slice(&reply)?)
        };
        let limit = match self {
            Request::Run { .. }
            | Request::Addresses(_)
            | Request::Restart(_)
            | Request::Announce(_)
            | Request::ResetClients { .. } => START_TIMEOUT,
            Request::Check { .. } | Request::CheckAddress(_) | Request::Stop => TIMEOUT,
        };
        match tokio::time::timeout(limit, exchange).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) if !has_systemd() => Err(format!(
                "could not run `clusterctl endpoint apply`: {error}"
            )),
            Ok(Err(error)) => Err(format!(
                "could not call {SOCKET_UNIT} ({error}); the endpoint needs Matriarch's systemd units, \
                 so run `systemctl start {SOCKET_UNIT}`"
            )),
            Err(_elapsed) => Err(format!(
                "`clusterctl endpoint apply` did not answer within {limit:?}"
            )),
        }
    }
}

/// Does what [`SOCKET_UNIT`] does for a connection, but as the daemon's user.
fn spawn_handler() -> io::Result<UnixStream> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    tokio::process::Command::new(std::env::current_exe()?.with_file_name("clusterctl"))
        .args(["endpoint", "apply"])
        .env_clear()
        .stdin(OwnedFd::from(theirs.try_clone()?))
        .stdout(OwnedFd::from(theirs))
        .spawn()?;
    ours.set_nonblocking(true)?;
    UnixStream::from_std(ours)
}

/// The other database hosts, with which keepalived exchanges advertisements for `vip`.
///
/// # Errors
/// One has no suitable address within `limit`. Without advertisements, it could take the VIP too.
pub async fn peers(
    state: &ClusterState,
    me: &MemberName,
    vip: IpAddr,
    limit: Duration,
) -> Result<Vec<IpAddr>, String> {
    let others = state.databases().filter(|(name, _)| *name != me);
    let others: Vec<Address> = others
        .filter_map(|(_, member)| member.addresses.peer.parse().ok())
        .collect();
    let lookups = others.into_iter().map(|other| async move {
        let (host, version) = (other.host(), if vip.is_ipv4() { 4 } else { 6 });
        let found = tokio::time::timeout(limit, tokio::net::lookup_host((host, 0))).await;
        let all = found.ok().and_then(Result::ok).into_iter().flatten();
        let ip = all.map(|it| it.ip()).filter(|ip| ip.is_ipv4() == vip.is_ipv4()).min();
        ip.ok_or_else(|| format!("the VIP {vip} needs members that advertise an IPv{version} address, or a name that resolves to one, unlike {host}"))
    });
    join_all(lookups).await.into_iter().collect()
}

/// Whether any host answers at this address, if only with a refusal.
pub async fn is_in_use(address: IpAddr, port: u16) -> bool {
    let connect = tokio::net::TcpStream::connect((address, port));
    match tokio::time::timeout(Duration::from_millis(300), connect).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Err(_elapsed) => false,
    }
}

/// This host's addresses with their networks, each with the name of its interface.
///
/// # Errors
/// The kernel could not be asked.
pub fn interfaces() -> io::Result<Vec<(String, IpNet)>> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
    };
    let all = nix::ifaddrs::getifaddrs()?.filter_map(|found| {
        let network = IpNet::with_netmask(ip(found.address?)?, ip(found.netmask?)?).ok()?;
        // A label follows the name after a colon.
        let name = found.interface_name.split(':').next()?;
        Some((name.to_owned(), network))
    });
    Ok(all.collect())
}
