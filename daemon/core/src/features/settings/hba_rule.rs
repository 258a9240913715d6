//! Parses lines of `pg_hba.conf`, as far as it is needed to compare them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::access_tokens::{fields, unquote};

const LOOPBACK: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
];

/// The kinds of connection that a connection type can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Transport {
    Local,
    Plain,
    Ssl,
    Gss,
}

/// An entry in the database or user field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    /// The keyword `all`.
    All,
    /// The database keyword `replication`, which `all` does not include.
    Replication,
    /// A name.
    Literal(String),
    /// A group, regular expression, file or other keyword, as written. Only the server knows what
    /// it matches.
    Pattern(String),
}

/// The address field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// The keyword `all`, or a `local` line.
    All,
    Network(IpNet),
    /// A host name, `samehost` or `samenet`.
    Named(String),
}

/// A parsed line.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The fields as written, without the comment.
    fields: Vec<String>,
    /// What the connection type matches.
    pub transports: &'static [Transport],
    /// The database field.
    pub databases: Vec<Name>,
    /// The user field.
    pub users: Vec<Name>,
    /// `None` if it has a form that is not understood here.
    pub(crate) address: Option<Address>,
    /// The authentication method, followed by its options.
    pub method: Vec<String>,
}

impl Name {
    fn parse(token: &str, is_database: bool) -> Name {
        let text = unquote(token);
        match token {
            "all" => Name::All,
            "replication" if is_database => Name::Replication,
            "sameuser" | "samerole" | "samegroup" if is_database => Name::Pattern(text),
            _ if text.starts_with('/') || token.starts_with(['+', '@']) => Name::Pattern(text),
            _ => Name::Literal(text),
        }
    }

    /// Whether this entry certainly matches everything that `other` does.
    pub fn covers(&self, other: &Name) -> bool {
        match (self, other) {
            (Name::All, Name::Replication) => false,
            // A file may contain the keyword `replication`.
            (Name::All, Name::Pattern(text)) => !text.starts_with('@'),
            (Name::All, _) => true,
            _ => self == other,
        }
    }
}

impl Rule {
    /// `None` for a comment, an `include` directive or an incomplete line.
    pub fn parse(line: &str) -> Option<Rule> {
        use Transport::{Gss, Local, Plain, Ssl};
        let tokens = fields(line);
        let fields: Vec<String> = tokens.iter().map(|field| field.join(",")).collect();
        let transports: &'static [Transport] = match unquote(fields.first()?).as_str() {
            "local" => &[Local],
            "host" => &[Plain, Ssl, Gss],
            "hostssl" => &[Ssl],
            "hostnossl" => &[Plain, Gss],
            "hostgssenc" => &[Gss],
            "hostnogssenc" => &[Plain, Ssl],
            _ => return None,
        };
        let names = |index: usize, is_database| -> Option<Vec<Name>> {
            let field = tokens.get(index)?.iter();
            Some(field.map(|token| Name::parse(token, is_database)).collect())
        };
        let (databases, users) = (names(1, true)?, names(2, false)?);
        let (address, method_index) = if transports == [Local] {
            (Some(Address::All), 3)
        } else if let Ok(ip) = fields.get(3)?.parse::<IpAddr>() {
            let mask = fields.get(4)?.parse::<IpAddr>().ok();
            let mask = mask.filter(|mask| mask.is_ipv4() == ip.is_ipv4());
            let network = mask.and_then(|mask| IpNet::with_netmask(ip, mask).ok());
            (network.map(Address::Network), 5)
        } else {
            (parse_address(&fields[3]), 4)
        };
        let method = fields.get(method_index..)?.to_vec();
        (!method.is_empty()).then_some(Rule {
            fields,
            transports,
            databases,
            users,
            address,
            method,
        })
    }

    /// The line up to its authentication method. The options can contain secrets.
    pub fn without_options(&self) -> String {
        self.fields[..=self.fields.len() - self.method.len()].join(" ")
    }

    /// Whether it is for Unix-domain sockets.
    pub fn is_local(&self) -> bool {
        self.transports == [Transport::Local]
    }

    /// Whether it admits clients, and only with TLS.
    pub fn needs_tls(&self) -> bool {
        self.transports == [Transport::Ssl] && !self.rejects()
    }

    /// Whether this is its authentication method. Quotes do not change a method's meaning.
    pub fn has_method(&self, name: &str) -> bool {
        unquote(&self.method[0]) == name
    }

    /// Whether its method is `reject`.
    pub fn rejects(&self) -> bool {
        self.has_method("reject")
    }

    /// Whether it lets another host log in without proof of identity. The host itself answers `ident`.
    pub fn trusts_other_hosts(&self) -> bool {
        let has_certificate = self
            .method
            .iter()
            .any(|it| it.starts_with("clientcert=verify"));
        self.for_loopback().is_some()
            && !has_certificate
            && (self.has_method("trust") || self.has_method("ident"))
    }

    /// Whether it lets another host connect without encryption, unless one of `rules` comes first.
    pub fn admits_plain_text(&self, rules: &[Rule]) -> bool {
        let plain = Rule {
            transports: &[Transport::Plain],
            ..self.clone()
        };
        self.transports.contains(&Transport::Plain)
            && self.for_loopback().is_some()
            && plain.methods_in(rules).any(|method| method.is_some())
    }

    /// The lines that do on any server what this one does on a server that listens only on loopback.
    /// `None` if it admits no other host anyway.
    pub fn for_loopback(&self) -> Option<Vec<String>> {
        let networks: Vec<IpNet> = match &self.address {
            _ if self.is_local() || self.rejects() => return None,
            Some(Address::Network(own)) if LOOPBACK.iter().any(|it| it.contains(own)) => {
                return None;
            }
            Some(Address::Network(own)) => {
                LOOPBACK.into_iter().filter(|it| own.contains(it)).collect()
            }
            Some(Address::All) => LOOPBACK.into(),
            Some(Address::Named(name)) if name == "samenet" => LOOPBACK.into(),
            Some(Address::Named(name)) if name == "samehost" || name == "localhost" => {
                return None;
            }
            Some(Address::Named(_)) | None => Vec::new(),
        };
        let (selectors, method) = (self.fields[..3].join(" "), self.method.join(" "));
        let line = |network| format!("{selectors} {network} {method}");
        Some(networks.into_iter().map(line).collect())
    }

    /// Whether the user field lists this role by name.
    pub fn names(&self, role: &str) -> bool {
        let mut users = self.users.iter();
        users.any(|user| matches!(user, Name::Literal(name) if name == role))
    }

    /// Whether the user field lists no other roles than these.
    pub fn names_only(&self, roles: &[String]) -> bool {
        let mut users = self.users.iter();
        users.all(|user| matches!(user, Name::Literal(name) if roles.contains(name)))
    }

    /// The network from which this rule admits every user to every database.
    pub fn network_of_everyone(&self) -> Option<IpNet> {
        let is_open = self.databases == [Name::All] && self.users == [Name::All] && !self.rejects();
        match self.address {
            Some(Address::Network(network)) if is_open => Some(network),
            _ => None,
        }
    }

    /// For each kind of connection that this rule matches, the method with which `rules` certainly
    /// admit it. `None` if they do not.
    pub fn methods_in<'a>(
        &'a self,
        rules: &'a [Rule],
    ) -> impl Iterator<Item = Option<&'a [String]>> {
        let names = || {
            self.databases
                .iter()
                .flat_map(|it| self.users.iter().map(move |user| (it, user)))
        };
        self.transports.iter().flat_map(move |transport| {
            names().map(move |(database, user)| {
                let first = rules.iter().find(|rule| {
                    (rule.covers_address(self) || rule.fields == self.fields)
                        && rule.transports.contains(transport)
                        && rule.databases.iter().any(|own| own.covers(database))
                        && rule.users.iter().any(|own| own.covers(user))
                });
                first
                    .filter(|rule| !rule.rejects())
                    .map(|rule| &rule.method[..])
            })
        })
    }

    /// The line with other options for its method.
    pub fn with_options(&self, options: &str) -> String {
        let kept = &self.fields[..=self.fields.len() - self.method.len()];
        format!("{} {options}", kept.join(" "))
    }

    /// Whether this rule certainly matches every address that `other` does.
    pub fn covers_address(&self, other: &Rule) -> bool {
        match (&self.address, &other.address) {
            (Some(Address::All), _) => true,
            (Some(Address::Network(own)), Some(Address::Network(other))) => own.contains(other),
            (Some(own), Some(other)) => own == other,
            _ => false,
        }
    }

    /// Whether every server can parse the database and address fields.
    pub fn has_plain_selectors(&self) -> bool {
        let mut databases = self.databases.iter();
        self.address.is_some() && !databases.any(|name| matches!(name, Name::Pattern(_)))
    }

    /// Whether every server can parse the method and its options.
    pub fn has_plain_method(&self) -> bool {
        let is_ssl = self.transports == [Transport::Ssl];
        let words: Vec<&str> = self.method.iter().map(String::as_str).collect();
        match words[..] {
            ["scram-sha-256" | "md5" | "password" | "trust" | "reject"] => true,
            ["cert"]
            | [
                "scram-sha-256" | "md5" | "password" | "trust",
                "clientcert=verify-ca" | "clientcert=verify-full",
            ] => is_ssl,
            _ => false,
        }
    }

    /// The line with another user field and another method.
    pub fn rewritten(&self, users: &str, method: &str) -> String {
        let mut fields = self.fields[..self.fields.len() - self.method.len()].to_vec();
        fields[2] = users.to_owned();
        format!("{} {method}", fields.join(" "))
    }
}

fn parse_address(field: &str) -> Option<Address> {
    let name = field.trim_matches('"');
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '.')
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    match field {
        "all" => Some(Address::All),
        _ if is_name => Some(Address::Named(field.to_ascii_lowercase())),
        _ => field.parse().ok().map(Address::Network),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_quotes_masks_and_comments_are_parsed() {
        let line = r#"host "all", replication "a b",+c 10.2.0.0 255.255.0.0 ldap x="1 #" # note"#;
        let rule = Rule::parse(line).expect("valid");
        let literal = Name::Literal("all".to_owned());
        assert_eq!(rule.databases, [literal, Name::Replication]);
        assert!(rule.names("a b") && !rule.names("c"));
        assert_eq!(rule.method, ["ldap", r#"x="1 #""#]);
        assert_eq!(
            rule.rewritten("u", "reject"),
            r#"host "all",replication u 10.2.0.0 255.255.0.0 reject"#
        );
        let inner = Rule::parse("host all all 10.2.3.0/24 md5").expect("valid");
        assert!(rule.covers_address(&inner) && !inner.covers_address(&rule));
        for other in [
            "",
            "# host all all all trust",
            "include x",
            "host all all all",
        ] {
            assert!(Rule::parse(other).is_none(), "{other}");
        }
    }
}
