//! The switches of `[security]` as cluster settings. One that is set overrides every config file.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::fields::settings_group;
use super::value::{BOOLEAN, InvalidValue, Type, Value};
use crate::base::InvalidKeyword;

/// Which HTTP requests need a client certificate signed by the CA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum HttpClientAuth {
    /// No request.
    #[default]
    None,
    /// Requests that change state.
    Writes,
    /// All requests.
    All,
}

settings_group! {
    /// The switches. With `None`, each member's config file decides.
    Switches, Switch;
    /// Whether a joining host can fetch the secrets.
    allow_join: AllowJoin(Option<bool>) = None,
    /// Whether reads need a role.
    require_viewer: RequireViewer(Option<bool>) = None,
    /// The networks that may make changes. An empty list allows all.
    write_allowlist: WriteAllowlist(Option<Vec<String>>) = None,
    /// Whether gRPC clients need a certificate.
    client_auth: ClientAuth(Option<bool>) = None,
    /// Which HTTP requests need a certificate.
    http_client_auth: HttpClientAuth(Option<HttpClientAuth>) = None,
    /// Whether health checks may use plain HTTP.
    plain_http_probes: PlainHttpProbes(Option<bool>) = None,
}

impl Switches {
    /// Whether `write_allowlist` admits a caller. `None` if it is not set.
    pub fn admits(&self, address: Option<IpAddr>) -> Option<bool> {
        let list = self.write_allowlist.as_ref()?;
        Some(list.is_empty() || address.is_some_and(|it| covers(list, it.into())))
    }

    /// What a cluster that is restored on other hosts keeps. The rest could lock its operator out.
    pub fn portable(&self) -> Switches {
        Switches {
            require_viewer: self.require_viewer.filter(|is_on| *is_on),
            ..Switches::default()
        }
    }

    /// Describes each way in which `next` may admit more. A config file can have any value.
    pub fn weakenings(&self, next: &Switches) -> Vec<String> {
        let opens = |old: Option<bool>, new: Option<bool>, open: bool| {
            old != new && old != Some(open) && new != Some(!open)
        };
        let is_wider = match (&self.write_allowlist, &next.write_allowlist) {
            (Some(old), _) if old.is_empty() => false,
            (Some(old), Some(new)) if !new.is_empty() => !new
                .iter()
                .all(|it| network(it).is_some_and(|it| covers(old, it))),
            (Some(_), _) => true,
            (None, new) => new.as_ref().is_some_and(Vec::is_empty),
        };
        let needs_fewer = match (self.http_client_auth, next.http_client_auth) {
            (Some(old), new) => new.unwrap_or_default() < old,
            (None, new) => new == Some(HttpClientAuth::None),
        };
        let all = [
            (
                opens(self.allow_join, next.allow_join, true),
                "allow_join: an admin or a join string can fetch the cluster's secrets",
            ),
            (
                opens(self.require_viewer, next.require_viewer, false),
                "require_viewer: the topology and the metrics can be read without credentials",
            ),
            (is_wider, "write_allowlist: more addresses may make changes"),
            (
                opens(self.client_auth, next.client_auth, false),
                "client_auth: gRPC clients need no certificate",
            ),
            (
                needs_fewer,
                "http_client_auth: fewer requests need a certificate",
            ),
            (
                opens(self.plain_http_probes, next.plain_http_probes, true),
                "plain_http_probes: health checks are answered without TLS",
            ),
        ];
        let found = all.into_iter().filter(|(applies, _)| *applies);
        found.map(|(_, text)| format!("security.{text}")).collect()
    }
}

fn network(text: &str) -> Option<IpNet> {
    let host = text.parse::<IpAddr>().ok().map(IpNet::from);
    host.or_else(|| text.parse().ok())
}

fn covers(list: &[String], inner: IpNet) -> bool {
    list.iter()
        .any(|it| network(it).is_some_and(|outer| outer.contains(&inner)))
}

/// Also reads the array of a config file. Host names would let DNS decide who may make changes.
fn networks(text: &str) -> Result<Vec<String>, InvalidValue> {
    if matches!(text, "off" | "[]") {
        return Ok(Vec::new());
    }
    let mut all = Vec::new();
    for item in text.split(',') {
        let item = item.trim_matches(['[', ']', '"', '\'', ' ']);
        let expected = "comma-separated IP addresses or networks, or off";
        let found = network(item).ok_or_else(|| InvalidKeyword::new("network", item, expected))?;
        all.push(found.trunc().to_string());
    }
    Ok(all)
}

pub(super) const SWITCH: Type<Option<bool>> = Type {
    name: "boolean",
    suffix: "",
    parse: |text| (BOOLEAN.parse)(text).map(Some),
    value: |flag| flag.map_or(Value::Unset, Value::Boolean),
};

pub(super) const NETWORKS: Type<Option<Vec<String>>> = Type {
    name: "comma-separated networks, or `off`",
    suffix: "",
    parse: |text| networks(text).map(Some),
    value: |list| match list {
        None => Value::Unset,
        // `Value::Off` would be null in JSON, which reads back as unset.
        Some(list) if list.is_empty() => Value::Text("off".to_owned()),
        Some(list) => Value::Text(list.join(",")),
    },
};

pub(super) const REQUESTS: Type<Option<HttpClientAuth>> = Type {
    name: "`none`, `writes` or `all`",
    suffix: "",
    parse: |text| match text.parse() {
        Ok(scope) => Ok(Some(scope)),
        Err(_) => Err(InvalidKeyword::new("value", text, "none, writes or all").into()),
    },
    value: |scope| scope.map_or(Value::Unset, |it| Value::Text(it.to_string())),
};

#[cfg(test)]
mod tests {
    use super::*;

    fn allowing(text: &str) -> Switches {
        Switches {
            write_allowlist: Some(networks(text).expect(text)),
            ..Switches::default()
        }
    }

    #[test]
    fn an_allowlist_admits_its_networks_and_widening_it_is_reported() {
        let (narrow, wide) = (allowing("10.0.0.7"), allowing(r#"["10.0.0.1/8", "::1"]"#));
        let other = "10.1.2.3".parse().ok();
        assert_eq!(narrow.admits(other), Some(false));
        assert_eq!(wide.admits(other), Some(true));
        assert_eq!(wide.admits(None), Some(false));
        assert!(wide.weakenings(&narrow).is_empty());
        for next in [wide, allowing("off"), Switches::default()] {
            assert_eq!(narrow.weakenings(&next).len(), 1, "{next:?}");
        }
        assert!(networks("db1").is_err() && networks(",").is_err());
    }
}
