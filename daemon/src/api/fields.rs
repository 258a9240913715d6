//! Reads the fields of a JSON request body as Patroni does.

use cluster_core::base::units;
use serde_json::{Map, Value};

/// Reads a string; an empty one counts as absent.
pub(crate) fn text<'a>(body: &'a Map<String, Value>, key: &str) -> Option<&'a str> {
    body.get(key)
        .and_then(Value::as_str)
        .filter(|text| !text.is_empty())
}

/// Reads a boolean, given as JSON or in one of the spellings that Patroni accepts.
pub(crate) fn is_true(body: &Map<String, Value>, key: &str) -> bool {
    match body.get(key) {
        Some(Value::Bool(value)) => *value,
        Some(Value::String(text)) => units::boolean(text) == Some(true),
        Some(Value::Number(number)) => number.as_u64() == Some(1),
        _ => false,
    }
}
