//! Extracts severity and message from a line of the stderr, CSV or JSON log.

use serde::Deserialize;

/// Labels that follow `log_line_prefix`.
const LABELS: [&str; 14] = [
    "DEBUG",
    "INFO",
    "NOTICE",
    "WARNING",
    "ERROR",
    "LOG",
    "FATAL",
    "PANIC",
    "DETAIL",
    "HINT",
    "CONTEXT",
    "STATEMENT",
    "QUERY",
    "LOCATION",
];
/// Index of the `error_severity` column of csvlog. SQLSTATE, message and detail follow it.
const CSV_SEVERITY: usize = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Stderr,
    Csv,
    Json,
}

/// One message. The severity is empty for output that bypassed PostgreSQL's logging.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    #[serde(rename = "error_severity")]
    pub severity: String,
    pub message: String,
    pub detail: String,
}

impl Format {
    pub(super) fn of_destination(name: &str) -> Option<Format> {
        match name.trim().to_ascii_lowercase().as_str() {
            "stderr" => Some(Format::Stderr),
            "csvlog" => Some(Format::Csv),
            "jsonlog" => Some(Format::Json),
            _ => None,
        }
    }

    /// `None` for the continuation of a multi-line message.
    pub(super) fn parse(self, line: &str) -> Option<Entry> {
        match self {
            Format::Stderr => parse_stderr(line),
            Format::Csv => parse_csv(line),
            Format::Json => serde_json::from_str(line).ok(),
        }
    }

    pub(super) fn entries(self, text: &str) -> Vec<Entry> {
        let mut entries: Vec<Entry> = Vec::new();
        for entry in text.lines().filter_map(|line| self.parse(line)) {
            match (entry.severity.as_str(), entries.last_mut()) {
                ("DETAIL", Some(last)) => last.detail = entry.message,
                ("HINT" | "CONTEXT" | "STATEMENT" | "QUERY" | "LOCATION", _) => {}
                _ => entries.push(entry),
            }
        }
        entries
    }
}

fn parse_stderr(line: &str) -> Option<Entry> {
    if line.is_empty() || line.starts_with('\t') {
        return None;
    }
    // Only the first label counts: later ones are part of the message.
    let labelled = line.match_indices(":  ").find_map(|(at, separator)| {
        let label = LABELS.iter().find(|label| line[..at].ends_with(**label))?;
        Some((*label, without_sqlstate(&line[at + separator.len()..])))
    });
    let (severity, message) = labelled.unwrap_or(("", line));
    Some(Entry {
        severity: severity.to_owned(),
        message: message.trim_end().to_owned(),
        detail: String::new(),
    })
}

/// `log_error_verbosity = verbose` puts the SQLSTATE before the message.
fn without_sqlstate(message: &str) -> &str {
    let is_code = |c: char| c.is_ascii_digit() || c.is_ascii_uppercase();
    match message.split_once(": ") {
        Some((code, rest)) if code.len() == 5 && code.chars().all(is_code) => rest,
        _ => message,
    }
}

/// Reads the first line of a record, which may end inside a quoted field.
fn parse_csv(line: &str) -> Option<Entry> {
    let mut is_quoted = false;
    let fields = line.split(|c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    let mut fields = fields.skip(CSV_SEVERITY).map(|field| {
        let field = field.trim_prefix('"');
        field.trim_suffix('"').replace("\"\"", "\"")
    });
    Some(Entry {
        severity: fields
            .next()
            .filter(|label| LABELS.contains(&label.as_str()))?,
        message: fields.nth(1)?,
        detail: fields.next().unwrap_or_default(),
    })
}
