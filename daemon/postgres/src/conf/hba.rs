//! Generates `pg_hba.conf`, which opens or closes the server to clients, and the user map for the
//! daemon's logins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use cluster_core::Settings;
use cluster_core::base::postgres::Sender;
use cluster_core::features::endpoint::pooler_hba::{self, Translation};
use cluster_core::features::settings::hba_rule::{Name, Rule};
use cluster_core::features::settings::role::Role;
use cluster_core::features::settings::secrets::mask_line;
use ipnet::IpNet;

use super::config_files::HBA;
use super::conninfo;
use super::hba_order::{self, ShadowedLine};
use crate::options::{AccessLines, ConfigInputs, Gate, MemberAddress};
use crate::{ConfigFiles, ENDPOINT_GROUP, Error, Postgres, durable_file, limits, sql};

const GATE_OPEN: &str = "# gate: open";
const GATE_CLOSED: &str = "# gate: closed";

/// Keeps the last known addresses of members' host names across a restart during a DNS outage.
const RESOLVED: &str = "member-addresses.json";

type Resolved = BTreeMap<String, BTreeSet<IpAddr>>;

/// The weaknesses of the rules that last admitted clients.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    trusts_other_hosts: bool,
    admits_plain_text: bool,
}

impl ConfigFiles {
    /// Records what host names resolve to. Returns whether `pg_hba.conf` must be written again.
    ///
    /// # Errors
    /// The file could not be written.
    pub async fn record_addresses(
        &self,
        found: Vec<(String, BTreeSet<IpAddr>)>,
    ) -> Result<bool, Error> {
        let config = self.clone();
        durable_file::blocking(move || {
            let mut known = config.resolved();
            if found
                .iter()
                .all(|(name, addresses)| known.get(name) == Some(addresses))
            {
                return Ok(false);
            }
            known.extend(found);
            let json = serde_json::json!(known).to_string();
            config.state_dir.write(RESOLVED, json.as_bytes())?;
            Ok(true)
        })
        .await?
    }

    /// The last known addresses of host names. A damaged file is replaced after the next lookup.
    pub fn resolved(&self) -> Resolved {
        self.state_dir.read_json(RESOLVED)
    }

    /// Whether `pg_hba.conf` on disk admits clients.
    pub(crate) fn hba_is_open(&self) -> bool {
        self.state_dir
            .read(HBA)
            .ok()
            .flatten()
            .is_some_and(|text| text.lines().any(|line| line == GATE_OPEN))
    }

    /// The text of `pg_ident.conf`. The daemon uses `peer` authentication, as PostgreSQL's user or
    /// as the user that it runs as. Maps from the settings are written only while clients are
    /// admitted, so that an invalid one cannot prevent a start.
    pub(crate) fn ident(&self, inputs: &ConfigInputs) -> String {
        let superuser = conninfo::quote_identifier(&self.options.superuser);
        let mut users = vec![self.options.os_user.clone()];
        users.extend(
            cluster_host::user::current_name().filter(|name| *name != self.options.os_user),
        );
        let lines = match inputs.gate {
            Gate::Open => self.access_lines(inputs).ident,
            Gate::Closed => Vec::new(),
        };
        let imported = self.data.imported().ident;
        users
            .iter()
            .map(|user| format!("clusterd {user} {superuser}\n"))
            .chain(lines.iter().map(|(_, line)| format!("{line}\n")))
            .chain(imported.iter().map(|line| format!("{line}\n")))
            .collect()
    }

    pub(crate) fn hba(&self, inputs: &ConfigInputs) -> String {
        let text = self.hba_with(inputs, &self.access_lines(inputs));
        if inputs.gate == Gate::Open {
            let rules: Vec<Rule> = text.lines().filter_map(Rule::parse).collect();
            let is_open = |rule: &Rule| {
                rule.trusts_other_hosts()
                    && rule
                        .methods_in(&rules)
                        .any(|it| it == Some(&rule.method[..]))
            };
            let clients =
                self.client_hba_lines(self.operator_hba_lines(&self.access_lines(inputs)));
            let mut clients = clients.iter().filter_map(|line| Rule::parse(line));
            *self.exposure.lock() = Exposure {
                trusts_other_hosts: rules.iter().any(is_open),
                admits_plain_text: clients.any(|it| it.admits_plain_text(&rules)),
            };
        }
        text
    }

    /// Whether a rule lets other hosts log in without a password. This reads no file.
    pub fn trusts_other_hosts(&self) -> bool {
        self.exposure.lock().trusts_other_hosts
    }

    /// Whether a rule lets clients on other hosts connect without TLS. This reads no file.
    pub fn admits_plain_text(&self) -> bool {
        self.exposure.lock().admits_plain_text
    }

    /// The text of `pg_hba.conf` with `lines` instead of the access rules in `inputs`. The daemon's
    /// rules come first and the first match wins, so no user rule can lock out the daemon or a
    /// member.
    pub(crate) fn hba_with(&self, inputs: &ConfigInputs, lines: &AccessLines) -> String {
        let gate = match inputs.gate {
            Gate::Open => GATE_OPEN,
            Gate::Closed => GATE_CLOSED,
        };
        let mut text = format!("# Written by clusterd; edits are lost.\n{gate}\n");
        text += &self.own_hba_lines(inputs);
        let lines = self.operator_hba_lines(lines);
        text += &hba_order::role_lines(&lines, self.member_role_names(), inputs.gate);
        // No other host may use the members' roles: it could stream under a synchronous standby's
        // name.
        let [replication, rewind] = self.member_role_names().map(conninfo::quote_identifier);
        let _ = writeln!(text, "host replication {replication} all reject");
        let _ = writeln!(text, "host all {replication},{rewind} all reject");
        if inputs.gate == Gate::Open {
            let hosts = source_addresses(&inputs.pooler_hosts, &self.resolved()).into_iter();
            let hosts: Vec<String> = hosts.map(|ip| IpNet::from(ip).to_string()).collect();
            for host in &hosts {
                let _ = writeln!(
                    text,
                    "host postgres,clusterd +{ENDPOINT_GROUP} {host} scram-sha-256"
                );
            }
            if !hosts.is_empty() {
                let _ = writeln!(text, "host all +{ENDPOINT_GROUP} all reject");
            }
            let poolers = pooler_hba::Poolers {
                hosts: &hosts,
                superuser: &conninfo::quote_identifier(&self.options.superuser),
                use_tls: !hosts.is_empty() && !self.builtin_ssl_parameters(inputs).is_empty(),
            };
            for line in pooler_hba::admit_poolers(self.client_hba_lines(lines), &poolers) {
                let _ = writeln!(text, "{line}");
            }
        }
        text
    }

    /// The clients' lines that are not settings, without secrets and each with its source.
    pub fn host_rules(&self) -> Vec<String> {
        let (me, imported) = (&self.options.member, self.data.imported().hba);
        let own = self
            .options
            .hba_lines
            .iter()
            .map(|line| (line, "postgres.hba"));
        own.chain(imported.iter().map(|line| (line, "imported")))
            .map(|(line, source)| format!("{}  # {source} on {me}", mask_line(line)))
            .collect()
    }

    /// Checksums of the imported lines, for comparison with other members. Lines that admit only
    /// replication are left out, because each server of a pair usually names the other.
    /// `None` until the data directory has its imported configuration.
    pub fn imported_rule_checksums(&self) -> Option<BTreeSet<u32>> {
        let lines = self.data.has_imported().then(|| self.data.imported().hba)?;
        let rules = lines.iter().filter_map(|line| Rule::parse(line));
        let checksums = rules
            .filter(|rule| rule.databases != [Name::Replication])
            .map(|rule| crc32c::crc32c(rule.without_options().as_bytes()));
        Some(checksums.collect())
    }

    /// The operator's lines followed by the imported ones.
    fn client_hba_lines(&self, operator: Vec<(String, String)>) -> Vec<String> {
        let imported = self.data.imported().hba.into_iter();
        let imported = imported.map(|line| line.replace(['\n', '\r'], " "));
        operator
            .into_iter()
            .map(|(_, line)| line)
            .chain(imported)
            .collect()
    }

    /// The rules for the endpoint's poolers if this server is the primary with these settings.
    ///
    /// # Errors
    /// The task that reads the imported lines was aborted.
    pub async fn pooler_rules(&self, settings: &Settings) -> Result<Translation, Error> {
        let (config, mut inputs) = (self.clone(), self.inputs());
        inputs.access = AccessLines {
            hba: settings.access_of(Role::Primary, true),
            ident: settings.access_of(Role::Primary, false),
        };
        durable_file::blocking(move || {
            let lines = config.operator_hba_lines(&config.access_lines(&inputs));
            let [replication, rewind] = config.member_role_names().map(conninfo::quote_identifier);
            let members = format!("host all {replication},{rewind} all reject");
            pooler_hba::translate(&[vec![members], config.client_hba_lines(lines)].concat())
        })
        .await
    }

    /// The lines of the settings and the config file that can never match. `planned` replaces the
    /// lines of the settings that are in effect.
    ///
    /// # Errors
    /// The task that reads the members' addresses was aborted.
    pub async fn shadowed_hba_lines(
        &self,
        planned: Option<AccessLines>,
    ) -> Result<Vec<ShadowedLine>, Error> {
        let config = self.clone();
        durable_file::blocking(move || {
            let inputs = config.inputs();
            let access = planned.unwrap_or_else(|| config.access_lines(&inputs));
            let lines = config.operator_hba_lines(&access);
            let own = config.own_hba_lines(&inputs);
            hba_order::shadowed(&own, &lines, config.member_role_names())
        })
        .await
    }

    /// The networks from which the other members and the paired site replicate.
    pub(crate) fn replication_sources(&self) -> Vec<IpNet> {
        let (mut inputs, resolved) = (self.inputs(), self.resolved());
        inputs.members.retain(|it| it.member != self.options.member);
        let members = source_addresses(&inputs.members, &resolved).into_iter();
        let paired = paired_networks(&inputs.paired_networks, &resolved);
        members.map(IpNet::from).chain(paired).collect()
    }

    /// The replication role and the rewind role.
    fn member_role_names(&self) -> [&str; 2] {
        let options = &self.options;
        [&options.replication.name, &options.rewind.name]
    }

    /// The lines of the settings and of the config file, with their keys. Imported lines are not
    /// among them: they were written for the members of the previous cluster.
    fn operator_hba_lines(&self, lines: &AccessLines) -> Vec<(String, String)> {
        let configured = self.options.hba_lines.iter().enumerate();
        let configured = configured.map(|(index, line)| {
            let key = format!("postgres.hba[{index}]");
            (key, line.replace(['\n', '\r'], " "))
        });
        lines.hba.iter().cloned().chain(configured).collect()
    }

    /// The lines that admit the daemon, the other members and the paired site.
    fn own_hba_lines(&self, inputs: &ConfigInputs) -> String {
        let options = &self.options;
        let superuser = conninfo::quote_identifier(&options.superuser);
        let mut text = format!("local all,replication {superuser} peer map=clusterd\n");
        let kind = if options
            .replication_tls
            .sslmode
            .as_deref()
            .is_some_and(requires_tls)
        {
            "hostssl"
        } else {
            "host"
        };
        let replication = conninfo::quote_identifier(&options.replication.name);
        let rewind = conninfo::quote_identifier(&options.rewind.name);
        let resolved = self.resolved();
        let members = source_addresses(&inputs.members, &resolved).into_iter();
        let members: BTreeSet<IpNet> = members.map(IpNet::from).collect();
        for address in members.union(&paired_networks(&inputs.paired_networks, &resolved)) {
            let _ = writeln!(
                text,
                "{kind} replication {replication} {address} scram-sha-256"
            );
            let _ = writeln!(
                text,
                "{kind} postgres,clusterd {rewind} {address} scram-sha-256"
            );
            if self.binaries.major().has_failover_slots() {
                // For slot synchronization by the other members and the paired standby leader.
                let _ = writeln!(
                    text,
                    "{kind} postgres,clusterd {replication} {address} scram-sha-256"
                );
            }
        }
        text
    }
}

impl Postgres {
    /// Terminates those of the synchronous `senders` that a pairing or an operator's line has
    /// admitted from a host of none of the `members`. Returns their addresses.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn end_outside_walsenders(
        &self,
        senders: Vec<Sender>,
        mut members: Vec<MemberAddress>,
    ) -> Result<Vec<String>, Error> {
        let inputs = self.config().inputs();
        let lines = self
            .config()
            .operator_hba_lines(&self.config().access_lines(&inputs));
        let admitting =
            hba_order::role_lines(&lines, self.config().member_role_names(), Gate::Open);
        if admitting.is_empty() && inputs.paired_networks.is_empty() {
            return Ok(Vec::new());
        }
        members.extend(inputs.members);
        let postgres = self.clone();
        let resolved = durable_file::blocking(move || postgres.config().resolved()).await?;
        let hosts = source_addresses(&members, &resolved);
        let is_outside = |sender: &&Sender| {
            let client = sender.client.parse::<IpAddr>();
            client.is_ok_and(|client| !hosts.contains(&client.to_canonical()))
        };
        let outside = senders.iter().filter(is_outside);
        let pids: Vec<i32> = outside.map(|sender| sender.pid).collect();
        if pids.is_empty() {
            return Ok(Vec::new());
        }
        let rows = self
            .sessions()
            .query(limits::STATEMENT, sql::END_SYNCHRONOUS_WALSENDERS, &[&pids])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

fn requires_tls(sslmode: &str) -> bool {
    ["require", "verify-ca", "verify-full"].contains(&sslmode)
}

/// The networks that the paired site connects from. A host name stands for its last known addresses,
/// because `pg_hba.conf` would need reverse DNS for it.
fn paired_networks(entries: &[String], resolved: &Resolved) -> BTreeSet<IpNet> {
    let mut all = BTreeSet::<IpNet>::new();
    for entry in entries {
        all.extend(entry.parse::<IpNet>().ok());
        let addresses = resolved.get(entry).into_iter().flatten();
        all.extend(addresses.copied().map(IpNet::from));
    }
    if all.iter().any(|network| network.addr().is_loopback()) {
        all.insert(IpNet::from(IpAddr::from(Ipv4Addr::LOCALHOST)));
    }
    all
}

/// The addresses that these members connect from.
fn source_addresses(members: &[MemberAddress], resolved: &Resolved) -> BTreeSet<IpAddr> {
    let mut all = BTreeSet::<IpAddr>::new();
    for member in members {
        all.extend(&member.addresses);
        all.extend(
            member
                .host_name
                .iter()
                .filter_map(|name| resolved.get(name))
                .flatten(),
        );
    }
    // A connection to any IPv4 loopback address comes from the first of them.
    if all.iter().any(IpAddr::is_loopback) {
        all.insert(Ipv4Addr::LOCALHOST.into());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paired_host_names_are_admitted_by_their_known_addresses() {
        let known = BTreeSet::from([IpAddr::from([10, 3, 0, 1])]);
        let resolved = Resolved::from([("db1.example".to_owned(), known)]);
        let entries = ["10.2.0.0/16", "db1.example", "db2.example", "all"].map(str::to_owned);
        let found = paired_networks(&entries, &resolved);
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.2.0.0/16", "10.3.0.1/32"]);
    }
}
