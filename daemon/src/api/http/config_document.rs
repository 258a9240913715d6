//! Converts between the settings and the JSON document of `/config`.
//!
//! The keys are those of `clusterctl settings set`, nested at the dots. As in Patroni, PostgreSQL
//! parameters are under `postgresql.parameters`.

use cluster_core::model::{Assignment, Settings};
use serde_json::{Map, Value, json};

/// The key under which Patroni keeps the cluster-wide PostgreSQL configuration.
const POSTGRESQL_KEY: &str = "postgresql";
const PARAMETERS: &str = "parameters";
/// Patroni's list names and the corresponding settings, whose lines are numbered.
const LISTS: [(&str, &str); 2] = [("pg_hba", "hba"), ("pg_ident", "ident")];
/// Step between the numbers given to lines that arrive as a list.
const LINE_NUMBER_STEP: usize = 10;

/// Returns the full document, including defaults.
pub fn document(settings: &Settings) -> Value {
    let mut body = json!({
        "zones": {},
        "members": {},
        POSTGRESQL_KEY: {PARAMETERS: {}},
        "primary": {PARAMETERS: {}},
        "standby": {PARAMETERS: {}},
    });
    for (key, value) in settings.rows() {
        let path = match key.split_once('.') {
            None => vec![key.as_str()],
            Some((PARAMETERS, name)) => vec![POSTGRESQL_KEY, PARAMETERS, name],
            Some(("zones", name)) => vec!["zones", name],
            // parameters.NAME, hba.NUMBER, ident.NUMBER.
            Some((outer @ ("primary" | "standby"), rest)) => {
                std::iter::once(outer).chain(rest.splitn(2, '.')).collect()
            }
            // members.NAME.tag or members.NAME.parameters.PARAMETER; only PARAMETER may contain
            // dots.
            Some((outer, rest)) => std::iter::once(outer).chain(rest.splitn(3, '.')).collect(),
        };
        put(&mut body, &path, typed_value(&key, value));
    }
    body
}

fn put(body: &mut Value, path: &[&str], value: Value) {
    let Some((last, outer)) = path.split_last() else {
        return;
    };
    let mut node = body;
    for name in outer {
        if !node[*name].is_object() {
            node[*name] = json!({});
        }
        node = &mut node[*name];
    }
    node[*last] = value;
}

/// Converts numbers and booleans to their JSON types. Values passed to PostgreSQL and zone names
/// stay strings.
fn typed_value(key: &str, value: String) -> Value {
    let text_prefixes = ["parameters.", "hba.", "ident."];
    if text_prefixes.iter().any(|prefix| key.contains(prefix)) || key.starts_with("zones.") {
        return Value::String(value);
    }
    match (value.parse::<u64>(), value.as_str()) {
        (Ok(number), _) => json!(number),
        (_, "true") => json!(true),
        (_, "false") => json!(false),
        _ => Value::String(value),
    }
}

/// Converts a partial document into assignments. A null value removes the key.
///
/// # Errors
/// One message for each key that is unknown or has the wrong structure.
pub fn assignments(body: &Map<String, Value>) -> Result<Vec<Assignment>, Vec<String>> {
    let mut reader = Reader::default();
    for (key, value) in body {
        match key.as_str() {
            "zones" => reader.map("zones", "zones.", None, value),
            PARAMETERS => reader.map(PARAMETERS, "parameters.", None, value),
            "primary" | "standby" | POSTGRESQL_KEY => reader.role(key, value),
            "members" => reader.members(value),
            "hba" | "ident" => reader.map(key, &format!("{key}."), None, value),
            "slots" => reader.slots(value),
            "standby_cluster" => reader.standby_cluster(value),
            _ => reader.assign(key.clone(), None, value),
        }
    }
    if reader.problems.is_empty() {
        Ok(reader.assignments)
    } else {
        Err(reader.problems)
    }
}

#[derive(Default)]
struct Reader {
    assignments: Vec<Assignment>,
    problems: Vec<String>,
}

impl Reader {
    fn assign(&mut self, key: String, member: Option<&str>, value: &Value) {
        match text(value) {
            Some(value) => self.assignments.push(Assignment {
                key,
                value,
                member: member.map(str::to_owned),
            }),
            None => self
                .problems
                .push(format!("{key}: expected a scalar value")),
        }
    }

    fn map(&mut self, path: &str, prefix: &str, member: Option<&str>, value: &Value) {
        let Value::Object(entries) = value else {
            return self.expected_object(path);
        };
        for (name, value) in entries {
            self.assign(format!("{prefix}{name}"), member, value);
        }
    }

    fn role(&mut self, role: &str, value: &Value) {
        let Value::Object(entries) = value else {
            return self.expected_object(role);
        };
        let role_prefix = match role {
            POSTGRESQL_KEY => String::new(),
            _ => format!("{role}."),
        };
        for (name, value) in entries {
            let path = format!("{role}.{name}");
            let list = LISTS.iter().find(|(patroni_name, _)| patroni_name == name);
            match (name.as_str(), list) {
                (PARAMETERS, _) => {
                    self.map(&path, &format!("{role_prefix}parameters."), None, value);
                }
                ("hba" | "ident", _) if role != POSTGRESQL_KEY => {
                    self.map(&path, &format!("{path}."), None, value);
                }
                (_, Some((_, setting))) if role == POSTGRESQL_KEY => {
                    self.lines(&path, setting, value)
                }
                _ => self.problems.push(format!(
                    "{path}: unknown key, expected parameters, hba or ident"
                )),
            }
        }
    }

    /// Reads a Patroni-style list, which replaces all existing lines.
    fn lines(&mut self, path: &str, key: &str, value: &Value) {
        let lines = match value {
            Value::Null => &Vec::new(),
            Value::Array(lines) => lines,
            _ => return self.problems.push(format!("{path}: expected a list")),
        };
        self.assign(key.to_owned(), None, &Value::Null);
        for (number, line) in lines.iter().enumerate() {
            self.assign(
                format!("{key}.{}", (number + 1) * LINE_NUMBER_STEP),
                None,
                line,
            );
        }
    }

    /// Reads slots, each given as a string or as a Patroni-style object.
    fn slots(&mut self, value: &Value) {
        let Value::Object(slots) = value else {
            return self.expected_object("slots");
        };
        for (name, slot) in slots {
            let text = match slot {
                Value::Object(parts) => {
                    let part = |key: &str| parts.get(key).and_then(Value::as_str);
                    let kind = part("type").unwrap_or("physical");
                    let fields = [Some(kind), part("database"), part("plugin")];
                    let fields: Vec<&str> = fields.into_iter().flatten().collect();
                    Value::String(fields.join(" "))
                }
                other => other.clone(),
            };
            self.assign(format!("slots.{name}"), None, &text);
        }
    }

    /// Reads `standby_cluster`, given as a string or as a Patroni-style object.
    fn standby_cluster(&mut self, value: &Value) {
        let key = "standby_cluster";
        let Value::Object(parts) = value else {
            return self.assign(key.to_owned(), None, value);
        };
        let known = ["host", "port", "primary_slot_name"];
        for part in parts.keys().filter(|part| !known.contains(&part.as_str())) {
            let text = format!(
                "{key}.{part}: unknown key, expected one of {}",
                known.join(", ")
            );
            self.problems.push(text);
        }
        let part = |name: &str| parts.get(name).and_then(text).unwrap_or_default();
        let port = Some(part("port")).filter(|port| !port.is_empty());
        let mut upstream = format!("{}:{}", part("host"), port.as_deref().unwrap_or("5432"));
        let slot = part("primary_slot_name");
        if !slot.is_empty() {
            upstream.push_str(&format!(" slot={slot}"));
        }
        self.assign(key.to_owned(), None, &Value::String(upstream));
    }

    fn members(&mut self, value: &Value) {
        let Value::Object(members) = value else {
            return self.expected_object("members");
        };
        for (name, overrides) in members {
            let Value::Object(overrides) = overrides else {
                self.expected_object(&format!("members.{name}"));
                continue;
            };
            for (key, value) in overrides {
                match key.as_str() {
                    PARAMETERS => {
                        let path = format!("members.{name}.{key}");
                        self.map(&path, "parameters.", Some(name), value);
                    }
                    _ => self.assign(key.clone(), Some(name), value),
                }
            }
        }
    }

    fn expected_object(&mut self, path: &str) {
        self.problems.push(format!("{path}: expected an object"));
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Bool(value) => Some(value.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) => Some(text.clone()),
        Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::model::SettingsChange;
    use cluster_core::model::settings::Role;

    use super::*;

    fn read(body: Value) -> Result<Settings, Vec<String>> {
        let Value::Object(body) = body else {
            return Err(vec!["not an object".to_owned()]);
        };
        let (change, problems) = SettingsChange::read(&assignments(&body)?);
        if problems.is_empty() {
            Ok(change.applied_to(&Settings::default()))
        } else {
            Err(problems)
        }
    }

    #[test]
    fn config_document_round_trips() {
        let settings = read(json!({
            "mode": "strict",
            "k": 2,
            "probe_limit": "7s",
            "maximum_lag_on_failover": 1_048_576,
            "zones": {"a": "east"},
            "postgresql": {"parameters": {"work_mem": "8MB", "max_connections": 200}},
            "standby": {"parameters": {"max_standby_streaming_delay": "30s", "my.own": "1"}, "hba": {"7": "local all bob reject"}},
            "hba": {"15": "host all all 10.0.0.0/8 scram-sha-256"},
            "slots": {"receiver": "physical", "cdc": {"type": "logical", "database": "app", "plugin": "pgoutput"}},
            "member_slots_ttl": "30min",
            "accept_other_collations": true,
            "standby_cluster": {"host": "db1,db2", "port": 5433, "primary_slot_name": "site_b"},
            "members": {"b": {"nosync": true, "failover_priority": 2, "parameters": {"work_mem": "1MB", "x.y": "2"}}},
        }))
        .expect("valid settings");
        assert_eq!(settings.parameters["max_connections"], "200");
        let b = "b".parse().expect("name");
        assert_eq!(settings.parameters_of_member(&b)["x.y"], "2");
        assert_eq!(read(document(&settings)), Ok(settings));
        let plain = Settings::default();
        assert_eq!(read(document(&plain)), Ok(plain));
    }

    #[test]
    fn patroni_pg_hba_list_replaces_all_lines() {
        let settings = read(json!({
            "postgresql": {"pg_hba": ["local all all peer", "host all all all reject"], "pg_ident": null},
        }));
        let rows = settings
            .expect("valid settings")
            .access_of(Role::Primary, true);
        let keys: Vec<&str> = rows.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["hba.10", "hba.20"]);
    }

    #[test]
    fn all_misplaced_keys_are_reported_at_once() {
        let body = json!({
            "zones": "east",
            "postgresql": {"use_slots": true, "parameters": []},
            "members": {"a": 1},
            "mode": ["sync"],
        });
        let problems = read(body).expect_err("invalid document");
        for start in [
            "zones: ",
            "postgresql.use_slots: ",
            "postgresql.parameters: ",
            "members.a: ",
            "mode: ",
        ] {
            assert!(
                problems.iter().any(|problem| problem.starts_with(start)),
                "{start} in {problems:?}"
            );
        }
    }
}
