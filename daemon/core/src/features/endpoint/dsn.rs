//! Builds every connection string that is printed for applications.
//!
//! The only timeouts that notice a silent host in every case also end some healthy connections. A
//! single address needs none of them, because its next holder resets the connection.

use std::fmt::Write as _;

use crate::base::address::Address;

/// libpq's options for noticing a silent host while all sent data is acknowledged.
pub const KEEPALIVES: [(&str, &str); 2] = [("keepalives_idle", "2"), ("keepalives_interval", "1")];
/// With several servers, this notices a silent host in the other cases.
pub const USER_TIMEOUT: (&str, &str) = ("tcp_user_timeout", "35000");
/// The JDBC driver has no option for either.
const SOCKET_TIMEOUT: (&str, &str) = ("socketTimeout", "300");
/// What the timeouts of a string with several servers cost.
pub const LIST_WARNING: &str = "to notice a silent host, a string with several hosts has a timeout. It \
    also ends a COPY that is blocked for 35 s, and with JDBC a statement that is silent for 5 minutes. \
    A single address needs none (see `clusterctl endpoint enable --help`)";

/// node-postgres uses TLS only if it is told to, and then always verifies the server. The plain URL
/// cannot tell it, because SQLAlchemy would pass `sslmode` to asyncpg, which has no such argument.
pub const CA_NOTE: &str = "node-postgres needs the CA. Save it with `clusterctl tls ca > ca.crt`, and \
    start the application with NODE_EXTRA_CA_CERTS=ca.crt PGSSLMODE=require";
const REQUIRE_TLS: (&str, &str) = ("sslmode", "require");

/// What a connection string looks for among its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The primary.
    Primary,
    /// Any standby.
    Standby,
    /// The first server that answers.
    First,
    /// The first pooler that answers. It holds a login while there is no primary.
    Pooler,
}

/// A connection string without a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dsn {
    /// The servers, in the order in which they are tried.
    pub servers: Vec<Address>,
    /// Which of them to use.
    pub target: Target,
    /// The database.
    pub database: String,
    /// The role, unless the client chooses it.
    pub user: Option<String>,
    /// Whether the client refuses a server without TLS.
    pub requires_tls: bool,
}

impl Dsn {
    /// A string for the database `postgres`.
    pub fn new(servers: Vec<Address>, target: Target) -> Dsn {
        Dsn {
            servers,
            target,
            database: "postgres".to_owned(),
            user: None,
            requires_tls: false,
        }
    }

    /// Sets [`Dsn::requires_tls`].
    #[must_use]
    pub fn with_tls(self, requires_tls: bool) -> Dsn {
        Dsn {
            requires_tls,
            ..self
        }
    }

    /// Whether the client chooses among several servers.
    pub fn is_list(&self) -> bool {
        self.servers.len() > 1
    }

    /// In seconds, for each server.
    fn connect_timeout(&self) -> &'static str {
        match (self.target == Target::Pooler, self.is_list()) {
            (false, true) => "3",
            (false, false) | (true, true) => "10",
            (true, false) => "30",
        }
    }

    fn libpq_options(&self) -> Vec<(&'static str, &'static str)> {
        let mut options = match self.target {
            Target::Primary => vec![("target_session_attrs", "read-write")],
            Target::Standby => vec![("target_session_attrs", "standby")],
            Target::First | Target::Pooler => Vec::new(),
        };
        options.extend(self.requires_tls.then_some(REQUIRE_TLS));
        options.push(("connect_timeout", self.connect_timeout()));
        options.extend(KEEPALIVES);
        options.extend(self.is_list().then_some(USER_TIMEOUT));
        options
    }

    /// libpq's keyword/value form.
    pub fn libpq(&self) -> String {
        let hosts: Vec<&str> = self.servers.iter().map(Address::host).collect();
        let ports: Vec<String> = self
            .servers
            .iter()
            .map(|it| it.port().to_string())
            .collect();
        let (hosts, ports) = (hosts.join(","), ports.join(","));
        let mut text = format!(
            "host={hosts} port={ports} dbname={}",
            quoted(&self.database)
        );
        if let Some(user) = &self.user {
            let _ = write!(text, " user={}", quoted(user));
        }
        for (name, value) in self.libpq_options() {
            let _ = write!(text, " {name}={value}");
        }
        text
    }

    /// libpq's URI form.
    pub fn url(&self) -> String {
        format!(
            "{}?{}",
            self.url_without_options(),
            query(&self.libpq_options())
        )
    }

    /// The URL for drivers that do not know libpq's options. `None` for a list, which needs options.
    pub fn plain(&self) -> Option<String> {
        (!self.is_list()).then(|| self.url_without_options())
    }

    /// The URL for the PostgreSQL JDBC driver.
    pub fn jdbc(&self) -> String {
        let mut options = Vec::from_iter(self.user.as_deref().map(|user| ("user", user)));
        match self.target {
            Target::Primary => options.push(("targetServerType", "primary")),
            Target::Standby => options.push(("targetServerType", "secondary")),
            Target::First | Target::Pooler => {}
        }
        options.extend(self.requires_tls.then_some(REQUIRE_TLS));
        if self.is_list() {
            options.extend([("connectTimeout", "3"), SOCKET_TIMEOUT]);
        }
        options.push(("tcpKeepAlive", "true"));
        format!("jdbc:postgresql://{}?{}", self.location(), query(&options))
    }

    fn url_without_options(&self) -> String {
        let user = self.user.as_ref().map(|user| encoded(user) + "@");
        format!(
            "postgresql://{}{}",
            user.unwrap_or_default(),
            self.location()
        )
    }

    fn location(&self) -> String {
        let server = |address: &Address| address.to_string().replace('%', "%25");
        let servers = Vec::from_iter(self.servers.iter().map(server)).join(",");
        format!("{servers}/{}", encoded(&self.database))
    }
}

fn query(options: &[(&str, &str)]) -> String {
    let option = |(name, value): &(&str, &str)| format!("{name}={}", encoded(value));
    Vec::from_iter(options.iter().map(option)).join("&")
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

fn quoted(value: &str) -> String {
    if !value.is_empty() && value.bytes().all(is_unreserved) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

fn encoded(value: &str) -> String {
    let encode = |byte: u8| match is_unreserved(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    value.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_address_has_no_timeout_that_could_end_healthy_work() {
        let dsn = Dsn::new(vec!["db:5432".parse().expect("valid")], Target::First);
        assert_eq!(
            dsn.plain().as_deref(),
            Some("postgresql://db:5432/postgres")
        );
        assert!(!dsn.libpq().contains(USER_TIMEOUT.0) && !dsn.jdbc().contains(SOCKET_TIMEOUT.0));
    }

    #[test]
    fn every_form_with_options_can_require_tls() {
        let dsn = Dsn::new(vec!["db:5432".parse().expect("valid")], Target::First);
        for requires_tls in [false, true] {
            let dsn = dsn.clone().with_tls(requires_tls);
            for text in [dsn.libpq(), dsn.url(), dsn.jdbc()] {
                assert_eq!(text.contains("sslmode=require"), requires_tls, "{text}");
            }
        }
    }

    #[test]
    fn every_form_has_timeouts_and_keeps_names_as_text() {
        let servers = ["a:5432", "[fd00::2]:5433"].map(|text| text.parse().expect("valid"));
        let dsn = Dsn {
            database: "it's a/b".to_owned(),
            user: Some("u@x".to_owned()),
            ..Dsn::new(servers.into(), Target::Primary)
        };
        assert_eq!(
            dsn.libpq(),
            "host=a,fd00::2 port=5432,5433 dbname='it\\'s a/b' user='u@x' target_session_attrs=read-write \
             connect_timeout=3 keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=35000"
        );
        assert_eq!(
            dsn.url(),
            "postgresql://u%40x@a:5432,[fd00::2]:5433/it%27s%20a%2Fb?target_session_attrs=read-write\
             &connect_timeout=3&keepalives_idle=2&keepalives_interval=1&tcp_user_timeout=35000"
        );
        assert_eq!(
            dsn.jdbc(),
            "jdbc:postgresql://a:5432,[fd00::2]:5433/it%27s%20a%2Fb?user=u%40x&targetServerType=primary\
             &connectTimeout=3&socketTimeout=300&tcpKeepAlive=true"
        );
    }
}
