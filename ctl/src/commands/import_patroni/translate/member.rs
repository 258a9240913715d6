//! What is about one member: its name and addresses, tags, log and watchdog.

use cluster_core::model::address::Address;
use toml::{Table, Value};

use crate::commands::import_patroni::source::Source;

use super::{FOLDER, Listed, Translated};

impl Translated {
    pub(super) fn names(&mut self, file: &mut Source, members: &[Listed]) {
        match file.text("scope") {
            Some(scope) => {
                let name = our_name(&scope);
                if name != scope {
                    self.leave("scope", format!("`{scope}` is no name here: `{name}`"));
                }
                self.put("", "cluster", name);
            }
            None => self.problem("scope: missing".to_owned()),
        }
        let name = file.text("name").unwrap_or_default();
        let own = our_name(&name);
        if own != name {
            self.leave("name", format!("`{name}` is no name here: `{own}`"));
        }
        if !members.iter().any(|member| member.name.as_str() == own) {
            self.problem(format!(
                "name: `{own}` is not among --members (every member, this one included)"
            ));
        }
        self.put("", "name", own);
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
        // As the units in the package have it.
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
                Err(_) => self.problem(format!("postgresql.listen: `{port}` is no port")),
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
            _ => self.leave(
                "restapi.certfile",
                "TLS needs certificate, key and authority, and is for members and clusterctl as well: \
                 security.tls_cert, tls_key, tls_ca",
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
        if restapi.drop("ciphers") {
            let why = "only TLS 1.2 and 1.3 with forward secrecy are spoken, and there is nothing to choose";
            self.leave("restapi.ciphers", why);
        }
        if restapi.drop("keyfile_password") {
            let why = "the key is read as it is: take its password away (openssl pkey) and keep it mode 0600";
            self.leave("restapi.keyfile_password", why);
        }
        if restapi.drop("authentication") {
            self.leave(
                "restapi.authentication",
                "a token takes its place: security.admin_token_file; scripts send `Authorization: Bearer TOKEN`",
            );
        }
        for place in restapi.left() {
            self.leave(&place, "has no counterpart");
        }
        file.drop("ctl");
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
                "{}: security.write_allowlist has addresses and networks, no names",
                names.join(", ")
            );
            self.leave("restapi.allowlist", text);
        }
        if !networks.is_empty() {
            let networks: Vec<Value> = networks.into_iter().map(Value::from).collect();
            self.put("security", "write_allowlist", networks);
        }
        if restapi.switch("allowlist_include_members") == Some(true) {
            let why = "members need no entry among themselves; add their addresses where clusterctl runs on them";
            self.leave("restapi.allowlist_include_members", why);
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
            if let Some(value) = tags.switch(name) {
                self.put("tags", name, value);
            }
        }
        for name in ["failover_priority", "sync_priority"] {
            if let Some(value) = tags.text(name).and_then(|it| it.parse::<i64>().ok()) {
                self.put("tags", name, value);
            }
        }
        if let Some(source) = tags.text("replicatefrom") {
            self.put("tags", "replicatefrom", our_name(&source));
        }
        for (name, value) in tags.texts() {
            self.put("tags.custom", &name, value);
        }
        for place in tags.left() {
            self.leave(&place, "is not a single value");
        }
    }

    pub(super) fn log(&mut self, log: &mut Source) {
        if let Some(level) = log.text("level") {
            let ours = match level.to_ascii_uppercase().as_str() {
                "DEBUG" => "debug",
                "WARNING" => "warn",
                "ERROR" | "CRITICAL" => "error",
                _ => "info",
            };
            self.put("log", "level", ours);
        }
        if log.text("type").is_some_and(|it| it == "json") {
            self.put("log", "format", "json");
        }
        if let Some(directory) = log.text("dir") {
            self.put("log", "directory", directory);
            let files = log.text("file_num").and_then(|it| it.parse::<i64>().ok());
            if let Some(files) = files.filter(|files| *files > 0) {
                self.put("log", "keep", files);
            }
            if log.drop("file_size") {
                let why = "a file is a day's, however large: log.keep says how many stay";
                self.leave("log.file_size", why);
            }
        }
        for (name, value) in log.map("static_fields").texts() {
            self.put("log.fields", &name, value);
        }
        for place in log.left() {
            self.leave(
                &place,
                "lines have one form, as text or JSON, and go to stderr as well",
            );
        }
    }

    pub(super) fn watchdog(&mut self, watchdog: &mut Source) {
        let mode = watchdog.text("mode").unwrap_or_default();
        let device = watchdog.text("device");
        if mode == "required" || mode == "automatic" {
            let device = device.unwrap_or_else(|| "/dev/watchdog".to_owned());
            self.leave(
                "watchdog",
                format!("clusterd-guard stops PostgreSQL without one; if you want it as well: guard.watchdog = \"{device}\""),
            );
        }
        watchdog.drop("safety_margin");
    }
}

/// A name as we have them: lower case, digits and hyphens, a letter first.
pub fn our_name(name: &str) -> String {
    let plain: String = name
        .to_ascii_lowercase()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let plain = plain.trim_matches('-');
    let begins_well = plain.starts_with(|c: char| c.is_ascii_lowercase());
    let name = if begins_well {
        plain.to_owned()
    } else {
        format!("m-{plain}")
    };
    name.chars().take(31).collect()
}

/// Anything else, such as `*:8008`, is kept for `clusterd --check-config` to report.
fn with_port(text: &str, port: u16) -> String {
    Address::with_default_port(text, port)
        .map_or_else(|_| text.to_owned(), |address| address.to_string())
}
