//! Converts PostgreSQL's directories, roles, and the options of `initdb` and `pg_basebackup`.

use std::path::Path;

use cluster_core::base::units;
use cluster_host::installation;

use super::translated::{Translated, path};
use crate::installer::import_patroni::host::Host;
use crate::installer::import_patroni::source::Source;

/// The oldest major version that clusterd supports.
const OLDEST_MAJOR: u32 = 13;

/// The `pg_basebackup` options that `postgres.clone_options` accepts.
const CLONE_OPTIONS: [&str; 5] = [
    "checkpoint",
    "label",
    "manifest-checksums",
    "no-estimate-size",
    "no-verify-checksums",
];

impl Translated {
    /// Converts `data_dir` and `bin_dir`. Returns the major version, if either shows it.
    pub(super) fn directories(
        &mut self,
        local: &mut Source,
        shared: &mut Source,
        host: &Host,
    ) -> Option<u32> {
        let mut major = None;
        match path(local, "data_dir", host) {
            Some(data_dir) => {
                major = installation::data_major(Path::new(&data_dir)).ok();
                self.put("postgres", "data_dir", data_dir);
            }
            None => local.problem("data_dir", "missing"),
        }
        let written = path(local, "bin_dir", host).or_else(|| path(shared, "bin_dir", host));
        let bin_dir = written.or_else(|| {
            let found = host.bin_dir(major)?.display().to_string();
            local.note("bin_dir", format!("is not set; using {found}"));
            Some(found)
        });
        let Some(bin_dir) = bin_dir else {
            local.problem(
                "bin_dir",
                "missing, and this host has no PostgreSQL for this data directory or several (use \
                 Patroni's PATH, or set PATRONI_POSTGRESQL_BIN_DIR)",
            );
            return major;
        };
        let major = major.or_else(|| installation::major_in(Path::new(&bin_dir)));
        if let Some(major) = major.filter(|major| *major < OLDEST_MAJOR) {
            let advice = format!(
                "PostgreSQL {major} is not supported; upgrade to {OLDEST_MAJOR} or later first"
            );
            local.note("bin_dir", advice);
        }
        self.put("postgres", "bin_dir", bin_dir);
        major
    }

    /// Converts the three roles. clusterd admits the replication and rewind roles only from members,
    /// so each must be a role of its own; it creates those that do not exist.
    pub(super) fn roles(&mut self, postgresql: &mut Source, host: &Host) {
        let is_old_format =
            postgresql.peek("authentication").is_none() && postgresql.peek("replication").is_some();
        let mut authentication = postgresql.map("authentication");
        let roles = if is_old_format {
            postgresql
        } else {
            &mut authentication
        };

        let mut login = roles.map("superuser");
        let superuser = login.text("username");
        let superuser = superuser.unwrap_or_else(|| "postgres".to_owned());
        if let Some(password) = login.password("password") {
            self.put_secret("postgres", "superuser_password", password);
        }
        login.skip_rest("not needed: clusterd connects as the superuser over the Unix socket");

        let mut login = roles.map("replication");
        let replication = login.text("username");
        let mut replication = replication.unwrap_or_else(|| "replicator".to_owned());
        if replication == superuser {
            replication = "clusterd_replicator".to_owned();
            let advice = format!(
                "is the superuser; clusterd creates the role {replication} with the same password"
            );
            login.note("username", advice);
        }
        let password = login.password("password").unwrap_or_else(|| {
            login.problem(
                "password",
                "missing; members need it to connect over TCP. Set PATRONI_REPLICATION_PASSWORD \
                 to the same password on every host, and clusterd sets it on the role",
            );
            String::new()
        });
        self.connection_options(&mut login, host);

        let mut login = roles.map("rewind");
        let written = login.text("username");
        let (rewind, rewind_password) = match written {
            Some(name) if name != superuser && name != replication => {
                (name, login.password("password"))
            }
            _ => {
                login.note(
                    "username",
                    "pg_rewind has no role of its own; clusterd creates the role clusterd_rewind",
                );
                ("clusterd_rewind".to_owned(), None)
            }
        };
        // A generated password would differ between the hosts.
        let rewind_password = rewind_password.unwrap_or_else(|| {
            login.note(
                "password",
                format!("{rewind} gets the replication password"),
            );
            password.clone()
        });
        login.skip_rest("not used: pg_rewind connects with the options of the replication role");

        self.put("postgres", "superuser", superuser);
        self.put("postgres", "replication_user", replication);
        self.put("postgres", "rewind_user", rewind);
        self.put_secret("postgres", "replication_password", password);
        self.put_secret("postgres", "rewind_password", rewind_password);
    }

    pub(super) fn connection_options(&mut self, login: &mut Source, host: &Host) {
        if let Some(mode) = login.text("sslmode") {
            self.put("postgres", "sslmode", mode);
        }
        for (patroni_key, key) in [
            ("sslcert", "ssl_cert"),
            ("sslkey", "ssl_key"),
            ("sslrootcert", "ssl_ca"),
        ] {
            if let Some(file) = path(login, patroni_key, host) {
                self.put("postgres", key, file);
            }
        }
        for key in [
            "channel_binding",
            "gssencmode",
            "sslcrl",
            "sslcrldir",
            "sslnegotiation",
        ] {
            if let Some(value) = login.text(key) {
                self.put("postgres.conninfo", key, value);
            }
        }
        login.skip_rest("has no equivalent");
    }

    pub(super) fn initdb(&mut self, bootstrap: &mut Source) {
        for (name, value) in bootstrap.options("initdb") {
            match (name.as_str(), value) {
                ("encoding", Some(value)) => self.put("postgres", "encoding", encoding(&value)),
                ("locale", Some(value)) => self.put("postgres", "locale", value),
                // clusterd always enables them.
                ("data-checksums", None) => {}
                (_, value) => {
                    let value = value.map(|value| format!(": {value}")).unwrap_or_default();
                    bootstrap.note("initdb", format!("`{name}{value}` is not passed to initdb"));
                }
            }
        }
    }

    pub(super) fn basebackup(&mut self, source: &mut Source) {
        let mut options: Vec<String> = Vec::new();
        for (name, value) in source.options("basebackup") {
            match (name.as_str(), value) {
                ("max-rate", Some(rate)) => {
                    let unit = if rate.ends_with('M') { "MB" } else { "kB" };
                    let limit = format!("{}{unit}", rate.trim_end_matches(['k', 'M']).trim());
                    if units::bytes(&limit).is_err() {
                        let text = format!("max-rate: `{rate}` is not a rate such as 100M or 512k");
                        source.problem("basebackup", text);
                    }
                    self.put("postgres", "clone_rate_limit", limit);
                }
                (name, value) if CLONE_OPTIONS.contains(&name) => {
                    let value = value.map(|value| format!("={value}")).unwrap_or_default();
                    options.push(format!("--{name}{value}"));
                }
                (name, _) => source.note(
                    "basebackup",
                    format!("{name}: see postgres.clone_options, clone_compression, wal_dir"),
                ),
            }
        }
        if !options.is_empty() {
            self.put("postgres", "clone_options", options);
        }
        if let Some(name) = source.text("krbsrvname") {
            self.put("postgres.conninfo", "krbsrvname", name);
        }
    }
}

/// Returns the canonical name of an encoding. `initdb` ignores case and punctuation.
fn encoding(written: &str) -> String {
    let upper = written.to_ascii_uppercase();
    match upper.replace(['-', '_'], "").as_str() {
        "UTF8" | "UNICODE" => "UTF8".to_owned(),
        "ISO88591" => "LATIN1".to_owned(),
        name if ["LATIN", "WIN", "KOI"]
            .iter()
            .any(|start| name.starts_with(*start)) =>
        {
            name.replace("WINDOWS", "WIN")
        }
        _ => upper.replace('-', "_"),
    }
}
