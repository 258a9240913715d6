//! Reads the JSON and YAML of `settings show`. Their strings are literal.

use std::collections::BTreeMap;

use cluster_core::features::settings::key;
use cluster_core::features::settings::table::SETTINGS;
use serde_yaml_ng::Value;

use super::entry::Entry;
use crate::host::yaml_limits;

/// The fields that are maps, with the prefix of their settings keys.
const MAPS: [(&str, &str); 8] = [
    ("access", ""),
    ("parameters", "parameters."),
    ("primary_parameters", "primary.parameters."),
    ("slots", "slots."),
    ("standby_parameters", "standby.parameters."),
    ("tags", "tags."),
    ("webhooks", "webhooks."),
    ("zones", "zones."),
];

/// Each name that is not found, as after an alias, costs a search of the remaining text.
const MAX_MISSES: usize = 100;

/// Reads a document. Both formats are parsed into YAML's value, which refuses duplicate keys.
pub(super) fn read(text: &str) -> Result<Vec<Entry>, Vec<String>> {
    let document: Value = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| vec![format!("invalid JSON: {error}")])?
    } else {
        yaml_limits::check(text)
            .and_then(|()| serde_yaml_ng::from_str(text))
            .map_err(|error| vec![format!("invalid YAML: {error}")])?
    };
    let mut reader = Reader::default();
    let code = text
        .lines()
        .map(|line| match line.trim_start().starts_with('#') {
            true => "",
            false => line,
        });
    let code = Vec::from_iter(code).join("\n");
    reader.find_lines(&mut (code.as_str(), 1), &document);
    for (field, value) in reader.fields("the document", &document) {
        match field.as_str() {
            "revision" | "sources" => {}
            "members" => reader.members(value),
            _ => reader.field("", &field, value),
        }
    }
    if reader.problems.is_empty() {
        Ok(reader.entries)
    } else {
        Err(reader.problems)
    }
}

#[derive(Default)]
struct Reader {
    entries: Vec<Entry>,
    problems: Vec<String>,
    /// The line of each field, by the address of its value in the document.
    lines: BTreeMap<*const Value, usize>,
    /// How many names were not found in the text.
    misses: usize,
}

impl Reader {
    /// The parsers keep the order of fields but not their positions, so this looks for each name
    /// after the previous one. `rest` is the remaining text without comment lines, and its first line.
    fn find_lines(&mut self, rest: &mut (&str, usize), value: &Value) {
        for item in value.as_sequence().into_iter().flatten() {
            self.find_lines(rest, item);
        }
        for (name, field) in value.as_mapping().into_iter().flatten() {
            if self.misses == MAX_MISSES {
                return;
            }
            let (name, (text, line)) = (scalar(name).unwrap_or_default(), *rest);
            let found = text.match_indices(':').find(|(at, _)| {
                let before = text[..*at].trim_end_matches(['"', '\'', ' ']);
                before.ends_with(&name)
            });
            if let Some((at, _)) = found {
                *rest = (&text[at + 1..], line + text[..at].matches('\n').count());
                self.lines.insert(std::ptr::from_ref(field), rest.1);
            } else {
                self.misses += 1;
            }
            self.find_lines(rest, field);
        }
    }

    fn line(&self, value: &Value) -> Option<usize> {
        self.lines.get(&std::ptr::from_ref(value)).copied()
    }

    fn report(&mut self, value: &Value, problem: &str) {
        let place = self.line(value).map(|line| format!("line {line}: "));
        self.problems.push(place.unwrap_or_default() + problem);
    }

    /// The fields that are not null. A null stands for the default, like an omitted field.
    fn fields<'a>(&mut self, path: &str, value: &'a Value) -> Vec<(String, &'a Value)> {
        let Value::Mapping(map) = value else {
            self.report(value, &format!("{path}: expected a map"));
            return Vec::new();
        };
        let mut fields = Vec::new();
        for (name, value) in map {
            match scalar(name) {
                Some(_) if value.is_null() => {}
                Some(name) => fields.push((name, value)),
                None => self.problems.push(format!("{path}: a key is not a name")),
            }
        }
        fields
    }

    fn members(&mut self, value: &Value) {
        let Value::Sequence(members) = value else {
            return self.report(value, "members: expected a list");
        };
        for member in members {
            let Some(name) = member.get("member").and_then(scalar) else {
                let problem = "members: an item lacks the field `member`";
                self.report(value, problem);
                continue;
            };
            let scope = format!("members.{name}.");
            for (field, value) in self.fields("members", member) {
                // `priority` is computed from the settings and the member's config file.
                if field != "member" && field != "priority" {
                    let field = field.trim_suffix("_set");
                    self.field(&scope, field, value);
                }
            }
        }
    }

    fn field(&mut self, scope: &str, field: &str, value: &Value) {
        if let Some((_, prefix)) = MAPS.iter().find(|(name, _)| *name == field) {
            for (name, value) in self.fields(&format!("{scope}{field}"), value) {
                self.add(&format!("{scope}{prefix}{name}"), value, "");
            }
            return;
        }
        let setting = SETTINGS.iter().find(|setting| setting.field() == field);
        let key = setting.map_or(field, |setting| setting.key);
        let unit = match &field[key.len()..] {
            "" => "",
            "_ms" => "ms",
            _ => "B",
        };
        self.add(&format!("{scope}{key}"), value, unit);
    }

    /// Adds an entry. A number has the unit that its field names.
    fn add(&mut self, path: &str, value: &Value, unit: &str) {
        let Some(text) = scalar(value) else {
            let problem = format!("{path}: expected a string, number or boolean");
            return self.report(value, &problem);
        };
        let unit = if value.is_number() { unit } else { "" };
        let mut entry = Entry::new(path);
        entry.line = self.line(value);
        entry.value = Some(format!("{text}{unit}"));
        if key::is_bare_parameter(&entry.key) {
            entry.make_parameter();
        }
        self.entries.push(entry);
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) => Some(text.clone()),
        Value::Null | Value::Sequence(_) | Value::Mapping(_) | Value::Tagged(_) => None,
    }
}
