//! Converts addresses and the protection of the REST API.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use cluster_core::base::address::{Address, without_brackets};

use super::translated::{DEFAULT_GRPC_PORT, MemberSpec, Translated, path};
use crate::installer::import_patroni::host::Host;
use crate::installer::import_patroni::source::Source;

const DEFAULT_HTTP_PORT: u16 = 8008;
const DEFAULT_POSTGRES_PORT: u16 = 5432;

impl Translated {
    pub(super) fn listeners(
        &mut self,
        restapi: &mut Source,
        postgresql: &mut Source,
        own: Option<&MemberSpec>,
    ) {
        let any = match own.and_then(|own| own.peer.ip()) {
            Some(IpAddr::V6(_)) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
            Some(IpAddr::V4(_)) | None => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        };
        let grpc_port = own.map_or(DEFAULT_GRPC_PORT, |own| own.peer.port());
        if grpc_port != DEFAULT_GRPC_PORT {
            let address = SocketAddr::new(any, grpc_port);
            self.put("listen", "grpc", address.to_string());
        }
        let mut http_port = DEFAULT_HTTP_PORT;
        if let Some((host, port)) = listen(restapi, DEFAULT_HTTP_PORT) {
            http_port = port;
            let address = SocketAddr::new(http_ip(restapi, &host, any), port);
            self.put("listen", "http", address.to_string());
        }
        if http_port == grpc_port {
            let text = format!(
                "port {grpc_port} is also this member's gRPC port (give the members another one: \
                 --members NAME=HOST:PORT)"
            );
            restapi.problem("listen", text);
        }
        let mut postgres_port = DEFAULT_POSTGRES_PORT;
        if let Some((hosts, port)) = listen(postgresql, DEFAULT_POSTGRES_PORT) {
            postgres_port = port;
            let hosts = hosts.split(',').map(|host| without_brackets(host.trim()));
            let mut hosts: Vec<&str> = hosts.filter(|host| !host.is_empty()).collect();
            if hosts.is_empty() {
                postgresql.note(
                    "listen",
                    "has no host, so PostgreSQL listens on all addresses",
                );
                hosts.push("*");
            }
            self.put("postgres", "listen", hosts);
            self.put("postgres", "port", i64::from(port));
        }
        self.advertise("http", restapi, "connect_address", http_port);
        self.advertise("postgres", postgresql, "connect_address", postgres_port);
        self.advertise("proxy", postgresql, "proxy_address", DEFAULT_POSTGRES_PORT);
        for key in ["http_extra_headers", "https_extra_headers"] {
            for (name, value) in restapi.map(key).scalars() {
                self.put("listen.headers", &name, value);
            }
        }
    }

    fn advertise(&mut self, name: &str, source: &mut Source, key: &str, port: u16) {
        let parse = |text: &str| Address::with_default_port(text, port).ok();
        match source.parsed(key, "an address (HOST:PORT)", parse) {
            Some(address) if address.ip().is_some_and(|ip| ip.is_unspecified()) => source.note(
                key,
                format!(
                    "no other host can connect to {address}, so advertise.{name} keeps its default"
                ),
            ),
            Some(address) => self.put("advertise", name, address.to_string()),
            None => {}
        }
    }

    pub(super) fn rest_security(
        &mut self,
        restapi: &mut Source,
        ctl: &mut Source,
        members: &[MemberSpec],
        host: &Host,
    ) {
        self.tls(restapi, ctl, host);
        self.allowlist(restapi, members);
        restapi.skip(
            "ciphers",
            "ciphers are not configurable: only TLS 1.2 and 1.3 with forward secrecy are supported",
        );
        for key in ["authentication", "auth"] {
            restapi.skip(
                key,
                "replaced by the admin token (security.admin_token_file); scripts must send \
                 `Authorization: Bearer TOKEN`",
            );
        }
        restapi.skip_rest("has no equivalent");
        ctl.skip_rest("clusterctl has its own configuration file, clusterctl.toml");
    }

    fn tls(&mut self, restapi: &mut Source, ctl: &mut Source, host: &Host) {
        let Some(certificate) = path(restapi, "certfile", host) else {
            for key in ["keyfile", "keyfile_password", "cafile", "verify_client"] {
                restapi.skip(key, "has no effect without certfile");
            }
            return;
        };
        let authority = path(restapi, "cafile", host).or_else(|| path(ctl, "cacert", host));
        let Some(authority) = authority else {
            restapi.note(
                "certfile",
                "TLS IS OFF in the new configuration: it also applies between members, so it needs \
                 a CA; set security.tls_cert, tls_key and tls_ca",
            );
            for key in ["keyfile", "keyfile_password", "verify_client"] {
                restapi.skip(key, "not imported, because TLS is off");
            }
            return;
        };
        // Without `keyfile`, the certificate's file also holds the key.
        let key = path(restapi, "keyfile", host).unwrap_or_else(|| certificate.clone());
        self.put("security", "tls_cert", certificate);
        self.put("security", "tls_key", key);
        self.put("security", "tls_ca", authority);
        if let Some(password) = restapi.password("keyfile_password") {
            self.put_secret("security", "tls_key_password", password);
        }
        let expected = "none, optional or required";
        let requests = restapi.parsed("verify_client", expected, |mode| match mode {
            "none" => Some("none"),
            "optional" => Some("writes"),
            "required" => Some("all"),
            _ => None,
        });
        if let Some(requests) = requests {
            self.put("security", "http_client_auth", requests);
            if requests == "all" {
                self.put("security", "client_auth", true);
            }
        }
    }

    fn allowlist(&mut self, restapi: &mut Source, members: &[MemberSpec]) {
        let mut entries = restapi.list("allowlist");
        if restapi.boolean("allowlist_include_members") == Some(true) {
            entries.extend(members.iter().map(|member| member.peer.host().to_owned()));
        }
        if entries.is_empty() {
            return;
        }
        let is_network = |text: &String| {
            let address = text.split('/').next().unwrap_or_default();
            address.parse::<IpAddr>().is_ok()
        };
        let (mut networks, names): (Vec<String>, Vec<String>) =
            entries.into_iter().partition(is_network);
        if !names.is_empty() {
            let advice = format!(
                "{}: security.write_allowlist accepts no host names; add their addresses",
                names.join(", ")
            );
            restapi.note("allowlist", advice);
        }
        // An empty list would allow every address.
        if networks.is_empty() || names.iter().any(|name| name == "localhost") {
            networks.extend(["127.0.0.1", "::1"].map(str::to_owned));
        }
        self.put("security", "write_allowlist", networks);
    }
}

/// Consumes `listen` and splits it at the last colon.
fn listen(source: &mut Source, default_port: u16) -> Option<(String, u16)> {
    let text = source.text("listen")?;
    let text = text.trim();
    let Some((hosts, port)) = text.rsplit_once(':').filter(|_| !text.ends_with(']')) else {
        return Some((text.to_owned(), default_port));
    };
    match port.trim().parse::<u16>() {
        Ok(port) if port != 0 => Some((hosts.to_owned(), port)),
        _ => {
            source.problem("listen", format!("`{port}` is not a valid port"));
            None
        }
    }
}

/// The address for `listen.http`, which takes no host name.
fn http_ip(restapi: &Source, host: &str, any: IpAddr) -> IpAddr {
    match without_brackets(host.trim()) {
        "" | "*" => any,
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => host.parse().unwrap_or_else(|_| {
            let advice = format!(
                "`{host}` is not an IP address, so HTTP is served on all addresses; set listen.http \
                 to restrict it"
            );
            restapi.note("listen", advice);
            any
        }),
    }
}
