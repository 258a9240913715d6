//! Decides whether this host may join, and derives its configuration from the cluster's replies.

use cluster_core::features::restore::configuration::Reach;
use cluster_proto::v1;

use crate::exit::{CliError, refused};
use crate::host::{Database, Member, Peer, Postgres, Secrets};

fn kind(is_witness: bool) -> &'static str {
    if is_witness {
        "a witness"
    } else {
        "a database member"
    }
}

/// Returns the cluster's entry for this host, if it has one.
///
/// # Errors
/// The name or the address belongs to another member.
pub(super) fn find_own<'a>(
    status: &'a v1::Status,
    own: &Peer,
) -> Result<Option<&'a v1::MemberStatus>, CliError> {
    let mut found = None;
    for member in &status.members {
        let (name, peer) = (&member.name, &member.addresses().peer);
        match (*name == own.name, *peer == own.peer) {
            (false, false) => {}
            (false, true) => {
                return Err(refused(format!(
                    "member {name} already uses the address {peer}; check --address and --name"
                )));
            }
            (true, false) => {
                return Err(refused(format!(
                    "the cluster already has a member {name}, at {peer}; choose another --name, or \
                     if this host replaces it, first run `clusterctl members replace {name} --peer \
                     {}` on a member",
                    own.peer
                )));
            }
            (true, true) if member.is_witness() != own.is_witness => {
                let kind = kind(member.is_witness());
                return Err(refused(format!("{name} is {kind}; check --witness")));
            }
            (true, true) => found = Some(member),
        }
    }
    Ok(found)
}

/// Checks that a host without a Raft store can take the place of `own`.
pub(super) fn check_vacant(status: &v1::Status, own: &Peer) -> Result<(), CliError> {
    match find_own(status, own)? {
        Some(member) if !member.is_joining => Err(refused(format!(
            "{name} is already a member; if its disk was lost, first run `clusterctl members \
             replace {name}` on another member",
            name = own.name
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Returns the major version of the cluster's PostgreSQL, preferably as the primary reports it.
pub fn major_version(status: &v1::Status) -> Result<u32, CliError> {
    let primary = status.members.iter().filter(|member| member.is_primary());
    let mut members = primary.chain(&status.members);
    match members.find_map(|member| member.server_version) {
        Some(version) if version >= 10_000 => Ok(version / 10_000),
        Some(major) => Ok(major),
        None => Err(refused(
            "no member reports its PostgreSQL version; check `clusterctl status` on a member"
                .to_owned(),
        )),
    }
}

/// Returns this host's configuration. `postgres` is `None` on a witness.
pub fn describe(
    status: &v1::Status,
    reply: &v1::EnrollReply,
    own: &Peer,
    postgres: Option<Postgres>,
) -> Result<Member, CliError> {
    let others = status.members.iter().filter(|other| other.name != own.name);
    let others = others.map(|other| Peer {
        name: other.name.clone(),
        peer: other.addresses().peer.clone(),
        is_witness: other.is_witness(),
    });
    let mut security = toml::Table::new();
    if reply.require_viewer {
        security.insert("require_viewer".to_owned(), true.into());
    }
    if !reply.write_allowlist.is_empty() {
        let networks = reply.write_allowlist.clone();
        security.insert("write_allowlist".to_owned(), networks.into());
    }
    let mut keys = toml::Table::new();
    keys.insert("join_only".to_owned(), true.into());
    if !security.is_empty() {
        keys.insert("security".to_owned(), toml::Value::Table(security));
    }
    let database = postgres.map(|postgres| database(reply, postgres));
    let mut member = Member {
        cluster: status.cluster.clone(),
        name: own.name.clone(),
        preset: Some(status.preset.clone()),
        members: others.chain([own.clone()]).collect(),
        database: database.transpose()?,
        keys,
    };
    let address = member.own_host()?;
    if let Some((database, shared)) = member.database.as_mut().zip(reply.database.as_ref()) {
        let reach = Reach {
            has_listen_list: shared.has_listen_list,
            socket_mode: shared.socket_mode,
            socket_group: shared.socket_group.clone(),
        };
        database.keys.extend(reach_keys(&reach, address));
    }
    Ok(member)
}

/// The keys that make this server no easier to reach than the cluster's, whose access rules it gets.
pub(crate) fn reach_keys(shared: &Reach, address: String) -> toml::Table {
    let mut keys = toml::Table::new();
    if shared.has_listen_list {
        keys.insert(
            "listen".to_owned(),
            vec!["localhost".to_owned(), address].into(),
        );
    }
    if let Some(mode) = shared.socket_mode {
        keys.insert("socket_mode".to_owned(), format!("{mode:04o}").into());
    }
    // PostgreSQL does not start with a group that this host lacks.
    if let Ok(Some(group)) = nix::unistd::Group::from_name(&shared.socket_group) {
        keys.insert("socket_group".to_owned(), group.name.into());
    }
    keys
}

fn database(reply: &v1::EnrollReply, postgres: Postgres) -> Result<Database, CliError> {
    let invalid = || CliError::unexpected("the member sent no valid PostgreSQL configuration");
    let shared = reply.database.as_ref().ok_or_else(invalid)?;
    let name = |role: &Option<v1::EnrollmentRole>| {
        let name = role.as_ref().map(|role| role.name.clone());
        name.unwrap_or_default()
    };
    let names = [
        ("superuser", shared.superuser.clone()),
        ("replication_user", name(&shared.replication)),
        ("rewind_user", name(&shared.rewind)),
        ("app_database", shared.app_database.clone()),
        ("app_user", name(&shared.app)),
    ];
    let names = names.into_iter().filter(|(_, value)| !value.is_empty());
    let keys = names.map(|(key, value)| (key.to_owned(), toml::Value::String(value)));
    Ok(Database {
        postgres,
        port: u16::try_from(shared.port).map_err(|_| invalid())?,
        hba: shared.hba.clone(),
        keys: keys.collect(),
    })
}

/// Extracts the secrets.
pub fn secrets(reply: v1::EnrollReply) -> Secrets {
    let database = reply.database.unwrap_or_default();
    let password = |role: Option<v1::EnrollmentRole>| role.map(|role| role.password);
    Secrets {
        cluster_secret: reply.cluster_secret,
        admin_token: reply.admin_token,
        replication_password: password(database.replication),
        rewind_password: password(database.rewind),
        app_password: password(database.app),
        superuser_password: database.superuser_password,
    }
}

/// Completes "waiting for" with what member `name` still lacks; `None` once it votes and has its data.
pub(super) fn unmet(status: &v1::Status, name: &str) -> Option<String> {
    if status.is_stale() {
        return Some(format!("{} to reach a quorum", status.answered_by));
    }
    let Some(member) = status.members.iter().find(|member| member.name == name) else {
        return Some(format!("{name} to appear in the member list"));
    };
    if member.is_joining || !member.is_voter {
        return Some(format!("{name} to become a voter"));
    }
    let is_ready = if member.is_witness() {
        member.state != "unknown"
    } else {
        member.is_replicating() || status.primary() == Some(name)
    };
    let (state, verdict) = (&member.state, &member.verdict);
    (!is_ready).then(|| format!("{name} to be ready (state: {state}; {verdict})"))
}

/// Whether commits need a synchronous standby and have none yet.
pub(super) fn lacks_sync_standby(status: &v1::Status) -> bool {
    let databases = status.members.iter().filter(|member| !member.is_witness());
    status.confirming().wanted_k > 0
        && status.primary().is_some()
        && databases.count() > 1
        && !status.members.iter().any(|member| member.confirms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(edit: impl FnOnce(&mut v1::MemberStatus)) -> v1::Status {
        let member = |name: &str, role: v1::Role, state: &str| v1::MemberStatus {
            name: name.to_owned(),
            role: role.into(),
            state: state.to_owned(),
            addresses: Some(v1::Addresses {
                peer: format!("{name}.example:8009"),
                ..v1::Addresses::default()
            }),
            is_voter: true,
            server_version: Some(160_004),
            ..v1::MemberStatus::default()
        };
        let mut second = member("db2", v1::Role::Standby, "streaming");
        edit(&mut second);
        v1::Status {
            cluster: "main".to_owned(),
            primary: "db1".to_owned(),
            members: vec![second, member("db1", v1::Role::Primary, "running")],
            ..v1::Status::default()
        }
    }

    fn peer(name: &str, host: &str, is_witness: bool) -> Peer {
        Peer {
            name: name.to_owned(),
            peer: format!("{host}.example:8009"),
            is_witness,
        }
    }

    #[test]
    fn name_and_address_must_be_free_or_reserved_for_this_host() {
        let status = cluster(|_| {});
        assert_eq!(check_vacant(&status, &peer("db3", "db3", false)), Ok(()));
        for (own, expected) in [
            (peer("db2", "db3", false), "choose another --name"),
            (peer("db3", "db2", false), "already uses the address"),
            (peer("db2", "db2", true), "check --witness"),
            (peer("db2", "db2", false), "members replace db2"),
        ] {
            let error = check_vacant(&status, &own).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
        let replaced = cluster(|member| member.is_joining = true);
        assert_eq!(check_vacant(&replaced, &peer("db2", "db2", false)), Ok(()));
    }

    #[test]
    fn major_version_is_the_primarys() {
        let status = cluster(|member| member.server_version = Some(150_000));
        assert_eq!(major_version(&status), Ok(16));
    }

    #[test]
    fn member_has_joined_only_once_it_votes_and_streams() {
        let is_done = |status: v1::Status| unmet(&status, "db2").is_none();
        assert!(is_done(cluster(|_| {})));
        assert!(!is_done(cluster(|member| member.is_joining = true)));
        assert!(!is_done(cluster(|member| member.is_voter = false)));
        assert!(!is_done(cluster(|member| member.state = "running".into())));
        assert!(!is_done(cluster(|member| member.name = "other".into())));
        assert_eq!(unmet(&cluster(|_| {}), "db1"), None);
    }

    #[test]
    fn new_member_keeps_the_restrictions_and_never_forms_a_cluster() {
        let reply = v1::EnrollReply {
            require_viewer: true,
            ..v1::EnrollReply::default()
        };
        let own = peer("w", "w", true);
        let member = describe(&cluster(|_| {}), &reply, &own, None).unwrap();
        assert_eq!(member.members.len(), 3);
        assert_eq!(member.keys["join_only"].as_bool(), Some(true));
        let require_viewer = &member.keys["security"]["require_viewer"];
        assert_eq!(require_viewer.as_bool(), Some(true));
    }
}
