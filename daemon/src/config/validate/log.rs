//! Validates `[log]`.

use super::super::LogConfig;
use super::super::file::ConfigFile;
use super::Validator;
use crate::sys::telemetry::LogFormat;

/// The built-in fields of every log line.
const RESERVED_FIELDS: [&str; 7] = [
    "time", "level", "target", "message", "member", "epoch", "span",
];

impl Validator<'_> {
    pub(super) fn log(&mut self, file: &ConfigFile) -> LogConfig {
        let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
        let format = self.keyword("log.format", &file.log.format, &formats);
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
        let fields = self.scalars("log.fields", &file.log.fields);
        for name in RESERVED_FIELDS {
            if fields.contains_key(name) {
                let key = format!("log.fields.{name}");
                self.problem(&key, "already a built-in log field (choose another name)");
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
