//! Validates the member list and this member's addresses.

use cluster_core::base::address::Address;
use cluster_core::{Addresses, MemberKind, MemberName};
use cluster_postgres::PostgresOptions;

use super::Validator;
use crate::config::Listen;
use crate::config::file::ConfigFile;
use crate::raft::ListedMember;

/// Defaults unset listeners to the wildcard address, using IPv6 if this member's peer address is
/// IPv6.
pub(crate) fn default_listeners(file: &mut ConfigFile) {
    let listed = file.members.iter().find(|member| member.name == file.name);
    let peer = file
        .advertise
        .peer
        .as_ref()
        .or(listed.map(|member| &member.peer));
    let ip = peer.and_then(|peer| peer.parse::<Address>().ok()?.ip());
    let any = if ip.is_some_and(|ip| ip.is_ipv6()) {
        "[::]"
    } else {
        "0.0.0.0"
    };
    for (listener, port) in [(&mut file.listen.grpc, 8009), (&mut file.listen.http, 8008)] {
        if listener.is_empty() {
            *listener = format!("{any}:{port}");
        }
    }
}

impl Validator<'_> {
    pub(super) fn members(
        &mut self,
        file: &ConfigFile,
        name: &MemberName,
        kind: MemberKind,
    ) -> Vec<ListedMember> {
        let mut members: Vec<ListedMember> = Vec::new();
        if file.members.is_empty() {
            self.problem(
                "members",
                "missing (list all initial members, including this one)",
            );
            return members;
        }
        for (index, entry) in file.members.iter().enumerate() {
            let key = |field: &str| format!("members[{index}].{field}");
            let listed = ListedMember {
                name: self.name(&key("name"), &entry.name, "nobody"),
                kind: self.kind(&key("kind"), &entry.kind),
                address: entry.peer.clone(),
            };
            self.address(&key("peer"), &entry.peer);
            for other in &members {
                if other.name == listed.name {
                    self.problem(&key("name"), format!("`{}` is listed twice", other.name));
                }
                if other.address == listed.address {
                    let text = format!("`{}` is also the address of {}", other.address, other.name);
                    self.problem(&key("peer"), text);
                }
            }
            members.push(listed);
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        match members.iter().find(|member| member.name == *name) {
            None => self.problem(
                "members",
                format!("this member (`{name}`) is missing from the list"),
            ),
            Some(own) if own.kind != kind => {
                self.problem("kind", "differs from this member's entry in members");
            }
            Some(_) => {}
        }
        if members
            .iter()
            .all(|member| member.kind == MemberKind::Witness)
        {
            self.problem(
                "members",
                "all members are witnesses (at least one needs kind = \"database\")",
            );
        }
        if members.len() == 2 && !file.accept_no_failover && !file.join_only {
            self.problem(
                "members",
                "with two voters, losing either one stops all writes and failover is not \
                 possible (add a third member or a witness, or set accept_no_failover = true)",
            );
        }
        members
    }

    pub(super) fn advertise(
        &mut self,
        file: &ConfigFile,
        own_peer: Option<String>,
        listen: Listen,
        postgres: Option<&PostgresOptions>,
    ) -> Addresses {
        let given = &file.advertise;
        let peer = given.peer.clone().or(own_peer).unwrap_or_default();
        let own = peer.parse::<Address>();
        let with_port = |port| {
            own.as_ref()
                .map(|own| own.with_port(port).to_string())
                .unwrap_or_default()
        };
        for (key, text) in [
            ("advertise.peer", &given.peer),
            ("advertise.http", &given.http),
            ("advertise.postgres", &given.postgres),
            ("advertise.proxy", &given.proxy),
        ] {
            if let Some(text) = text {
                self.address(key, text);
            }
        }
        Addresses {
            http: given
                .http
                .clone()
                .unwrap_or_else(|| with_port(listen.http.port())),
            postgres: match (postgres, &given.postgres) {
                (None, _) => String::new(),
                (Some(_), Some(text)) => text.clone(),
                (Some(postgres), None) => with_port(postgres.port),
            },
            proxy: given.proxy.clone().unwrap_or_default(),
            peer,
        }
    }

    pub(super) fn ports(&mut self, listen: Listen, postgres: Option<&PostgresOptions>) {
        let mut taken = vec![
            ("listen.grpc", listen.grpc.port()),
            ("listen.http", listen.http.port()),
        ];
        taken.extend(postgres.map(|postgres| ("postgres.port", postgres.port)));
        for (index, (key, port)) in taken.iter().enumerate() {
            if let Some((other, _)) = taken[..index].iter().find(|(_, earlier)| earlier == port) {
                self.problem(
                    key,
                    format!("port {port} is already used by {other} (choose another)"),
                );
            }
            if *port == 0 && *key == "postgres.port" {
                self.problem(key, "port 0 is invalid (expected 1 to 65535)");
            }
        }
    }
}
