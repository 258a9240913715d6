//! Converts between the settings and the JSON document of `/config`.
//!
//! The keys are those of `clusterctl settings set`, nested at the dots, and those of Patroni's
//! dynamic configuration. As in Patroni, PostgreSQL parameters are under `postgresql.parameters`.

mod derived;
mod read;
#[cfg(test)]
mod tests;

use cluster_core::Settings;
use serde_json::{Value, json};

pub(super) use read::read;

/// The key under which Patroni keeps the cluster-wide PostgreSQL configuration.
const POSTGRESQL_KEY: &str = "postgresql";
const PARAMETERS: &str = "parameters";
const PAUSE: &str = "pause";
/// The key of the warnings in the reply to a change.
pub(super) const WARNINGS: &str = "warnings";

/// Returns the full document, including defaults.
pub(super) fn document(settings: &Settings, is_paused: bool) -> Value {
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
    derived::add(&mut body, settings);
    if is_paused {
        body[PAUSE] = json!(true);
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
        (Ok(number), text) if number.to_string() == text => json!(number),
        (_, "true") => json!(true),
        (_, "false") => json!(false),
        _ => Value::String(value),
    }
}

/// Returns a scalar as the value of an assignment, in which null is the empty string.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Bool(value) => Some(value.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) => Some(text.clone()),
        Value::Array(_) | Value::Object(_) => None,
    }
}
