//! The setting `endpoint`: PgBouncer on every database host, optionally behind a virtual IP address.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::units;

/// PgBouncer's conventional port.
pub const DEFAULT_PORT: u16 = 6432;
/// Short enough for a switchover to fail before `clusterctl` stops waiting for it.
pub const DEFAULT_WAIT: Duration = Duration::from_secs(45);
/// The leader allows a restart ten minutes, which include a checkpoint.
const MAX_WAIT: Duration = Duration::from_secs(300);
const MAX_NAMES: usize = 8;

/// What an operator must know before applications use a pooler.
pub const SESSION_WARNING: &str = "the endpoint uses transaction pooling, so a client has no session \
    of its own: SET can affect other clients, and session advisory locks, LISTEN, SQL PREPARE and \
    temporary tables do not work across transactions, often without an error. Keep migrations and job \
    queues on PostgreSQL's own port, whose sessions do not change";

/// The configuration of the endpoint. It is stored as its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Endpoint {
    /// The port on which every pooler listens.
    pub port: u16,
    /// The address that one of the database hosts holds.
    pub vip: Option<IpAddr>,
    /// The names under which clients reach the poolers, for their certificates.
    pub names: Vec<String>,
    /// One pooler's server connections for each database. Default: a share of `max_connections`.
    pub pool_size: Option<u16>,
    /// How long a switchover or restart waits for pooled transactions.
    pub wait: Duration,
}

/// Text that is not an [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid `{word}` (expected {expected})")]
pub struct InvalidEndpoint {
    word: String,
    expected: &'static str,
}

impl Default for Endpoint {
    fn default() -> Self {
        Endpoint {
            port: DEFAULT_PORT,
            vip: None,
            names: Vec::new(),
            pool_size: None,
            wait: DEFAULT_WAIT,
        }
    }
}

impl Endpoint {
    /// The names and the address that certificates must cover, the one to print first.
    pub fn hosts(&self) -> Vec<String> {
        let vip = self.vip.iter().map(ToString::to_string);
        self.names.iter().cloned().chain(vip).collect()
    }

    /// Sets one option. A name is added to the others.
    ///
    /// # Errors
    /// The option is unknown, or the value is invalid.
    pub fn set(&mut self, option: &str, value: &str) -> Result<(), InvalidEndpoint> {
        let invalid = |expected| InvalidEndpoint {
            word: format!("{option}={value}"),
            expected,
        };
        match option {
            "port" => {
                let port = value.parse().ok().filter(|port| *port >= 1024);
                self.port = port.ok_or_else(|| invalid("a port from 1024 to 65535"))?;
            }
            "vip" => {
                let expected = "an unused IP address in the network of the database hosts";
                self.vip = Some(parse_vip(value).ok_or_else(|| invalid(expected))?);
            }
            "name" => {
                let name = value.trim_end_matches('.').to_ascii_lowercase();
                if !is_host(&name) {
                    return Err(invalid("a DNS name, or the address of a load balancer"));
                }
                if !self.names.contains(&name) {
                    self.names.push(name);
                }
                if self.names.len() > MAX_NAMES {
                    return Err(invalid("at most 8 names"));
                }
            }
            "pool_size" => {
                let size = value.parse().ok().filter(|size| *size > 0);
                self.pool_size = Some(size.ok_or_else(|| invalid("a number from 1 to 65535"))?);
            }
            "wait" => {
                let wait = units::duration_or_seconds(value).ok();
                let wait = wait.filter(|wait| (Duration::from_secs(1)..=MAX_WAIT).contains(wait));
                let wait = wait.ok_or_else(|| invalid("a duration from 1s to 5min"))?;
                self.wait = Duration::from_secs(wait.as_secs());
            }
            _ => return Err(invalid("port, vip, name, pool_size or wait")),
        }
        Ok(())
    }

    /// What applications notice when the setting changes from `before` to `next`.
    pub(super) fn warning(before: Option<&Endpoint>, next: Option<&Endpoint>) -> Option<String> {
        let text = match (before, next) {
            (None, None) => return None,
            (None, Some(_)) => SESSION_WARNING,
            (Some(_), None) => "the endpoint stops, and applications that use it cannot connect",
            (Some(before), Some(next)) => {
                let keeps = |host: &String| next.hosts().contains(host);
                if before.port == next.port && before.hosts().iter().all(keeps) {
                    return None;
                }
                "the endpoint loses its port, address or name, and applications that use it cannot connect"
            }
        };
        Some(text.to_owned())
    }
}

/// A prefix length is accepted as `ip address` shows it. The host's own network is used instead.
fn parse_vip(text: &str) -> Option<IpAddr> {
    let with_prefix = text.parse::<ipnet::IpNet>().map(|network| network.addr());
    let address = with_prefix.ok().or_else(|| text.parse().ok())?;
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    (!is_special).then_some(address.to_canonical())
}

fn is_host(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
            && label.trim_matches('-') == label
    };
    // A last label of digits is a mistyped address.
    let last = name.rsplit('.').next().unwrap_or_default();
    name.parse::<IpAddr>().is_ok()
        || name.len() <= 253 && name.split('.').all(is_label) && last.parse::<u64>().is_err()
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut endpoint = Endpoint::default();
        for word in text.split_whitespace() {
            match word.split_once('=') {
                Some((option, value)) => endpoint.set(option, value)?,
                None if units::boolean(word) == Some(true) => {}
                None => {
                    let (word, expected) = (word.to_owned(), "on, off or OPTION=VALUE");
                    return Err(InvalidEndpoint { word, expected });
                }
            }
        }
        Ok(endpoint)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("on")?;
        if self.port != DEFAULT_PORT {
            write!(f, " port={}", self.port)?;
        }
        if let Some(vip) = self.vip {
            write!(f, " vip={vip}")?;
        }
        for name in &self.names {
            write!(f, " name={name}")?;
        }
        if let Some(size) = self.pool_size {
            write!(f, " pool_size={size}")?;
        }
        if self.wait != DEFAULT_WAIT {
            write!(f, " wait={}s", self.wait.as_secs())?;
        }
        Ok(())
    }
}

impl TryFrom<String> for Endpoint {
    type Error = InvalidEndpoint;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> String {
        endpoint.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_normalized_and_round_trip() {
        let text =
            "name=DB.Example. vip=10.0.0.9/24 port=7432 wait=2min name=db.example pool_size=5";
        let endpoint: Endpoint = text.parse().expect("valid");
        let shown = "on port=7432 vip=10.0.0.9 name=db.example pool_size=5 wait=120s";
        assert_eq!(endpoint.to_string(), shown);
        assert_eq!(shown.parse(), Ok(endpoint));
    }

    #[test]
    fn values_that_could_not_work_or_could_break_out_of_a_file_are_rejected() {
        let values = "port=80 vip=127.0.0.1 vip=0.0.0.0 vip=db vip=10.0.0.1/33 name= name=a;b name=*.a \
            name=10.0.0.256 name=-a pool_size=0 wait=0s wait=1h size=1 maybe";
        for text in values.split_whitespace() {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
