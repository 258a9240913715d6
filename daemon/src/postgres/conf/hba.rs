//! Generates `pg_hba.conf`, which opens or closes the server to clients, and the user map for the
//! daemon's logins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use super::config_files::HBA;
use super::conninfo;
use crate::postgres::options::{AccessLines, ConfigInputs, Gate, MemberAddress};
use crate::postgres::{Error, Postgres, durable_file};

const GATE_OPEN: &str = "# gate: open";
const GATE_CLOSED: &str = "# gate: closed";

/// Keeps the last known addresses of members' host names across a restart during a DNS outage.
const RESOLVED: &str = "member-addresses.json";

type Resolved = BTreeMap<String, BTreeSet<IpAddr>>;

impl Postgres {
    /// Records what host names resolve to. Returns whether `pg_hba.conf` must be written again.
    ///
    /// # Errors
    /// The file could not be written.
    pub async fn record_addresses(
        &self,
        found: Vec<(String, BTreeSet<IpAddr>)>,
    ) -> Result<bool, Error> {
        let postgres = self.clone();
        durable_file::blocking(move || {
            let mut known = postgres.resolved();
            if found
                .iter()
                .all(|(name, addresses)| known.get(name) == Some(addresses))
            {
                return Ok(false);
            }
            known.extend(found);
            let json = serde_json::json!(known).to_string();
            durable_file::write(
                &postgres.state_path(RESOLVED),
                json.as_bytes(),
                0o600,
                postgres.owner(),
            )?;
            Ok(true)
        })
        .await?
    }

    /// A damaged file is replaced after the next lookup.
    fn resolved(&self) -> Resolved {
        let text = durable_file::read(&self.state_path(RESOLVED))
            .ok()
            .flatten();
        text.and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    }

    /// Whether `pg_hba.conf` on disk admits clients.
    pub(crate) fn hba_is_open(&self) -> bool {
        durable_file::read(&self.state_path(HBA))
            .ok()
            .flatten()
            .is_some_and(|text| text.lines().any(|line| line == GATE_OPEN))
    }

    /// The text of `pg_ident.conf`. The daemon uses `peer` authentication, as PostgreSQL's user or
    /// as the user that it runs as. Maps from the settings are written only while clients are
    /// admitted, so that an invalid one cannot prevent a start.
    pub(crate) fn ident(&self, inputs: &ConfigInputs) -> String {
        let superuser = conninfo::quote_identifier(&self.options().superuser);
        let mut users = vec![self.options().os_user.clone()];
        if let Ok(Some(current_user)) = nix::unistd::User::from_uid(nix::unistd::geteuid())
            && !users.contains(&current_user.name)
        {
            users.push(current_user.name);
        }
        let lines = match inputs.gate {
            Gate::Open => self.access_lines(inputs).ident,
            Gate::Closed => Vec::new(),
        };
        users
            .iter()
            .map(|user| format!("clusterd {user} {superuser}\n"))
            .chain(lines.iter().map(|(_, line)| format!("{line}\n")))
            .chain(self.imported().ident.iter().map(|line| format!("{line}\n")))
            .collect()
    }

    pub(crate) fn hba(&self, inputs: &ConfigInputs) -> String {
        self.hba_with(inputs, &self.access_lines(inputs))
    }

    /// The text of `pg_hba.conf` with `lines` instead of the access rules in `inputs`. The daemon's
    /// rules come first and the first match wins, so no user rule can lock out the daemon or a
    /// member.
    pub(crate) fn hba_with(&self, inputs: &ConfigInputs, lines: &AccessLines) -> String {
        let options = self.options();
        let gate = match inputs.gate {
            Gate::Open => GATE_OPEN,
            Gate::Closed => GATE_CLOSED,
        };
        let superuser = conninfo::quote_identifier(&options.superuser);
        let mut text = format!("# Written by clusterd; edits are lost.\n{gate}\n");
        let _ = writeln!(text, "local all,replication {superuser} peer map=clusterd");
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
        for address in source_addresses(&inputs.members, &self.resolved()) {
            let address = ipnet::IpNet::from(address);
            let _ = writeln!(
                text,
                "{kind} replication {replication} {address} scram-sha-256"
            );
            let _ = writeln!(
                text,
                "{kind} postgres,clusterd {rewind} {address} scram-sha-256"
            );
            if self.major().has_failover_slots() {
                // For slot synchronization by the other members' servers.
                let _ = writeln!(
                    text,
                    "{kind} postgres,clusterd {replication} {address} scram-sha-256"
                );
            }
        }
        // No other host may use the members' roles: it could stream under a synchronous standby's
        // name.
        let _ = writeln!(text, "host replication {replication} all reject");
        let _ = writeln!(text, "host all {replication},{rewind} all reject");
        if inputs.gate == Gate::Open {
            for (_, line) in &lines.hba {
                let _ = writeln!(text, "{line}");
            }
            for line in options.hba_lines.iter().chain(&self.imported().hba) {
                let _ = writeln!(text, "{}", line.replace(['\n', '\r'], " "));
            }
        }
        text
    }
}

fn requires_tls(sslmode: &str) -> bool {
    ["require", "verify-ca", "verify-full"].contains(&sslmode)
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
