//! Generates PgBouncer's files.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::dsn::{KEEPALIVES, USER_TIMEOUT};
use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use cluster_host::Secret;
use cluster_proto::v1::PoolerProfile;

/// The name of the file that PgBouncer is started with.
pub const MAIN_FILE: &str = "pgbouncer.ini";
/// The name of the file that records the primary's address, to detect a move across restarts.
pub const ROUTE_FILE: &str = "primary.ini";
/// The name of the file that marks the pooler of a passive site.
pub const PASSIVE_FILE: &str = "passive";
/// An alias with its own pool, so that busy clients do not delay logins. No client may use it.
pub const AUTH_DATABASE: &str = "clusterd_endpoint";
/// The query with which a pooler on a database host finds a role's SCRAM secret.
pub const AUTH_QUERY: &str = "SELECT * FROM clusterd_endpoint.login($1)";
/// The server connections of [`AUTH_DATABASE`].
pub const AUTH_POOL_SIZE: u32 = 2;
/// An application host's server connections to a database, for transaction pooling.
pub const LOCAL_POOL_SIZE: u16 = 20;
const MAX_CLIENTS: u32 = 10_000;

/// Clients get an error if there is no primary for this many seconds, unless a long stop was announced.
const HOLD_SECONDS: u32 = 60;

const HEADER: &str = "; Written by clusterd. Edits are lost.";

/// The settings that all generated poolers share.
const COMMON: &str = "\
listen_backlog = 1024
; The default of 15 s would outlast a failover.
server_login_retry = 0.1
; A login must outlast a network blip. Older kernels repeat a lost SYN after 1, 3, 7 and 15 s.
server_connect_timeout = 20
; A reload for a new CA or secret marks every server connection as obsolete. Its session must go on.
server_fast_close = 0
; Idle connections use up max_connections, and DROP DATABASE waits only 5 s for them.
server_idle_timeout = 3
; The same patience with a silent client as PostgreSQL has.
tcp_keepalive = 1
tcp_keepidle = 10
tcp_keepintvl = 5
tcp_keepcnt = 5
unix_socket_mode = 0700
log_connections = 0
log_disconnections = 0
log_stats = 0
";

/// Where a pooler runs, which decides who may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clients {
    /// On an application host: a list of roles, without TLS.
    Local {
        /// The roles and their passwords.
        roles: Vec<(String, Secret)>,
        /// The address to listen on.
        listen: IpAddr,
    },
    /// On a database host: the clients that the primary would admit.
    Remote {
        /// The role that runs [`AUTH_QUERY`], and its password.
        auth_user: (String, Secret),
        /// The certificate chain and the private key as PEM; `None` if PostgreSQL has no TLS.
        certificate: Option<(String, Secret)>,
        /// The addresses to listen on, in the syntax of `listen_addresses`.
        listen: String,
        /// The number of this pooler.
        peer_id: u16,
        /// Every pooler by its number. A load balancer may send a cancel request to any of them.
        peers: Vec<(u16, Address)>,
    },
}

/// What a pooler's files are generated from, besides the primary's address and profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolerConfig {
    /// The port to listen on.
    pub port: u16,
    /// The server connections for each database. Default: derived from the profile.
    pub pool_size: Option<u16>,
    /// Which clients have a server session of their own.
    pub pool_mode: PoolMode,
    /// Who may log in.
    pub clients: Clients,
    /// The CAs against which the primary is verified, as PEM; `None` if it cannot be.
    pub server_cas: Option<String>,
}

/// The file that routes every database that no other file lists.
pub(crate) fn route_file(primary: &Address) -> String {
    format!("{HEADER}\n[databases]\n* = {}\n", route(primary, &[]))
}

fn route(primary: &Address, addresses: &[IpAddr]) -> String {
    let host = match addresses {
        [] => primary.host().to_owned(),
        _ => Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(","),
    };
    format!("host={host} port={}", primary.port())
}

impl PoolerConfig {
    /// The names and contents of the files in `directory`, the main one last. `None` if they need a
    /// profile and there is none. `primary` has the addresses of its name, unless PgBouncer must resolve that.
    pub fn files(
        &self,
        directory: &Path,
        primary: (&Address, &[IpAddr]),
        profile: Option<&PoolerProfile>,
        hold_seconds: u32,
    ) -> Option<Vec<(&'static str, String)>> {
        self.generate(false, directory, primary, profile, hold_seconds)
    }

    /// The files of a passive site. Its pooler refuses connections from other hosts, so that clients
    /// try the active site.
    pub fn passive_files(&self, directory: &Path, server: &Address) -> Vec<(&'static str, String)> {
        let profile = PoolerProfile {
            auth_database: "postgres".to_owned(),
            ..PoolerProfile::default()
        };
        let mut files = vec![(PASSIVE_FILE, String::new())];
        files.extend(
            self.generate(true, directory, (server, &[]), Some(&profile), 0)
                .unwrap_or_default(),
        );
        files
    }

    fn generate(
        &self,
        is_passive: bool,
        directory: &Path,
        (primary, addresses): (&Address, &[IpAddr]),
        profile: Option<&PoolerProfile>,
        hold_seconds: u32,
    ) -> Option<Vec<(&'static str, String)>> {
        let (dir, port, hold) = (
            directory.display(),
            self.port,
            hold_seconds.max(HOLD_SECONDS),
        );
        // asyncpg sends the options of a URL that it does not know to the server. JDBC sends an
        // `extra_float_digits` that equals the default in effect. Any other parameter is applied or refused.
        let ignored = KEEPALIVES.map(|(name, _)| name).join(", ") + ", " + USER_TIMEOUT.0;
        let mut main = format!(
            "{HEADER}\n[pgbouncer]\n{COMMON}listen_port = {port}\nmax_client_conn = {MAX_CLIENTS}\n\
             query_wait_timeout = {hold}\nclient_login_timeout = {hold}\n\
             unix_socket_dir = {dir}\nauth_file = {dir}/userlist.txt\n\
             ignore_startup_parameters = extra_float_digits, connect_timeout, {ignored}\n"
        );
        let (mut files, route) = (Vec::new(), route(primary, addresses));
        // The certificate has only the name. Replication also verifies just the cluster's own CA.
        let verified = if addresses.is_empty() { "full" } else { "ca" };
        match &self.server_cas {
            Some(bundle) => {
                let _ = writeln!(
                    main,
                    "server_tls_sslmode = verify-{verified}\nserver_tls_ca_file = {dir}/ca.crt"
                );
                files.push(("ca.crt", bundle.clone()));
            }
            None => main += "server_tls_sslmode = prefer\nserver_tls_ca_file =\n",
        }
        let pools = self.pools(profile);
        main += &pools.settings;
        let limit = &pools.database_options;
        match &self.clients {
            Clients::Local { roles, listen } => {
                let _ = writeln!(main, "listen_addr = {listen}\nauth_type = scram-sha-256");
                let _ = writeln!(main, "\n[databases]\n* = {route}{limit}");
                files.push(("userlist.txt", roles.iter().map(user_line).collect()));
            }
            Clients::Remote {
                auth_user,
                certificate,
                listen,
                peer_id,
                peers,
            } => {
                let listen = if is_passive { "127.0.0.1" } else { listen };
                let (profile, role) = (profile?, &auth_user.0);
                let _ = writeln!(
                    main,
                    "listen_addr = {listen}\npeer_id = {peer_id}\nauth_type = hba\nauth_hba_file = {dir}/hba.conf\n\
                     auth_user = {role}\nauth_dbname = {AUTH_DATABASE}\nauth_query = {AUTH_QUERY}"
                );
                match certificate {
                    Some((chain, key)) => {
                        let _ = writeln!(
                            main,
                            "client_tls_sslmode = prefer\nclient_tls_cert_file = {dir}/server.crt\n\
                             client_tls_key_file = {dir}/server.key"
                        );
                        // PgBouncer always asks for a client certificate. Its default is to parse all
                        // of the system's CAs in each reload, while it holds the clients.
                        if self.server_cas.is_some() {
                            let _ = writeln!(main, "client_tls_ca_file = {dir}/ca.crt");
                        }
                        files.push(("server.crt", chain.clone()));
                        files.push(("server.key", key.expose().to_owned()));
                    }
                    None => main += "client_tls_sslmode = disable\n",
                }
                // A database keeps its first `auth_user` until this line changes.
                let _ = writeln!(
                    main,
                    "\n[databases]\n* = {route} auth_user={role}{limit}\n\
                     {AUTH_DATABASE} = {route} dbname='{}' pool_mode=transaction pool_size={AUTH_POOL_SIZE} server_lifetime=3600\n\n[peers]",
                    one_line(&profile.auth_database).replace('\'', "''"),
                );
                for (id, address) in peers {
                    let _ = writeln!(
                        main,
                        "{id} = host={} port={}",
                        address.host(),
                        address.port()
                    );
                }
                files.push(("userlist.txt", user_line(auth_user)));
                files.push(("hba.conf", hba_file(role, &profile.hba)));
            }
        }
        files.push((MAIN_FILE, main + "\n[users]\n" + &pools.users));
        Some(files)
    }

    fn pools(&self, profile: Option<&PoolerProfile>) -> Pools {
        let share = match &self.clients {
            Clients::Local { .. } => LOCAL_POOL_SIZE.into(),
            Clients::Remote { peers, .. } => {
                let poolers = u32::try_from(peers.len().max(1)).unwrap_or(u32::MAX);
                let share = profile.map_or(0, |it| it.connections) / poolers;
                share.saturating_sub(AUTH_POOL_SIZE).max(2)
            }
        };
        let shared = self.pool_size.map_or(share, u32::from);
        // One role does not get all shared connections, so that another can always log in.
        let of_role = shared - shared / 5;
        // A VIP leads every client to one pooler, so sessions are not divided among the poolers.
        let of_server = profile.map(|it| it.sessions).filter(|it| *it > 0);
        let sessions = self.pool_size.map(u32::from).or(of_server);
        let sessions = sessions.unwrap_or(MAX_CLIENTS);
        let (mode, size, of_database) = match self.pool_mode {
            PoolMode::Unconfirmed | PoolMode::Transaction => ("transaction", of_role, shared),
            PoolMode::Session { .. } => ("session", sessions, 0),
        };
        // DISCARD ALL would leave the names of custom settings, loaded libraries and outdated role
        // settings, and undo a login trigger's work. So a server connection serves one client only.
        // PgBouncer has no lifetime for each role, and transaction pooling needs reuse. There, the
        // lifetime limits how long a connection keeps plans, privileges and what a client has SET.
        // Likewise, the limit on clients would count those that share connections.
        let (lifetime, database_options) = match self.pool_mode == PoolMode::SESSION {
            true => (0, format!(" max_db_client_connections={sessions}")),
            false => (20, String::new()),
        };
        let user = |role| format!("{role} = pool_mode=transaction pool_size={of_role}\n");
        Pools {
            settings: format!(
                "pool_mode = {mode}\ndefault_pool_size = {size}\nmax_db_connections = {of_database}\n\
                 server_lifetime = {lifetime}\n"
            ),
            database_options,
            users: self.pool_mode.transaction_roles().map(user).collect(),
        }
    }
}

/// The parts of the main file that follow from the pool mode.
struct Pools {
    settings: String,
    /// For the applications' databases. As settings, they would also limit the console.
    database_options: String,
    users: String,
}

/// The first line admits the daemon's test query. Only its user can open the socket.
fn hba_file(auth_user: &str, lines: &[String]) -> String {
    let mut text = format!(
        "local {AUTH_DATABASE} {auth_user} trust\nhost {AUTH_DATABASE} all all reject\n\
         host all {auth_user} all reject\n"
    );
    for line in lines {
        let _ = writeln!(text, "{}", one_line(line));
    }
    text
}

fn user_line((name, password): &(String, Secret)) -> String {
    let [name, password] =
        [name, password.expose()].map(|text| one_line(text).replace('"', "\"\""));
    format!("\"{name}\" \"{password}\"\n")
}

fn one_line(text: &str) -> String {
    text.replace(['\n', '\r'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_primary_has_no_brackets() {
        let text = route_file(&"[fd00::1]:6000".parse().expect("an address"));
        assert!(text.ends_with("\n* = host=fd00::1 port=6000\n"), "{text}");
    }

    #[test]
    fn a_password_cannot_add_a_user() {
        let line = user_line(&("a".to_owned(), Secret::new("x\"\n\"b\" \"y")));
        assert_eq!(line, "\"a\" \"x\"\" \"\"b\"\" \"\"y\"\n");
    }
}
