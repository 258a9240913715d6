//! The simulated network: one namespace per host, connected to a bridge in the clients' namespace
//! and invisible from outside.
//!
//! Cuts are nftables rules inside the hosts, so each direction and port can be cut separately.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::cluster::host::Host;

/// The first two octets of every address. Namespaces allow all tests to use the same ones. The third
/// octet is the number of the site.
const NETWORK: &str = "10.77";
/// The last octet of the clients' address.
const CLIENTS: u8 = 254;

/// The initially empty nftables table for the cuts.
const TABLE: &str = "table inet cuts {
  chain incoming { type filter hook input priority 0; policy accept; }
  chain outgoing { type filter hook output priority 0; policy accept; }
}";

/// Creates or empties the nftables table for the link between two sites.
const LINK_TABLE: &str = "add table inet sites
add chain inet sites incoming { type filter hook input priority 0; policy accept; }
flush chain inet sites incoming";

/// The bridge and its namespaces.
#[derive(Debug)]
pub struct Network {
    prefix: String,
    site: u8,
    /// The length of the network prefix, which covers both sites if there are two.
    bits: u8,
}

/// The traffic of a host that is dropped.
#[derive(Clone, Debug)]
pub enum Cut {
    /// All traffic except loopback.
    All,
    /// Traffic to and from these addresses.
    Peers(Vec<String>),
    /// Packets of more than this many bytes, to and from these addresses: an MTU black hole.
    Larger(Vec<String>, u16),
    /// Incoming traffic from these addresses.
    From(Vec<String>),
    /// Outgoing traffic to these addresses.
    To(Vec<String>),
    /// Incoming and outgoing connections to this port.
    Port(u16),
    /// Connections to this port, only to and from these addresses. Clients still reach it.
    PeersPort(Vec<String>, u16),
    /// Outgoing connections to this port at these addresses. They can still connect to this host.
    Calls(Vec<String>, u16),
    /// Incoming connections to this port from these addresses. This host can still connect to them.
    Inbound(Vec<String>, u16),
    /// Established connections with these addresses, silently; new connections work. Simulates a
    /// firewall that lost its connection table.
    Open(Vec<String>),
}

impl Network {
    /// Creates the namespace of the bridge and the clients.
    pub fn new(prefix: &str, site: Option<u8>) -> Result<Self> {
        let (site, bits) = site.map_or((0, 24), |site| (site, 23));
        let hub = format!("{prefix}-hub");
        ip(&["netns", "add", &hub])?;
        ip(&["-n", &hub, "link", "set", "lo", "up"])?;
        ip(&[
            "-n",
            &hub,
            "link",
            "add",
            "bridge0",
            "type",
            "bridge",
            "forward_delay",
            "0",
        ])?;
        ip(&[
            "-n",
            &hub,
            "addr",
            "add",
            &format!("{NETWORK}.{site}.{CLIENTS}/{bits}"),
            "dev",
            "bridge0",
        ])?;
        // By default a bridge takes the lowest hardware address of its ports. A new host could then cut
        // the others off from the clients until their ARP entries expire.
        let mac = format!("02:00:00:00:{site:02x}:{CLIENTS:02x}");
        ip(&["-n", &hub, "link", "set", "bridge0", "address", &mac, "up"])?;
        Ok(Self {
            prefix: prefix.to_owned(),
            site,
            bits,
        })
    }

    /// The clients' namespace.
    pub fn hub(&self) -> String {
        format!("{}-hub", self.prefix)
    }

    /// The network in CIDR notation.
    pub fn range(&self) -> String {
        format!("{NETWORK}.0.0/{}", self.bits)
    }

    /// The clients' address.
    pub fn client_address(&self) -> String {
        format!("{NETWORK}.{}.{CLIENTS}", self.site)
    }

    /// Adds a host and returns its namespace and address.
    pub fn add_host(&self, name: &str, number: u8) -> Result<(String, String)> {
        let (hub, namespace) = (self.hub(), format!("{}-{name}", self.prefix));
        let address = format!("{NETWORK}.{}.{number}", self.site);
        let link = format!("cable{number}");
        ip(&["netns", "add", &namespace])?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        ip(&[
            "-n", &hub, "link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns",
            &namespace,
        ])?;
        ip(&["-n", &hub, "link", "set", &link, "master", "bridge0", "up"])?;
        ip(&[
            "-n",
            &namespace,
            "addr",
            "add",
            &format!("{address}/{}", self.bits),
            "dev",
            "eth0",
        ])?;
        ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
        filter(&namespace, TABLE)?;
        Ok((namespace, address))
    }
}

/// The addresses of one of two sites, in CIDR notation.
pub(crate) fn site_range(site: u8) -> String {
    format!("{NETWORK}.{site}.0/24")
}

/// Connects the bridges in the clients' namespaces of two sites.
pub(crate) fn connect(one: &str, other: &str) -> Result<()> {
    ip(&[
        "-n", one, "link", "add", "wan0", "type", "veth", "peer", "name", "wan1", "netns", other,
    ])?;
    ip(&["-n", one, "link", "set", "wan0", "master", "bridge0", "up"])?;
    ip(&[
        "-n", other, "link", "set", "wan1", "master", "bridge0", "up",
    ])
}

/// Drops a host's incoming traffic from exactly these addresses, independently of its other cuts.
pub(crate) fn drop_from_other_site(namespace: &str, addresses: &[&str]) -> Result<()> {
    let mut lines = vec![LINK_TABLE.to_owned()];
    for address in addresses {
        lines.push(format!(
            "add rule inet sites incoming ip saddr {address} drop"
        ));
    }
    filter(namespace, &lines.join("\n"))
}

/// Adds a cut to a host's namespace.
pub fn cut(namespace: &str, what: &Cut) -> Result<()> {
    let set = |addresses: &[String]| format!("{{ {} }}", addresses.join(", "));
    let rules = match what {
        Cut::All => vec![
            "incoming iifname != lo drop".to_owned(),
            "outgoing oifname != lo drop".to_owned(),
        ],
        Cut::Peers(peers) => vec![
            format!("incoming ip saddr {} drop", set(peers)),
            format!("outgoing ip daddr {} drop", set(peers)),
        ],
        Cut::Larger(peers, bytes) => ["incoming ip saddr", "outgoing ip daddr"]
            .map(|direction| format!("{direction} {} meta length > {bytes} drop", set(peers)))
            .to_vec(),
        Cut::From(peers) => vec![format!("incoming ip saddr {} drop", set(peers))],
        Cut::To(peers) => vec![format!("outgoing ip daddr {} drop", set(peers))],
        Cut::Port(port) => ["incoming", "outgoing"]
            .iter()
            .flat_map(|chain| {
                [
                    format!("{chain} iifname != lo oifname != lo tcp dport {port} drop"),
                    format!("{chain} iifname != lo oifname != lo tcp sport {port} drop"),
                ]
            })
            .map(|rule| {
                // Each chain can match only one of the two interfaces.
                let unknown = if rule.starts_with("incoming") {
                    "oifname"
                } else {
                    "iifname"
                };
                rule.replace(&format!("{unknown} != lo "), "")
            })
            .collect(),
        Cut::PeersPort(peers, port) => {
            let (from, to) = (
                format!("incoming ip saddr {}", set(peers)),
                format!("outgoing ip daddr {}", set(peers)),
            );
            let of = |direction: &str, end: &str| format!("{direction} tcp {end} {port} drop");
            vec![
                of(&from, "dport"),
                of(&from, "sport"),
                of(&to, "dport"),
                of(&to, "sport"),
            ]
        }
        Cut::Calls(peers, port) => {
            let to = set(peers);
            vec![format!("outgoing ip daddr {to} tcp dport {port} drop")]
        }
        Cut::Inbound(peers, port) => {
            let from = set(peers);
            vec![format!("incoming ip saddr {from} tcp dport {port} drop")]
        }
        Cut::Open(peers) => {
            // Only new connections are marked.
            let of = |direction: &str| {
                [
                    format!(
                        "{direction} {} tcp flags & (syn | ack) == syn ct mark set 1",
                        set(peers)
                    ),
                    format!("{direction} {} ct mark != 1 drop", set(peers)),
                ]
            };
            [of("incoming ip saddr"), of("outgoing ip daddr")].concat()
        }
    };
    let text: Vec<String> = rules
        .iter()
        .map(|rule| {
            format!(
                "add rule inet cuts {}",
                rule.replace(" drop", " counter drop")
            )
        })
        .collect();
    filter(namespace, &text.join("\n"))
}

/// The number of packets that a host's cuts have dropped.
pub fn dropped(namespace: &str) -> Result<u64> {
    let mut list = Command::new("nsenter");
    list.arg(format!("--net=/run/netns/{namespace}"));
    list.args(["--", "nft", "list", "table", "inet", "cuts"]);
    let output = Host::run(list)?;
    let words: Vec<&str> = output.split_whitespace().collect();
    let counts = words.windows(2).filter(|pair| pair[0] == "packets");
    Ok(counts.filter_map(|pair| pair[1].parse::<u64>().ok()).sum())
}

/// Removes all cuts of a host.
pub fn heal(namespace: &str) -> Result<()> {
    filter(
        namespace,
        "flush chain inet cuts incoming\nflush chain inet cuts outgoing",
    )
}

fn filter(namespace: &str, text: &str) -> Result<()> {
    let mut child = Command::new("nsenter")
        .arg(format!("--net=/run/netns/{namespace}"))
        .args(["--", "nft", "-f", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .context("start nft")?;
    if let Some(mut input) = child.stdin.take() {
        writeln!(input, "{text}").context("write to nft")?;
    }
    let status = child.wait().context("wait for nft")?;
    if !status.success() {
        bail!("nft failed in {namespace}: {text}");
    }
    Ok(())
}

fn ip(arguments: &[&str]) -> Result<()> {
    let output = Command::new("ip")
        .args(arguments)
        .output()
        .context("start ip")?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!(
            "ip {}: {} (requires root)",
            arguments.join(" "),
            stderr.trim()
        );
    }
    Ok(())
}
