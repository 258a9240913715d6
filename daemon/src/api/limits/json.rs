//! Inspects the JSON bodies of HTTP requests.

use axum::http::Method;
use serde_json::{Map, Value};

use super::inspection::{Inspection, MAX_FIELD_BYTES, MAX_ITEMS};

pub(super) const MAX_BODY_BYTES: usize = 64 * 1024;
/// The limit of a list or object in `/config`. Each setting has its own, lower limits.
const MAX_CONFIG_ITEMS: usize = 1024;

/// Inspects `body`. One that is not a JSON object is left to the handler, which has Patroni's
/// message for it.
pub(super) fn inspect(method: &Method, path: &str, body: &[u8]) -> Inspection {
    let mut inspection = Inspection::default();
    let Ok(document) = serde_json::from_slice::<Value>(body) else {
        return inspection;
    };
    let route = path.trim_start_matches('/').split('/').next();
    let route = route.unwrap_or_default();
    let (max_bytes, max_items) = match route {
        "config" => (MAX_BODY_BYTES, MAX_CONFIG_ITEMS),
        _ => (MAX_FIELD_BYTES, MAX_ITEMS),
    };
    check(&mut inspection, "body", &document, max_bytes, max_items);
    match document.as_object() {
        Some(fields) if route == "config" => note_keys(&mut inspection, "", fields),
        Some(fields) => note_fields(&mut inspection, fields, has_dry_run(method, route)),
        None => {}
    }
    inspection
}

/// Patroni's routes ignore `dry_run`, so it must not make their changes look harmless.
fn has_dry_run(method: &Method, route: &str) -> bool {
    route == "site" || (*method == Method::POST && matches!(route, "drills" | "handoff"))
}

fn check(inspection: &mut Inspection, name: &str, value: &Value, bytes: usize, items: usize) {
    match value {
        Value::String(text) => inspection.check_bytes(name, text.len(), bytes),
        Value::Array(list) => {
            inspection.check_items(name, list.len(), items);
            for item in list {
                check(inspection, name, item, bytes, items);
            }
        }
        Value::Object(fields) => {
            inspection.check_items(name, fields.len(), items);
            for (key, item) in fields {
                inspection.check_bytes("key", key.len(), MAX_FIELD_BYTES);
                check(inspection, key, item, bytes, items);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn note_fields(inspection: &mut Inspection, fields: &Map<String, Value>, has_dry_run: bool) {
    for (name, value) in fields {
        match (name.as_str(), value) {
            ("dry_run", Value::Bool(true)) if has_dry_run => inspection.note_dry_run(),
            ("dry_run", _) => {}
            (_, Value::Bool(true)) => inspection.note_name(name),
            (_, Value::String(text)) => inspection.note_value(name, text),
            _ => {}
        }
    }
}

/// Notes the dotted path of each setting, and none of the values.
fn note_keys(inspection: &mut Inspection, prefix: &str, fields: &Map<String, Value>) {
    // A longer path is not printed anyway.
    let prefix = &prefix[..prefix.floor_char_boundary(MAX_FIELD_BYTES)];
    for (name, value) in fields {
        match value {
            Value::Object(inner) => note_keys(inspection, &format!("{prefix}{name}."), inner),
            _ => inspection.note_name(&format!("{prefix}{name}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::inspection::RequestSummary;
    use super::*;

    fn post(path: &str, body: &Value) -> (RequestSummary, Option<String>) {
        inspect(&Method::POST, path, body.to_string().as_bytes()).finish()
    }

    #[test]
    fn long_strings_and_lists_are_refused_at_any_depth() {
        let violation = |body: Value| post("/handoff/report", &body).1;
        assert_eq!(violation(json!({"reason": "x".repeat(1024)})), None);
        assert_eq!(
            violation(json!({"a": [{"reason": "x".repeat(1025)}]})).as_deref(),
            Some("reason: longer than 1024 bytes")
        );
        let members = vec!["a"; 257];
        assert_eq!(
            violation(json!({ "members": members })).as_deref(),
            Some("members: more than 256 items")
        );
    }

    #[test]
    fn the_summary_has_no_values_of_settings() {
        let body = json!({"postgresql": {"parameters": {"name": "secret".repeat(500)}}});
        let (summary, violation) = post("/config", &body);
        assert_eq!(summary.details, "postgresql.parameters.name");
        assert_eq!(violation, None);
    }

    #[test]
    fn a_dry_run_counts_only_where_the_handler_honors_it() {
        let body = json!({"candidate": "db2", "dry_run": true});
        assert!(post("/drills", &body).0.dry_run);
        let (summary, _) = post("/failover", &body);
        assert!(!summary.dry_run);
        assert_eq!(summary.details, "candidate=db2");
    }
}
