//! The member list, and where this member is reached.

use cluster_core::model::address::Address;
use cluster_core::model::{Addresses, MemberKind, MemberName};

use crate::config::file::File;
use crate::config::{ListedMember, Listen, PostgresConfig};

use super::Check;

/// Unset listeners use every address, of IPv6 if that is how the member is reached.
pub(in crate::config) fn default_listeners(file: &mut File) {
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

impl Check<'_> {
    pub(super) fn members(
        &mut self,
        file: &File,
        name: &MemberName,
        kind: MemberKind,
    ) -> Vec<ListedMember> {
        let mut members: Vec<ListedMember> = Vec::new();
        if file.members.is_empty() {
            self.problem(
                "members",
                "missing (list every first member, this one included)",
            );
            return members;
        }
        for (place, written) in file.members.iter().enumerate() {
            let key = |field: &str| format!("members[{place}].{field}");
            let listed = ListedMember {
                name: self.name(&key("name"), &written.name, "nobody"),
                kind: self.kind(&key("kind"), &written.kind),
                peer: written.peer.clone(),
            };
            self.address(&key("peer"), &written.peer);
            for other in &members {
                if other.name == listed.name {
                    self.problem(&key("name"), format!("`{}` is listed twice", other.name));
                }
                if other.peer == listed.peer {
                    let text = format!("`{}` is also the address of {}", other.peer, other.name);
                    self.problem(&key("peer"), text);
                }
            }
            members.push(listed);
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        match members.iter().find(|member| member.name == *name) {
            None => self.problem("members", format!("`{name}` itself is missing in the list")),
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
                "only witnesses (at least one has kind = \"database\")",
            );
        }
        if members.len() == 2 && !file.accept_no_failover {
            self.problem(
                "members",
                "two voters: the loss of either stops all writes and nobody is promoted (add a \
                 third member or a witness, or set accept_no_failover = true)",
            );
        }
        members
    }

    pub(super) fn advertise(
        &mut self,
        file: &File,
        own_peer: Option<String>,
        listen: Listen,
        postgres: Option<&PostgresConfig>,
    ) -> Addresses {
        let given = &file.advertise;
        let peer = given.peer.clone().or(own_peer).unwrap_or_default();
        let own = peer.parse::<Address>();
        let beside = |port| {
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
                .unwrap_or_else(|| beside(listen.http.port())),
            postgres: match (postgres, &given.postgres) {
                (None, _) => String::new(),
                (Some(_), Some(text)) => text.clone(),
                (Some(postgres), None) => beside(postgres.port),
            },
            proxy: given.proxy.clone().unwrap_or_default(),
            peer,
        }
    }

    pub(super) fn ports(&mut self, listen: Listen, postgres: Option<&PostgresConfig>) {
        let mut taken = vec![
            ("listen.grpc", listen.grpc.port()),
            ("listen.http", listen.http.port()),
        ];
        taken.extend(postgres.map(|postgres| ("postgres.port", postgres.port)));
        for (place, (key, port)) in taken.iter().enumerate() {
            if let Some((other, _)) = taken[..place].iter().find(|(_, earlier)| earlier == port) {
                self.problem(
                    key,
                    format!("port {port} is also that of {other} (choose another)"),
                );
            }
            if *port == 0 && *key == "postgres.port" {
                self.problem(key, "port 0 is no port (1 to 65535)");
            }
        }
    }
}
