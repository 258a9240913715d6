//! Converts per-member settings: names, tags and logging.

use toml::{Table, Value};

use super::translated::{FOLDER, MemberSpec, Translated, path};
use crate::installer::import_patroni::host::Host;
use crate::installer::import_patroni::source::Source;
use crate::installer::import_patroni::yaml::Node;

impl Translated {
    /// Converts the names and lists the members. Returns this member.
    pub(super) fn names<'a>(
        &mut self,
        file: &mut Source,
        postgresql: &mut Source,
        members: &'a [MemberSpec],
    ) -> Option<&'a MemberSpec> {
        if let Some(cluster) = required_name(file, postgresql, "scope", "cluster") {
            self.put("", "cluster", cluster);
        }
        let list: Vec<Value> = members.iter().map(member_entry).collect();
        self.put("", "members", list);
        if members.len() == 2 {
            file.note(
                "--members",
                "two members cannot fail over without a third vote; add a witness \
                 (NAME=HOST:witness), or set accept_no_failover = true",
            );
        }
        let secret = |name: &str| format!("{FOLDER}/{name}");
        self.put("security", "cluster_secret_file", secret("cluster-secret"));
        self.put("security", "admin_token_file", secret("admin-token"));
        // Match the packaged systemd units.
        self.put("guard", "started_by", "service");
        self.put("guard", "socket", "/run/clusterd/guard.sock");

        let name = required_name(file, postgresql, "name", "member")?;
        let own = members.iter().find(|member| member.name.as_str() == name);
        match own {
            None => file.problem(
                "name",
                format!(
                    "`{name}` is not listed in --members (list every member, including this one)"
                ),
            ),
            Some(own) if own.is_witness => file.problem(
                "name",
                format!("`{name}` runs PostgreSQL, but --members lists it as a witness"),
            ),
            Some(_) => {}
        }
        self.put("", "name", name);
        own
    }

    pub(super) fn tags(&mut self, tags: &mut Source) {
        for name in ["noloadbalance", "clonefrom", "nostream"] {
            self.flag(tags, name);
        }
        for (flag, key) in [
            ("nofailover", "failover_priority"),
            ("nosync", "sync_priority"),
        ] {
            let is_excluded = self.flag(tags, flag);
            match tags.integer(key) {
                Some(priority) if is_excluded == Some(priority > 0) => {
                    tags.note(key, format!("contradicts {flag}, which takes precedence"));
                }
                Some(priority) => self.put("tags", key, priority.clamp(0, i64::from(u32::MAX))),
                None => {}
            }
        }
        match tags.text("replicatefrom").map(|name| normalize_name(&name)) {
            Some(name) if self.get("", "name") == Some(name.as_str()) => {
                tags.note("replicatefrom", "names this member, so it has no effect");
            }
            Some(name) => self.put("tags", "replicatefrom", name),
            None => {}
        }
        for name in tags.keys() {
            if matches!(tags.peek(&name), Some(Node::List(_) | Node::Map(_))) {
                tags.skip(&name, "is not a scalar value");
            }
        }
        for (name, value) in tags.scalars() {
            self.put("tags.custom", &name, value);
        }
    }

    fn flag(&mut self, tags: &mut Source, name: &str) -> Option<bool> {
        let is_string = matches!(tags.peek(name), Some(Node::Text(_)));
        let value = tags.boolean(name)?;
        if is_string && !value {
            let advice = "imported as false, although Patroni takes any quoted value for true";
            tags.note(name, advice);
        }
        self.put("tags", name, value);
        Some(value)
    }

    pub(super) fn log(&mut self, log: &mut Source, host: &Host) {
        let level = log.parsed("level", "a log level", |level| {
            match level.to_ascii_uppercase().as_str() {
                "DEBUG" | "NOTSET" => Some("debug"),
                "INFO" => Some("info"),
                "WARNING" | "WARN" => Some("warn"),
                "ERROR" | "CRITICAL" | "FATAL" => Some("error"),
                _ => None,
            }
        });
        if let Some(level) = level {
            self.put("log", "level", level);
        }
        let format = log.parsed("type", "plain or json", |kind| match kind {
            "plain" => Some("text"),
            "json" => Some("json"),
            _ => None,
        });
        if let Some(format) = format {
            self.put("log", "format", format);
        }
        if let Some(directory) = path(log, "dir", host) {
            self.put("log", "directory", directory);
        }
        if let Some(files) = log.integer("file_num") {
            self.put("log", "keep", files.max(1));
        }
        log.skip(
            "file_size",
            "log files are rotated daily, not by size; log.keep sets how many are kept",
        );
        for (name, value) in log.map("static_fields").scalars() {
            self.put("log.fields", &name, value);
        }
        log.skip_rest(
            "the log format is fixed (text or JSON), and logs always go to stderr as well",
        );
    }
}

/// Consumes and normalizes a name, which old files have in the `postgresql` section.
pub(super) fn required_name(
    file: &mut Source,
    postgresql: &mut Source,
    key: &str,
    kind: &str,
) -> Option<String> {
    let Some(written) = file.text(key).or_else(|| postgresql.text(key)) else {
        let variable = key.to_ascii_uppercase();
        file.problem(key, format!("missing (set it, or PATRONI_{variable})"));
        return None;
    };
    let name = normalize_name(&written);
    if name != written {
        let advice = format!("`{written}` is not a valid {kind} name; using `{name}`");
        file.note(key, advice);
    }
    Some(name)
}

fn member_entry(member: &MemberSpec) -> Value {
    let kind = if member.is_witness {
        "witness"
    } else {
        "database"
    };
    let mut entry = Table::new();
    entry.insert("name".into(), member.name.to_string().into());
    entry.insert("kind".into(), kind.into());
    entry.insert("peer".into(), member.peer.to_string().into());
    Value::Table(entry)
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
