//! Builds every connection string that is printed for applications.
//!
//! Without timeouts, a client waits for a silent host until the kernel gives up, after 2 to 15 minutes.

use std::fmt::Write as _;

use super::address::Address;

/// libpq's options for noticing a silent host within 8 s. They do not limit how long a statement runs.
pub const KEEPALIVES: [(&str, &str); 3] = [
    ("keepalives_idle", "2"),
    ("keepalives_interval", "1"),
    ("tcp_user_timeout", "8000"),
];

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
}

impl Dsn {
    /// A string for the database `postgres`.
    pub fn new(servers: Vec<Address>, target: Target) -> Dsn {
        Dsn {
            servers,
            target,
            database: "postgres".to_owned(),
            user: None,
        }
    }

    /// In seconds, for each server.
    fn connect_timeout(&self) -> &'static str {
        match self.target {
            Target::Primary | Target::Standby | Target::First => "3",
            Target::Pooler if self.servers.len() > 1 => "10",
            Target::Pooler => "30",
        }
    }

    fn libpq_options(&self) -> Vec<(&'static str, &'static str)> {
        let mut options = match self.target {
            Target::Primary => vec![("target_session_attrs", "read-write")],
            Target::Standby => vec![("target_session_attrs", "standby")],
            Target::First | Target::Pooler => Vec::new(),
        };
        options.push(("connect_timeout", self.connect_timeout()));
        options.extend(KEEPALIVES);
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
        let user = self.user.as_ref().map(|user| encoded(user) + "@");
        let location = self.location(&self.libpq_options());
        format!("postgresql://{}{location}", user.unwrap_or_default())
    }

    /// The URL for the PostgreSQL JDBC driver. It cannot tune keepalives, so `socketTimeout` also
    /// limits how long a statement may send nothing.
    pub fn jdbc(&self) -> String {
        let mut options = Vec::from_iter(self.user.as_deref().map(|user| ("user", user)));
        let (server_type, socket_timeout) = match self.target {
            Target::Primary => (Some("primary"), "30"),
            Target::Standby => (Some("secondary"), "30"),
            Target::First => (None, "30"),
            Target::Pooler => (None, "60"),
        };
        options.extend(server_type.map(|value| ("targetServerType", value)));
        options.extend([
            ("connectTimeout", "3"),
            ("socketTimeout", socket_timeout),
            ("tcpKeepAlive", "true"),
        ]);
        format!("jdbc:postgresql://{}", self.location(&options))
    }

    fn location(&self, options: &[(&str, &str)]) -> String {
        let server = |address: &Address| address.to_string().replace('%', "%25");
        let option = |(name, value): &(&str, &str)| format!("{name}={}", encoded(value));
        let servers = Vec::from_iter(self.servers.iter().map(server)).join(",");
        let options = Vec::from_iter(options.iter().map(option)).join("&");
        format!("{servers}/{}?{options}", encoded(&self.database))
    }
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
             connect_timeout=3 keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=8000"
        );
        assert_eq!(
            dsn.url(),
            "postgresql://u%40x@a:5432,[fd00::2]:5433/it%27s%20a%2Fb?target_session_attrs=read-write\
             &connect_timeout=3&keepalives_idle=2&keepalives_interval=1&tcp_user_timeout=8000"
        );
        assert_eq!(
            dsn.jdbc(),
            "jdbc:postgresql://a:5432,[fd00::2]:5433/it%27s%20a%2Fb?user=u%40x&targetServerType=primary\
             &connectTimeout=3&socketTimeout=30&tcpKeepAlive=true"
        );
    }
}
