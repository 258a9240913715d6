//! Collects the settings that sites exchange, without their secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use sha2::{Digest as _, Sha256};

use super::state::Location;
use super::state::settings::{
    AccessLine, FileSettings, HOST_ITEMS, HOST_PREFIXES, HOST_SUFFIXES, MAX_BYTES, POOL_MODE,
    SiteSettings, Value,
};
use crate::base::MemberName;
use crate::base::durability::Mode;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;
use crate::features::endpoint::state::setting::AddressKind;
use crate::features::settings::hba_rule::Rule;
use crate::features::settings::parameters::executes_code;
use crate::features::settings::role::Role;
use crate::features::settings::secrets::{MASK, is_secret_at, mask_line};
use crate::features::settings::{access, libraries};

/// The parts of the endpoint, with their keys and the options that enable them.
pub(super) const ENDPOINT_PARTS: [(AddressKind, &str, &str); 3] = [
    (AddressKind::Pooler, "endpoint", "--pooler"),
    (
        AddressKind::Primary,
        "endpoint.primary",
        "--primary-vip ADDRESS",
    ),
    (AddressKind::Read, "endpoint.read", "--read-vip ADDRESS"),
];

impl Value {
    fn new(name: &str, value: &str, key: Option<String>) -> Value {
        let is_secret = is_secret_at(&format!("parameters.{name}"), value);
        let digest = Sha256::digest(if is_secret { value } else { "" });
        Value {
            text: if is_secret { MASK } else { value }.to_owned(),
            checksum: u16::from_be_bytes([digest[0], digest[1]]),
            key,
        }
    }
}

impl FileSettings {
    /// Masks the secrets.
    pub fn new(hba: &[String], parameters: &BTreeMap<String, String>, roles: [&str; 2]) -> Self {
        let parameter = |(name, value): (&String, &String)| {
            (name.to_ascii_lowercase(), Value::new(name, value, None))
        };
        FileSettings {
            hba: hba.iter().map(|line| without_credentials(line)).collect(),
            parameters: parameters.iter().map(parameter).collect(),
            roles: roles.map(str::to_owned).into(),
        }
    }
}

impl SiteSettings {
    /// This site's settings, with the config file of the primary or the standby leader if possible.
    /// `None` until a member with a running server has reported its file.
    pub fn of(view: &ClusterView) -> Option<SiteSettings> {
        let (state, settings) = (view.state, &view.state.settings);
        let holder = state.granted().map(|epoch| &epoch.holder);
        let preferred = holder.or(state.current_standby_leader());
        let mut members = preferred.into_iter().chain(state.members.keys());
        let (host, file, effect) = members.find_map(|name: &MemberName| {
            let health = &view.reports.get(name)?.report.health;
            let (host, effect) = (
                health.status.host.as_ref()?,
                health.settings.effect.as_ref()?,
            );
            effect.revision?;
            Some((host, host.file.as_ref()?, effect))
        })?;

        let mut parameters = BTreeMap::new();
        let maps = [
            ("parameters", &settings.parameters),
            ("primary.parameters", &settings.primary_parameters),
        ];
        for (prefix, map) in maps {
            for (name, value) in map {
                let value = Value::new(name, value, Some(format!("{prefix}.{name}")));
                parameters.insert(name.to_ascii_lowercase(), value);
            }
        }
        parameters.extend(file.parameters.clone());
        for (name, checksum) in &effect.altered {
            let (text, checksum, key) = (MASK.to_owned(), *checksum, None);
            parameters.insert(
                name.clone(),
                Value {
                    text,
                    checksum,
                    key,
                },
            );
        }
        parameters.retain(|name, value| !is_of_host(name) && !value.text.starts_with('/'));

        let of_settings = |is_hba| {
            let lines = settings.access_of(Role::Primary, is_hba).into_iter();
            lines.map(|(key, line)| AccessLine {
                text: without_credentials(&line),
                is_own_subnet: access::is_initial(&key, &line) && is_own_subnet(state, &line),
                key: Some(key),
            })
        };
        let of_file = file.hba.iter().map(|line| AccessLine {
            text: line.clone(),
            key: None,
            is_own_subnet: is_own_subnet(state, line),
        });
        let is_for_clients = |line: &AccessLine| {
            Rule::parse(&line.text).is_none_or(|rule| !rule.names_only(&file.roles))
        };
        let is_needed = |item: &&String| HOST_ITEMS.iter().any(|it| item.starts_with(it));
        let mut items: BTreeSet<String> = host.items.keys().filter(is_needed).cloned().collect();
        let preloaded = libraries::listed(&settings.parameters).into_iter();
        items.extend(preloaded.map(|name| format!("preload_libraries.{name}")));
        items.extend(
            settings
                .webhooks
                .keys()
                .map(|name| format!("webhooks.{name}")),
        );
        Some(SiteSettings {
            parameters,
            cluster: cluster_settings(state),
            host_items: items.into_iter().collect(),
            hba: (of_settings(true).chain(of_file).filter(is_for_clients)).collect(),
            ident: of_settings(false).collect(),
        })
    }

    /// Whether the other site's settings may be stored, and quoted in commands.
    pub fn is_valid(&self) -> bool {
        let parameters = self.parameters.iter();
        let parameters =
            parameters.flat_map(|(name, it)| [name, &it.text].into_iter().chain(&it.key));
        let lines = self.hba.iter().chain(&self.ident);
        let lines = lines.flat_map(|line| line.key.iter().chain([&line.text]));
        let cluster = self.cluster.iter().flat_map(|(key, value)| [key, value]);
        let mut texts = parameters
            .chain(lines)
            .chain(cluster)
            .chain(&self.host_items);
        // An entry also takes space if its text is empty.
        texts.clone().map(|text| text.len() + 8).sum::<usize>() <= MAX_BYTES
            && texts.all(|text| !text.contains(|c: char| c.is_control() && c != '\t'))
    }
}

fn cluster_settings(state: &ClusterState) -> BTreeMap<String, String> {
    let settings = &state.settings;
    let own_slot = state.site.pairing.as_ref().map(|pairing| &pairing.slot);
    let slots = settings.slots.iter().filter(|it| Some(it.0) != own_slot);
    let slots = slots.map(|(name, slot)| (format!("slots.{name}"), slot.to_string()));
    let mut all: BTreeMap<String, String> = slots.collect();
    // Each site has its own addresses.
    for (kind, key, _) in ENDPOINT_PARTS {
        if settings.endpoint.as_ref().is_some_and(|it| it.has(kind)) {
            all.insert(key.to_owned(), "on".to_owned());
        }
    }
    if let Some(pooler) = settings.pooler() {
        all.insert(POOL_MODE.to_owned(), pooler.pool_mode.flags());
    }
    all.insert("mode".to_owned(), settings.mode.as_str().to_owned());
    if settings.mode != Mode::Async {
        all.insert("sync_standbys".to_owned(), settings.k.to_string());
    }
    if settings.mode == Mode::Strict {
        all.insert("min_sync_standbys".to_owned(), settings.k_min.to_string());
    }
    all
}

/// Libraries are compared by their presence, among the host's items.
fn is_of_host(name: &str) -> bool {
    executes_code(name)
        || HOST_PREFIXES.split(' ').any(|it| name.starts_with(it))
        || HOST_SUFFIXES.split(' ').any(|it| name.ends_with(it))
}

fn without_credentials(line: &str) -> String {
    let line = line.replace(['\n', '\r'], " ");
    match Rule::parse(&line) {
        Some(rule) if mask_line(&line) == MASK => rule.with_options(MASK),
        Some(_) | None => mask_line(&line).to_owned(),
    }
}

/// A site whose members have host names cannot tell, and assumes so for any network.
pub(super) fn is_own_subnet(state: &ClusterState, line: &str) -> bool {
    let Some(network) = Rule::parse(line).and_then(|rule| rule.network_of_everyone()) else {
        return false;
    };
    let ips = |hosts: &[String]| -> Vec<IpAddr> {
        hosts.iter().filter_map(|it| it.parse().ok()).collect()
    };
    let own = ips(&Location::of(state).networks);
    let pairing = state.site.pairing.as_ref();
    let other = pairing.map_or_else(Vec::new, |it| ips(&it.other_postgres.hosts));
    (own.is_empty() || own.iter().any(|ip| network.contains(ip)))
        && !other.iter().any(|ip| network.contains(ip))
}
