//! The setting `endpoint`: the addresses for applications, and PgBouncer on every database host.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::pool_mode::PoolMode;
use crate::base::units;

/// PgBouncer's conventional port.
pub const DEFAULT_PORT: u16 = 6432;
/// Short enough for a switchover to fail before `clusterctl` stops waiting for it.
pub const DEFAULT_WAIT: Duration = Duration::from_secs(45);
/// The leader allows a restart ten minutes, which include a checkpoint.
const MAX_WAIT: Duration = Duration::from_secs(300);
const MAX_NAMES: usize = 8;

/// Where an address of the endpoint leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum AddressKind {
    /// To PgBouncer on any database host.
    Pooler,
    /// To PostgreSQL on the primary.
    Primary,
    /// To PostgreSQL on a standby, or else on the primary.
    Read,
}

impl AddressKind {
    /// Every kind.
    pub const ALL: [AddressKind; 3] = [Self::Pooler, Self::Primary, Self::Read];
    /// The kinds that lead straight to PostgreSQL.
    pub const DIRECT: [AddressKind; 2] = [Self::Primary, Self::Read];

    /// The name in output, metrics and units.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// What precedes `vip` and `name` in the setting.
    pub fn option_prefix(self) -> &'static str {
        match self {
            Self::Pooler => "",
            Self::Primary => "primary_",
            Self::Read => "read_",
        }
    }
}

/// An address that does not belong to one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedAddress {
    /// The virtual IP address that one of the database hosts holds.
    pub vip: Option<IpAddr>,
    /// Its DNS names, or those of a load balancer.
    pub names: Vec<String>,
}

impl SharedAddress {
    /// The names and the IP address, the one to print first.
    pub fn hosts(&self) -> Vec<String> {
        let vip = self.vip.iter().map(ToString::to_string);
        self.names.iter().cloned().chain(vip).collect()
    }

    fn is_set(&self) -> bool {
        self.vip.is_some() || !self.names.is_empty()
    }
}

/// The VRRP router ID of a virtual IP address.
pub fn router_id(vip: IpAddr) -> u8 {
    match vip {
        IpAddr::V4(address) => address.octets()[3].max(1),
        IpAddr::V6(address) => address.octets()[15].max(1),
    }
}

/// The configuration of the endpoint. It is stored as its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Endpoint {
    /// The port on which every pooler listens.
    pub port: u16,
    /// Whether the database hosts run PgBouncer.
    pub has_pooler: bool,
    addresses: [SharedAddress; 3],
    /// One pooler's server connections for each database. Default: derived from `max_connections`.
    pub pool_size: Option<u16>,
    /// Which clients have a server session of their own. Unconfirmed without a pooler.
    pub pool_mode: PoolMode,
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

impl InvalidEndpoint {
    /// The error in terms of the flags of `clusterctl endpoint enable`.
    pub fn for_flags(&self) -> String {
        let expected = self.expected;
        match self.word.split_once('=') {
            Some(("pooler", _)) => format!("without a pooler, the endpoint needs {expected}"),
            Some((option, value)) => {
                let flag = option.replace('_', "-");
                format!("invalid `--{flag} {value}` (expected {expected})")
            }
            None => self.to_string(),
        }
    }
}

impl Default for Endpoint {
    fn default() -> Self {
        Endpoint {
            port: DEFAULT_PORT,
            has_pooler: true,
            addresses: Default::default(),
            pool_size: None,
            pool_mode: PoolMode::Unconfirmed,
            wait: DEFAULT_WAIT,
        }
    }
}

impl Endpoint {
    /// The address of this kind, which may be unset.
    pub fn address(&self, kind: AddressKind) -> &SharedAddress {
        &self.addresses[kind as usize]
    }

    /// The address of this kind, for a change.
    pub fn address_mut(&mut self, kind: AddressKind) -> &mut SharedAddress {
        &mut self.addresses[kind as usize]
    }

    /// The virtual IP address of the poolers.
    pub fn pooler_vip(&self) -> Option<IpAddr> {
        self.address(AddressKind::Pooler).vip
    }

    /// Every virtual IP address.
    pub fn vips(&self) -> impl Iterator<Item = (AddressKind, IpAddr)> {
        AddressKind::ALL
            .into_iter()
            .filter_map(|kind| Some((kind, self.address(kind).vip?)))
    }

    /// Whether clients can connect in this way. The poolers need no shared address.
    pub fn has(&self, kind: AddressKind) -> bool {
        self.address(kind).is_set() || kind == AddressKind::Pooler && self.has_pooler
    }

    /// Whether an address leads straight to PostgreSQL.
    pub fn has_direct_address(&self) -> bool {
        AddressKind::DIRECT.iter().any(|kind| self.has(*kind))
    }

    /// The names and addresses that certificates must cover.
    pub fn hosts(&self) -> Vec<String> {
        self.addresses
            .iter()
            .flat_map(SharedAddress::hosts)
            .collect()
    }

    /// Completes a requested value that names no pool mode. A pooler keeps the mode that it has in
    /// `current`, and a new one gets session pooling.
    pub fn inherit_pool_mode(&mut self, current: Option<&Endpoint>) {
        if self.has_pooler && self.pool_mode == PoolMode::Unconfirmed {
            let current = current.filter(|it| it.has_pooler);
            self.pool_mode = current.map_or(PoolMode::SESSION, |it| it.pool_mode.clone());
        }
    }

    /// The text for operators, which also names a pool mode that is not stored.
    pub fn shown(&self) -> String {
        match self.has_pooler && self.pool_mode == PoolMode::Unconfirmed {
            true => format!("{self} pool_mode={}", self.pool_mode.name()),
            false => self.to_string(),
        }
    }

    /// The text for a paired site, which needs only the addresses and may run an earlier release.
    pub fn for_other_site(&self) -> String {
        let addresses = Endpoint {
            pool_mode: PoolMode::Unconfirmed,
            ..self.clone()
        };
        addresses.to_string()
    }

    /// Checks the options against each other.
    ///
    /// # Errors
    /// They conflict, or leave nothing to run.
    pub fn checked(mut self) -> Result<Endpoint, InvalidEndpoint> {
        let invalid = |word: String, expected| Err(InvalidEndpoint { word, expected });
        if !self.has_pooler && self.address(AddressKind::Pooler).is_set() {
            return invalid(
                "pooler=off".to_owned(),
                "no vip or name, which belong to the pooler",
            );
        }
        if !self.has_pooler && !self.has_direct_address() {
            let expected = "an address for the primary or for reads; `clusterctl endpoint disable` removes everything";
            return invalid("pooler=off".to_owned(), expected);
        }
        for (kind, vip) in self.vips() {
            if self
                .vips()
                .any(|(other, it)| other < kind && router_id(it) == router_id(vip))
            {
                let word = format!("{}vip={vip}", kind.option_prefix());
                return invalid(
                    word,
                    "an address whose last byte differs from that of the other VIPs",
                );
            }
        }
        if !self.has_pooler {
            self.pool_mode = PoolMode::Unconfirmed;
        }
        Ok(self)
    }

    /// Sets one option. A name or a role is added to the others.
    ///
    /// # Errors
    /// The option is unknown, or the value is invalid.
    pub fn set(&mut self, option: &str, value: &str) -> Result<(), InvalidEndpoint> {
        let invalid = |expected| InvalidEndpoint {
            word: format!("{option}={value}"),
            expected,
        };
        let kind = AddressKind::DIRECT
            .into_iter()
            .find(|kind| option.starts_with(kind.option_prefix()));
        let address = self.address_mut(kind.unwrap_or(AddressKind::Pooler));
        match option {
            "pooler" => {
                self.has_pooler = units::boolean(value).ok_or_else(|| invalid("on or off"))?
            }
            "port" => {
                let port = value.parse().ok().filter(|port| *port >= 1024);
                self.port = port.ok_or_else(|| invalid("a port from 1024 to 65535"))?;
            }
            "vip" | "primary_vip" | "read_vip" => {
                let expected = "an unused IP address in the network of the database hosts";
                address.vip = Some(parse_vip(value).ok_or_else(|| invalid(expected))?);
            }
            "name" | "primary_name" | "read_name" => {
                let name = value.trim_end_matches('.').to_ascii_lowercase();
                if !is_host(&name) {
                    return Err(invalid("a DNS name, or the address of a load balancer"));
                }
                if !address.names.contains(&name) {
                    address.names.push(name);
                }
                if address.names.len() > MAX_NAMES {
                    return Err(invalid("at most 8 names"));
                }
            }
            "pool_size" => {
                let size = value.parse().ok().filter(|size| *size > 0);
                self.pool_size = Some(size.ok_or_else(|| invalid("a number from 1 to 65535"))?);
            }
            "pool_mode" => self.pool_mode.set(value).map_err(invalid)?,
            "transaction_role" => self
                .pool_mode
                .add_transaction_role(value)
                .map_err(invalid)?,
            "wait" => {
                let wait = units::duration_or_seconds(value).ok();
                let wait = wait.filter(|wait| (Duration::from_secs(1)..=MAX_WAIT).contains(wait));
                let wait = wait.ok_or_else(|| invalid("a duration from 1s to 5min"))?;
                self.wait = Duration::from_secs(wait.as_secs());
            }
            _ => {
                return Err(invalid(
                    "primary_vip, primary_name, read_vip, read_name, pooler, port, vip, name, pool_size, \
                     pool_mode, transaction_role or wait",
                ));
            }
        }
        Ok(())
    }

    /// What applications notice when the setting changes from `before` to `next`.
    pub(crate) fn warnings(before: Option<&Endpoint>, next: Option<&Endpoint>) -> Vec<String> {
        let port =
            |endpoint: Option<&Endpoint>| endpoint.filter(|it| it.has_pooler).map(|it| it.port);
        let (old_port, new_port) = (port(before), port(next));
        let mut lost = Vec::new();
        for kind in AddressKind::ALL {
            let [old, new] =
                [before, next].map(|it| it.map(|it| it.address(kind).hosts()).unwrap_or_default());
            lost.extend(old.into_iter().filter(|host| !new.contains(host)));
        }
        lost.extend(
            old_port
                .filter(|_| old_port != new_port)
                .map(|port| format!("port {port}")),
        );
        let loss = (!lost.is_empty()).then(|| {
            format!(
                "applications that use {} can no longer connect",
                lost.join(" or ")
            )
        });
        let [old_mode, new_mode] =
            [before, next].map(|it| it.filter(|it| it.has_pooler).map(|it| &it.pool_mode));
        let costs = new_mode.map(|mode| mode.costs(old_mode));
        loss.into_iter().chain(costs.unwrap_or_default()).collect()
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
        endpoint.checked()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("on")?;
        if self.port != DEFAULT_PORT {
            write!(f, " port={}", self.port)?;
        }
        for kind in AddressKind::ALL {
            let (prefix, address) = (kind.option_prefix(), self.address(kind));
            if let Some(vip) = address.vip {
                write!(f, " {prefix}vip={vip}")?;
            }
            for name in &address.names {
                write!(f, " {prefix}name={name}")?;
            }
        }
        if !self.has_pooler {
            f.write_str(" pooler=off")?;
        }
        if let Some(size) = self.pool_size {
            write!(f, " pool_size={size}")?;
        }
        if self.pool_mode != PoolMode::Unconfirmed {
            write!(f, " pool_mode={}", self.pool_mode.name())?;
        }
        for role in self.pool_mode.transaction_roles() {
            write!(f, " transaction_role={role}")?;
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

    /// The stored text and the warnings after `requested` is set.
    fn change(current: Option<&str>, requested: &str) -> (String, String) {
        let current: Option<Endpoint> = current.map(|it| it.parse().expect("valid"));
        let mut next: Endpoint = requested.parse().expect("valid");
        next.inherit_pool_mode(current.as_ref());
        let warnings = Endpoint::warnings(current.as_ref(), Some(&next));
        (next.to_string(), warnings.join("\n"))
    }

    #[test]
    fn a_new_pooler_has_sessions_and_an_existing_one_keeps_its_mode() {
        let roles = "on pool_mode=session transaction_role=Web";
        for (current, requested, stored) in [
            (None, "on", "on pool_mode=session"),
            (
                Some("on read_name=r pooler=off"),
                "on read_name=r",
                "on read_name=r pool_mode=session",
            ),
            (Some("on"), "on pool_size=5", "on pool_size=5"),
            (Some("on"), &Endpoint::default().shown(), "on"),
            (Some(roles), "on", roles),
        ] {
            let expected = (stored.to_owned(), String::new());
            assert_eq!(change(current, requested), expected);
        }
    }

    #[test]
    fn a_choice_of_the_pool_mode_says_what_it_costs() {
        for (current, requested, shares, restarts) in [
            (None, "transaction_role=a", true, false),
            (Some("on"), "pool_mode=transaction", true, false),
            (Some("on"), "pool_mode=session", false, true),
            (Some("pool_mode=session"), "transaction_role=a", true, true),
            (Some("transaction_role=a"), "pool_mode=session", false, true),
        ] {
            let (_, warnings) = change(current, requested);
            let found = ["share server sessions", "restarts"].map(|it| warnings.contains(it));
            assert_eq!(found, [shares, restarts], "{requested}: {warnings}");
        }
        for both in [
            "pool_mode=transaction transaction_role=a",
            "transaction_role=a pool_mode=transaction",
        ] {
            assert!(both.parse::<Endpoint>().is_err(), "{both}");
        }
    }

    #[test]
    fn errors_name_the_flag_that_was_typed() {
        let error = |text: &str| text.parse::<Endpoint>().expect_err(text).for_flags();
        assert!(error("on pool_size=0").starts_with("invalid `--pool-size 0`"));
        assert!(error("on pooler=off").starts_with("without a pooler"));
    }

    #[test]
    fn direct_addresses_need_no_pooler_and_no_warning() {
        let text = "on primary_vip=10.0.0.9 primary_name=db read_vip=10.0.0.8 pooler=off";
        let endpoint: Endpoint = text.parse().expect("valid");
        assert_eq!(endpoint.to_string(), text);
        assert_eq!(endpoint.hosts(), ["db", "10.0.0.9", "10.0.0.8"]);
        assert!(Endpoint::warnings(None, Some(&endpoint)).is_empty());
        assert_eq!(
            Endpoint::warnings(Some(&endpoint), Some(&Endpoint::default())).len(),
            1
        );
        for conflict in ["vip=10.0.0.7", "read_vip=10.0.1.9"] {
            assert!(format!("{text} {conflict}").parse::<Endpoint>().is_err());
        }
    }

    #[test]
    fn values_that_could_not_work_or_could_break_out_of_a_file_are_rejected() {
        let values = "port=80 vip=127.0.0.1 vip=0.0.0.0 vip=db vip=10.0.0.1/33 name= name=a;b name=*.a \
            name=10.0.0.256 name=-a pool_size=0 wait=0s wait=1h size=1 maybe pooler=off read_port=5432 \
            pool_mode=statement transaction_role= transaction_role=* transaction_role=a,b transaction_role=pgbouncer";
        for text in values.split_whitespace() {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
