//! Converts per-member settings: name, addresses, tags, logging and watchdog.

use cluster_core::model::cluster::address::Address;
use toml::{Table, Value};

use crate::commands::import_patroni::source::Source;

use super::{FOLDER, MemberSpec, Translated};

impl Translated {
    pub(super) fn names(&mut self, file: &mut Source, members: &[MemberSpec]) {
        match file.text("scope") {
            Some(scope) => {
                let name = normalize_name(&scope);
                if name != scope {
                    self.skip_with_advice(
                        "scope",
                        format!("`{scope}` is not a valid cluster name; using `{name}`"),
                    );
                }
                self.put("", "cluster", name);
            }
            None => self.problem("scope: missing".to_owned()),
        }
        let name = file.text("name").unwrap_or_default();
        let normalized = normalize_name(&name);
        if normalized != name {
            self.skip_with_advice(
                "name",
                format!("`{name}` is not a valid member name; using `{normalized}`"),
            );
        }
        if !members
            .iter()
            .any(|member| member.name.as_str() == normalized)
        {
            self.problem(format!(
                "name: `{normalized}` is not listed in --members (list every member, including this \
                 one)"
            ));
        }
        self.put("", "name", normalized);
        let list = members.iter().map(|member| {
            let mut entry = Table::new();
            entry.insert("name".into(), member.name.to_string().into());
            let kind = if member.is_witness {
                "witness"
            } else {
                "database"
            };
            entry.insert("kind".into(), kind.into());
            entry.insert("peer".into(), member.peer.clone().into());
            Value::Table(entry)
        });
        let list: Vec<Value> = list.collect();
        self.put("", "members", list);
        let file = |name: &str| format!("{FOLDER}/{name}");
        self.put("security", "cluster_secret_file", file("cluster-secret"));
        self.put("security", "admin_token_file", file("admin-token"));
        // Match the packaged systemd units.
        self.put("guard", "started_by", "service");
        self.put("guard", "socket", "/run/clusterd/guard.sock");
    }

    pub(super) fn listeners(&mut self, file: &mut Source, postgresql: &mut Source) {
        let mut restapi = file.map("restapi");
        if let Some(listen) = restapi.text("listen") {
            self.put("listen", "http", listen);
        }
        if let Some(address) = restapi.text("connect_address") {
            self.put("advertise", "http", address);
        }
        if let Some(address) = postgresql.text("connect_address") {
            self.put("advertise", "postgres", with_port(&address, 5432));
        }
        if let Some(listen) = postgresql.text("listen") {
            let (hosts, port) = listen
                .rsplit_once(':')
                .filter(|_| !listen.ends_with(']'))
                .unwrap_or((&listen, "5432"));
            let hosts: Vec<Value> = hosts.split(',').map(|host| host.trim().into()).collect();
            self.put("postgres", "listen", hosts);
            match port.parse::<i64>() {
                Ok(port) => self.put("postgres", "port", port),
                Err(_) => self.problem(format!("postgresql.listen: `{port}` is not a valid port")),
            }
        }
        let files = ["certfile", "keyfile", "cafile"].map(|key| restapi.text(key));
        match files {
            [Some(cert), Some(key), Some(authority)] => {
                self.put("security", "tls_cert", cert);
                self.put("security", "tls_key", key);
                self.put("security", "tls_ca", authority);
            }
            [None, None, None] => {}
            _ => self.skip_with_advice(
                "restapi.certfile",
                "TLS requires a certificate, a key and a CA, and also applies to members and \
                 clusterctl; set security.tls_cert, tls_key and tls_ca",
            ),
        }
        match restapi.text("verify_client").as_deref() {
            Some("required") => {
                self.put("security", "client_auth", true);
                self.put("security", "http_client_auth", "all");
            }
            Some("optional") => self.put("security", "http_client_auth", "writes"),
            _ => {}
        }
        self.allowlist(&mut restapi);
        for key in ["http_extra_headers", "https_extra_headers"] {
            for (name, value) in restapi.map(key).texts() {
                self.put("listen.headers", &name, value);
            }
        }
        if restapi.discard("ciphers") {
            let advice = "ciphers are not configurable: only TLS 1.2 and 1.3 with forward secrecy are \
             supported";
            self.skip_with_advice("restapi.ciphers", advice);
        }
        if restapi.discard("keyfile_password") {
            let advice = "the password is not imported; decrypt the key (openssl pkey) and keep it at \
             mode 0600";
            self.skip_with_advice("restapi.keyfile_password", advice);
        }
        if restapi.discard("authentication") {
            self.skip_with_advice(
                "restapi.authentication",
                "replaced by the admin token (security.admin_token_file); scripts must send \
                 `Authorization: Bearer TOKEN`",
            );
        }
        for path in restapi.remaining() {
            self.skip_with_advice(&path, "has no equivalent");
        }
        file.discard("ctl");
    }

    fn allowlist(&mut self, restapi: &mut Source) {
        let is_network = |text: &String| {
            let address = text.split('/').next().unwrap_or_default();
            address.parse::<std::net::IpAddr>().is_ok()
        };
        let all = restapi.list("allowlist");
        let (networks, names): (Vec<String>, Vec<String>) = all.into_iter().partition(is_network);
        if !names.is_empty() {
            let text = format!(
                "{}: security.write_allowlist accepts addresses and networks, not host names",
                names.join(", ")
            );
            self.skip_with_advice("restapi.allowlist", text);
        }
        if !networks.is_empty() {
            let networks: Vec<Value> = networks.into_iter().map(Value::from).collect();
            self.put("security", "write_allowlist", networks);
        }
        if restapi.boolean("allowlist_include_members") == Some(true) {
            let advice = "traffic between members needs no entry; add their addresses if you run \
             clusterctl on them";
            self.skip_with_advice("restapi.allowlist_include_members", advice);
        }
    }

    pub(super) fn tags(&mut self, tags: &mut Source) {
        for name in [
            "nofailover",
            "noloadbalance",
            "clonefrom",
            "nosync",
            "nostream",
        ] {
            if let Some(value) = tags.boolean(name) {
                self.put("tags", name, value);
            }
        }
        for name in ["failover_priority", "sync_priority"] {
            if let Some(value) = tags.text(name).and_then(|text| text.parse::<i64>().ok()) {
                self.put("tags", name, value);
            }
        }
        if let Some(source) = tags.text("replicatefrom") {
            self.put("tags", "replicatefrom", normalize_name(&source));
        }
        for (name, value) in tags.texts() {
            self.put("tags.custom", &name, value);
        }
        for path in tags.remaining() {
            self.skip_with_advice(&path, "is not a scalar value");
        }
    }

    pub(super) fn log(&mut self, log: &mut Source) {
        if let Some(level) = log.text("level") {
            let mapped = match level.to_ascii_uppercase().as_str() {
                "DEBUG" => "debug",
                "WARNING" => "warn",
                "ERROR" | "CRITICAL" => "error",
                _ => "info",
            };
            self.put("log", "level", mapped);
        }
        if log.text("type").is_some_and(|text| text == "json") {
            self.put("log", "format", "json");
        }
        if let Some(directory) = log.text("dir") {
            self.put("log", "directory", directory);
            let files = log
                .text("file_num")
                .and_then(|text| text.parse::<i64>().ok());
            if let Some(files) = files.filter(|files| *files > 0) {
                self.put("log", "keep", files);
            }
            if log.discard("file_size") {
                let advice =
                    "log files are rotated daily, not by size; log.keep sets how many are kept";
                self.skip_with_advice("log.file_size", advice);
            }
        }
        for (name, value) in log.map("static_fields").texts() {
            self.put("log.fields", &name, value);
        }
        for path in log.remaining() {
            self.skip_with_advice(
                &path,
                "the log format is fixed (text or JSON), and logs always go to stderr as well",
            );
        }
    }

    pub(super) fn watchdog(&mut self, watchdog: &mut Source) {
        let mode = watchdog.text("mode").unwrap_or_default();
        let device = watchdog.text("device");
        if mode == "required" || mode == "automatic" {
            let device = device.unwrap_or_else(|| "/dev/watchdog".to_owned());
            self.skip_with_advice(
                "watchdog",
                format!(
                    "clusterd-guard stops PostgreSQL without a watchdog; to use one as well, set \
                 guard.watchdog = \"{device}\""
                ),
            );
        }
        watchdog.discard("safety_margin");
    }
}

/// Converts `name` to a valid name: lower-case letters, digits and hyphens, starting with a letter.
pub fn normalize_name(name: &str) -> String {
    let plain: String = name
        .to_ascii_lowercase()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let plain = plain.trim_matches('-');
    let starts_with_letter = plain.starts_with(|c: char| c.is_ascii_lowercase());
    let name = if starts_with_letter {
        plain.to_owned()
    } else {
        format!("m-{plain}")
    };
    name.chars().take(31).collect()
}

/// Adds the default port. An unparsable address, such as `*:8008`, is kept for `clusterd
/// --check-config` to report.
fn with_port(text: &str, port: u16) -> String {
    Address::with_default_port(text, port)
        .map_or_else(|_| text.to_owned(), |address| address.to_string())
}
