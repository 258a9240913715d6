//! Who may connect: `pg_hba.conf` with the gate, and the user map that lets the daemon in.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use super::access::AccessLines;
use super::config_files::HBA;
use super::options::{ConfigInputs, Gate, MemberAddress};
use super::parameters::blocking;
use super::{Error, Postgres, conninfo, durable_file};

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
        blocking(move || {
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

    /// Whether the hba file on disk lets clients in.
    pub(super) fn hba_is_open(&self) -> bool {
        durable_file::read(&self.state_path(HBA))
            .ok()
            .flatten()
            .is_some_and(|text| text.lines().any(|line| line == GATE_OPEN))
    }

    /// The daemon comes in by `peer`: as PostgreSQL's user, as its own, and as root if it is root. Maps of the
    /// settings are there while clients are let in: a start must not meet one that it cannot read.
    pub(super) fn ident(&self, inputs: &ConfigInputs) -> String {
        let superuser = conninfo::quote_identifier(&self.options().superuser);
        let mut users = vec![self.options().os_user.clone()];
        if let Ok(Some(me)) = nix::unistd::User::from_uid(nix::unistd::geteuid())
            && !users.contains(&me.name)
        {
            users.push(me.name);
        }
        let set = match inputs.gate {
            Gate::Open => self.access_lines(inputs).ident,
            Gate::Closed => Vec::new(),
        };
        users
            .iter()
            .map(|user| format!("clusterd {user} {superuser}\n"))
            .chain(set.iter().map(|(_, line)| format!("{line}\n")))
            .chain(self.imported().ident.iter().map(|line| format!("{line}\n")))
            .collect()
    }

    pub(super) fn hba(&self, inputs: &ConfigInputs) -> String {
        self.hba_with(inputs, &self.access_lines(inputs))
    }

    /// The file with these lines of the settings, whatever `inputs` have. The daemon's own stand first, and the
    /// first that matches counts: nobody can keep the daemon or a member out.
    pub(super) fn hba_with(&self, inputs: &ConfigInputs, set: &AccessLines) -> String {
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
                // Their servers ask for our logical slots.
                let _ = writeln!(
                    text,
                    "{kind} postgres,clusterd {replication} {address} scram-sha-256"
                );
            }
        }
        // Nobody else may stream under any name (hazards A13), nor use the members' roles.
        let _ = writeln!(text, "host replication {replication} all reject");
        let _ = writeln!(text, "host all {replication},{rewind} all reject");
        if inputs.gate == Gate::Open {
            for (_, line) in &set.hba {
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
