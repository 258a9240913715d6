//! Logging to stderr and optionally to files, as text or JSON, with a level adjustable at run time.
//!
//! Each event is one line that includes the member and the epoch. The formatter adds them instead
//! of a span, because a span's fields are fixed once formatted while the epoch changes during a
//! loop.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use cluster_core::base::terminal::escape;
use cluster_core::features::settings::secrets::mask_message;
use cluster_host::error_chain;
use clusterd_guard::journal::{self, Priority};
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_appender::non_blocking::{NonBlocking, WorkerGuard};
use tracing_appender::rolling::{RollingFileAppender, Rotation};
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::fmt::{FmtContext, FormattedFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// Directives added to a bare level to silence noisy libraries. openraft logs every lost heartbeat
/// as an error; the `raft` module logs the ones that matter.
const QUIET: &str = "openraft=off,sled=warn,h2=warn,hyper=warn,tonic=warn,tower=warn,rustls=warn";

/// The target that `tracing` gives to the events of the `cluster-postgres` crate.
const POSTGRES_CRATE: &str = "cluster_postgres";
/// Their target in filters and log lines.
const POSTGRES_TARGET: &str = "clusterd::postgres";

/// Bytes of recent log lines kept in memory for `clusterctl bundle`.
const RECENT_BYTES: usize = 512 * 1024;

/// Log line format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Why logging could not be set up or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text is neither a level nor a list of directives.
    #[error(
        "invalid log level `{0}`: expected error, warn, info, debug, trace, or directives \
         such as info,clusterd::raft=debug"
    )]
    BadLevel(String),
    /// Logging was set up twice or has been shut down.
    #[error("logging is not available: {0}")]
    Unavailable(String),
    /// The log directory is not writable.
    #[error("log.directory: {0}")]
    Directory(#[from] tracing_appender::rolling::InitError),
}

/// Handle to the logging system. Cheap to clone.
#[derive(Clone)]
pub struct Telemetry {
    filter: reload::Handle<EnvFilter, Registry>,
    epoch: Arc<AtomicU64>,
    recent: Recent,
    files: Files,
}

/// The log files, once configured. A separate thread writes them, so a stalled disk loses lines
/// instead of blocking the daemon.
#[derive(Clone, Default)]
struct Files(Arc<OnceLock<(NonBlocking, WorkerGuard)>>);

impl std::io::Write for Files {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        match self.0.get() {
            Some((writer, _)) => writer.clone().write(line),
            None => Ok(line.len()),
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Buffer of recent lines. The lease thread also logs, so writers never block: a line that finds
/// the buffer locked is not added to it.
#[derive(Clone, Default)]
struct Recent(Arc<Mutex<LineBuffer>>);

#[derive(Default)]
struct LineBuffer {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Recent {
    fn text(&self) -> Option<String> {
        let buffer = self.0.try_lock()?;
        let all: Vec<u8> = buffer.lines.iter().flatten().copied().collect();
        Some(String::from_utf8_lossy(&all).into_owned())
    }
}

impl std::io::Write for Recent {
    /// One call is one line: the layer writes each event whole.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        if let Some(mut buffer) = self.0.try_lock() {
            buffer.lines.push_back(line.to_vec());
            buffer.bytes += line.len();
            while buffer.bytes > RECENT_BYTES {
                let Some(oldest) = buffer.lines.pop_front() else {
                    break;
                };
                buffer.bytes -= oldest.len();
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telemetry").finish_non_exhaustive()
    }
}

impl Telemetry {
    /// Sets up logging to stderr, adding `fields` to every line.
    ///
    /// # Errors
    /// The level is invalid, or logging is already set up.
    pub fn start(
        style: LogFormat,
        level: &str,
        member: &str,
        fields: &BTreeMap<String, String>,
    ) -> Result<Self, Error> {
        let epoch = Arc::new(AtomicU64::new(0));
        let (filter, handle) = reload::Layer::new(parse_level(level)?);
        let lines = LineFormatter {
            style,
            member: member.to_owned(),
            extra_fields: fields.clone().into_iter().collect(),
            epoch: Arc::clone(&epoch),
        };
        let (recent, files) = (Recent::default(), Files::default());
        let (recent_writer, file_writer) = (recent.clone(), files.clone());
        let extra_writers = (move || recent_writer.clone()).and(move || file_writer.clone());
        let layer = tracing_subscriber::fmt::layer()
            .event_format(lines)
            .with_writer(super::journal::Stderr.and(extra_writers));
        tracing_subscriber::registry()
            .with(filter)
            .with(layer)
            .try_init()
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        Ok(Self {
            filter: handle,
            epoch,
            recent,
            files,
        })
    }

    /// Also writes to files in `directory`, rotated daily (UTC), keeping the latest `keep`. Call it
    /// after dropping privileges, as the user that will create the later files.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn write_files(&self, directory: &Path, keep: u32) -> Result<(), Error> {
        let appender = RollingFileAppender::builder()
            .rotation(Rotation::DAILY)
            .filename_prefix("clusterd")
            .filename_suffix("log")
            .max_log_files(keep as usize)
            .build(directory)?;
        // Only the first call has an effect.
        let _ = self.files.0.set(tracing_appender::non_blocking(appender));
        Ok(())
    }

    /// The recent log lines; `None` while a line is being written.
    pub fn recent(&self) -> Option<String> {
        self.recent.text()
    }

    /// Changes the log level.
    ///
    /// # Errors
    /// The level is invalid; nothing changed.
    pub fn set_level(&self, level: &str) -> Result<(), Error> {
        let filter = parse_level(level)?;
        self.filter
            .reload(filter)
            .map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Sets the epoch included in subsequent lines.
    pub fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::Relaxed);
    }
}

/// Parses a bare level, which also silences noisy libraries, or a list of directives, which is used
/// as given.
fn parse_level(level: &str) -> Result<EnvFilter, Error> {
    let level = level.trim();
    let bad = || Error::BadLevel(level.to_owned());
    if level.is_empty() {
        return Err(bad());
    }
    if !level.contains([',', '=']) {
        level
            .parse::<tracing::level_filters::LevelFilter>()
            .map_err(|_| bad())?;
    }
    let is_bare = matches!(level, "error" | "warn" | "info" | "debug");
    let directives = if is_bare {
        format!("{level},{QUIET}")
    } else {
        with_postgres_directives(level)
    };
    EnvFilter::builder().parse(directives).map_err(|_| bad())
}

/// Repeats for [`POSTGRES_CRATE`] each directive that covers [`POSTGRES_TARGET`] or a part of it.
fn with_postgres_directives(directives: &str) -> String {
    let mut added = Vec::new();
    for directive in directives.split(',').map(str::trim) {
        let end = directive.find(['[', '=']).unwrap_or(directive.len());
        let (target, rest) = directive.split_at(end);
        let whole = (end > 0 && POSTGRES_TARGET.starts_with(target)).then_some("");
        if let Some(module) = target.strip_prefix(POSTGRES_TARGET).or(whole) {
            added.push((end, format!("{POSTGRES_CRATE}{module}{rest},")));
        }
    }
    // Of two directives with the same target the later wins, so the more specific must come last.
    added.sort_by_key(|(length, _)| *length);
    added.into_iter().map(|(_, text)| text).collect::<String>() + directives
}

/// Prints an error to stderr without the logging system, which may not be set up.
pub fn print_error(error: impl fmt::Display) {
    let line = escape(&format!("clusterd: {error}\n"));
    // There is nowhere to report a failure.
    let _ = journal::write(Priority::Error, line.as_bytes());
}

/// Formats one event.
struct LineFormatter {
    style: LogFormat,
    member: String,
    extra_fields: Vec<(String, String)>,
    epoch: Arc<AtomicU64>,
}

/// The fields of one event, in order.
#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(&'static str, serde_json::Value)>,
}

impl Fields {
    /// Errors from PostgreSQL may quote the value of a parameter.
    fn mask_secrets(&mut self) {
        self.message = mask_message(&self.message);
        for (_, value) in &mut self.others {
            if let serde_json::Value::String(text) = value {
                *text = mask_message(text);
            }
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "message" => self.message = text,
            name => self.others.push((name, text.into())),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name => self.others.push((name, value.into())),
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.others.push((field.name(), value.into()));
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.others.push((field.name(), error_chain(value).into()));
    }
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    N: for<'writer> FormatFields<'writer> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        fields.mask_secrets();
        let has_field = |name: &str| fields.others.iter().any(|(other, _)| *other == name);
        let mut context_fields: Vec<(&str, serde_json::Value)> = Vec::new();
        if !has_field("member") {
            context_fields.push(("member", serde_json::Value::from(self.member.as_str())));
        }
        if !has_field("epoch") {
            context_fields.push(("epoch", self.epoch.load(Ordering::Relaxed).into()));
        }
        for (name, value) in self
            .extra_fields
            .iter()
            .filter(|(name, _)| !has_field(name))
        {
            context_fields.push((name, value.as_str().into()));
        }
        let spans = spans_of(context);
        if !spans.is_empty() {
            context_fields.push(("span", spans.into()));
        }
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let line = Line {
            time: &time,
            event,
            fields: &fields,
            context: &context_fields,
        };
        let mut text = String::new();
        match self.style {
            LogFormat::Text => line.write_text(&mut Writer::new(&mut text))?,
            LogFormat::Json => line.write_json(&mut Writer::new(&mut text))?,
        }
        writer.write_str(&escape(&text))
    }
}

/// The spans around an event, outermost first, as `name{fields}:name{fields}`.
fn spans_of<S, N>(context: &FmtContext<'_, S, N>) -> String
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    N: for<'writer> FormatFields<'writer> + 'static,
{
    let mut spans = Vec::new();
    if let Some(scope) = context.event_scope() {
        for span in scope.from_root() {
            let extensions = span.extensions();
            let fields = extensions
                .get::<FormattedFields<N>>()
                .map(|f| f.fields.clone());
            match fields.filter(|fields| !fields.is_empty()) {
                Some(fields) => spans.push(format!("{}{{{fields}}}", span.name())),
                None => spans.push(span.name().to_owned()),
            }
        }
    }
    spans.join(":")
}

/// One line about to be written.
struct Line<'a> {
    time: &'a str,
    event: &'a Event<'a>,
    fields: &'a Fields,
    context: &'a [(&'a str, serde_json::Value)],
}

impl Line<'_> {
    fn target(&self) -> String {
        let target = self.event.metadata().target();
        target.replacen(POSTGRES_CRATE, POSTGRES_TARGET, 1)
    }

    fn all(&self) -> impl Iterator<Item = (&str, &serde_json::Value)> {
        let own = self
            .fields
            .others
            .iter()
            .map(|(name, value)| (*name, value));
        own.chain(self.context.iter().map(|(name, value)| (*name, value)))
    }

    fn write_text(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let meta = self.event.metadata();
        write!(
            writer,
            "{} {:>5} {}: ",
            self.time,
            meta.level(),
            self.target()
        )?;
        // Keep each event on one line, even if it contains a subprocess's output.
        write!(writer, "{}", self.fields.message.replace('\n', "\\n"))?;
        for (name, value) in self.all() {
            match value {
                serde_json::Value::String(text) if is_word(text) => {
                    write!(writer, " {name}={text}")?
                }
                other => write!(writer, " {name}={other}")?,
            }
        }
        writeln!(writer)
    }

    fn write_json(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let meta = self.event.metadata();
        let mut object = serde_json::Map::new();
        object.insert("time".to_owned(), self.time.into());
        object.insert("level".to_owned(), meta.level().as_str().into());
        object.insert("target".to_owned(), self.target().into());
        object.insert("message".to_owned(), self.fields.message.as_str().into());
        for (name, value) in self.all() {
            object.insert(name.to_owned(), value.clone());
        }
        writeln!(writer, "{}", serde_json::Value::Object(object))
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '"')
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn logged(style: LogFormat, write: impl FnOnce(&Telemetry)) -> String {
        let sink = Sink::default();
        let epoch = Arc::new(AtomicU64::new(0));
        let (filter, handle) = reload::Layer::new(parse_level("info").expect("a level"));
        let writer = sink.clone();
        let layer = tracing_subscriber::fmt::layer()
            .event_format(LineFormatter {
                style,
                member: "n1".into(),
                extra_fields: vec![("site".into(), "east".into())],
                epoch: Arc::clone(&epoch),
            })
            .with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry().with(filter).with(layer);
        let telemetry = Telemetry {
            filter: handle,
            epoch,
            recent: Recent::default(),
            files: Files::default(),
        };
        tracing::subscriber::with_default(subscriber, || write(&telemetry));
        let bytes = sink.0.lock().clone();
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn a_json_line_carries_member_epoch_and_every_field() {
        let text = logged(LogFormat::Json, |telemetry| {
            telemetry.set_epoch(7);
            tracing::warn!(
                reason = "primary-silent",
                waited_ms = 12_u64,
                "revoking\nnow"
            );
        });
        let line: serde_json::Value = serde_json::from_str(&text).expect("one JSON object");
        assert_eq!(line["member"], "n1");
        assert_eq!(line["site"], "east");
        assert_eq!(line["epoch"], 7);
        assert_eq!(line["reason"], "primary-silent");
        assert_eq!(line["waited_ms"], 12);
        assert_eq!(line["level"], "WARN");
        assert_eq!(line["message"], "revoking\nnow");
    }

    #[test]
    fn a_text_line_stays_one_line() {
        let text = logged(LogFormat::Text, |_| {
            tracing::info!(why = "a b", epoch = 3_u64, "one\ntwo")
        });
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(
            text.ends_with("one\\ntwo why=\"a b\" epoch=3 member=n1 site=east\n"),
            "{text}"
        );
    }

    #[test]
    fn the_postgres_crate_logs_as_a_module_of_the_daemon() {
        for (filter, is_shown) in [
            ("debug", true),
            ("clusterd=debug", true),
            ("info,clusterd", true),
            ("info,clusterd::postgres=debug", true),
            ("clusterd::postgres::wal=debug", true),
            ("clusterd::postgres=debug,clusterd=off", true),
            ("clusterd::postgres=info,clusterd=debug", false),
            ("debug,clusterd=info", false),
            ("clusterd::postgres::conf=debug", false),
            ("clusterd::raft=debug", false),
        ] {
            let text = logged(LogFormat::Text, |telemetry| {
                telemetry.set_level(filter).expect("a filter");
                tracing::debug!(target: concat!("cluster_postgres", "::wal"), "read");
            });
            let found = text.contains(" clusterd::postgres::wal: read");
            assert_eq!(found, is_shown, "{filter}: {text}");
        }
    }

    #[test]
    fn log_level_changes_at_runtime() {
        let text = logged(LogFormat::Text, |telemetry| {
            tracing::debug!("before");
            telemetry.set_level("debug").expect("a level");
            tracing::debug!("after");
            telemetry.set_level("error").expect("a level");
            tracing::info!("later");
            assert!(telemetry.set_level("loud").is_err());
            assert!(telemetry.set_level("a=b=c").is_err());
        });
        assert!(text.contains("after") && !text.contains("before") && !text.contains("later"));
    }

    #[test]
    fn buffer_keeps_only_the_newest_lines() {
        let mut recent = Recent::default();
        let line = vec![b'x'; 1000];
        for number in 0..1000 {
            let line = [format!("{number} ").as_bytes(), &line[..], b"\n"].concat();
            recent.write_all(&line).expect("never fails");
        }
        let text = recent.text().expect("buffer is not locked");
        assert!(text.len() <= RECENT_BYTES && text.len() > RECENT_BYTES - 2000);
        assert!(
            text.lines()
                .last()
                .is_some_and(|last| last.starts_with("999 "))
        );
        let held = recent.0.lock();
        assert_eq!(recent.text(), None, "reading must not block");
        drop(held);
    }

    #[test]
    fn logs_to_files_once_directory_is_set_and_keeps_newest() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for day in ["2026-01-01", "2026-01-02"] {
            let old = dir.path().join(format!("clusterd.{day}.log"));
            std::fs::write(old, "old").expect("written");
        }
        logged(LogFormat::Text, |telemetry| {
            let mut files = telemetry.files.clone();
            files.write_all(b"before\n").expect("never fails");
            telemetry.write_files(dir.path(), 2).expect("writable");
            files.write_all(b"after\n").expect("never fails");
        });
        // The writer flushes and stops when the last handle is dropped.
        let files = std::fs::read_dir(dir.path()).expect("readable");
        let mut names: Vec<_> = files.flatten().map(|file| file.path()).collect();
        names.sort();
        assert_eq!(names.len(), 2, "{names:?}");
        let newest = std::fs::read_to_string(&names[1]).expect("readable");
        assert_eq!(newest, "after\n");
    }

    #[test]
    fn an_error_is_printed_with_its_causes() {
        #[derive(Debug, thiserror::Error)]
        #[error("could not start")]
        struct Outer(#[source] std::io::Error);
        let error = Outer(std::io::Error::other("disk on fire"));
        assert_eq!(error_chain(&error), "could not start: disk on fire");
    }
}
