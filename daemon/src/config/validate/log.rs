//! Validates `[log]`.

use super::super::file::ConfigFile;
use super::super::{LogConfig, LogFormat};
use super::{Validator, scalar};

/// The built-in fields of every log line.
const RESERVED_FIELDS: [&str; 7] = [
    "time", "level", "target", "message", "member", "epoch", "span",
];

impl Validator<'_> {
    pub(super) fn log(&mut self, file: &ConfigFile) -> LogConfig {
        let format = match file.log.format.as_str() {
            "text" => LogFormat::Text,
            "json" => LogFormat::Json,
            other => {
                self.problem(
                    "log.format",
                    format!("unknown format `{other}` (expected text or json)"),
                );
                LogFormat::Text
            }
        };
        let level = file.log.level.clone();
        if let Err(error) = tracing_subscriber::EnvFilter::builder().parse(&level) {
            self.problem(
                "log.level",
                format!("`{level}`: {error} (error, warn, info, debug, trace)"),
            );
        }
        if let Some(directory) = &file.log.directory {
            self.directory("log.directory", directory);
        }
        if file.log.keep == 0 {
            self.problem("log.keep", "must be at least 1, to keep the newest file");
        }
        let mut fields = std::collections::BTreeMap::new();
        for (name, value) in &file.log.fields {
            let key = format!("log.fields.{name}");
            match scalar(value) {
                _ if RESERVED_FIELDS.contains(&name.as_str()) => {
                    self.problem(&key, "already a built-in log field (choose another name)");
                }
                Some(text) => drop(fields.insert(name.clone(), text)),
                None => self.problem(&key, "expected a single value"),
            }
        }
        LogConfig {
            format,
            level,
            directory: file.log.directory.clone(),
            keep: file.log.keep,
            fields,
        }
    }
}
