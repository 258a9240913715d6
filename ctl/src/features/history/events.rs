//! `events`: streams the cluster history.
//!
//! After a disconnect the stream resumes on any member after the last event seen, so events are
//! neither lost nor duplicated.

use std::ops::ControlFlow;
use std::time::Duration;

use cluster_core::features::history::display::Content;
use cluster_proto::json::{embedded, extend, format_lsn};
use cluster_proto::v1;
use cluster_proto::v1::events_client::EventsClient;
use cluster_proto::v1::follow_events_reply::Told;
use serde_json::json;
use tonic::Streaming;

use super::args::Events;
use super::story::{self, Row, Story};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::Format;
use crate::output::{Align, Report, wide_table, write_chunk};
use crate::units::format_timestamp;

/// Delay before reconnecting.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a member to open the stream and, without `--follow`, to send each event.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

const COLUMNS: [(&str, Align); 9] = [
    ("Index", Align::Right),
    ("Time", Align::Left),
    ("Epoch", Align::Right),
    ("What", Align::Left),
    ("Member", Align::Left),
    ("TL", Align::Right),
    ("LSN", Align::Right),
    ("Reason", Align::Left),
    ("Who", Align::Left),
];

/// Prints the events.
///
/// # Errors
/// No member responds. With `--follow`, only the first connection can fail this way.
pub async fn run(context: &Context, args: Events) -> Result<(), CliError> {
    let mut reader = Reader {
        context,
        args,
        seen: args.after,
        needs_header: true,
        story: (!args.verbose && context.global.output == Format::Table)
            .then(|| Story::since(args.since)),
    };
    if !args.follow {
        return reader.print_existing().await;
    }
    // Retry only after a first successful connection.
    let mut connection = Ok(reader.open_any().await?);
    loop {
        let error = match connection {
            Ok((address, stream)) => match reader.follow(&address, stream).await? {
                ControlFlow::Continue(error) => error,
                ControlFlow::Break(()) => return Ok(()),
            },
            Err(error) => error,
        };
        eprintln!(
            "clusterctl: {}; reconnecting to resume after the last event",
            error.message
        );
        tokio::time::sleep(RECONNECT_INTERVAL).await;
        connection = reader.open_any().await;
    }
}

/// The cells of a row. Tables show the event's message as the reason; TSV has the stored reason.
fn cells(event: &v1::Event, reason: &str) -> Vec<String> {
    vec![
        event.index.to_string(),
        format_timestamp(event.at_unix_ms),
        event.epoch.to_string(),
        event.what.clone(),
        event.member.clone(),
        event
            .timeline
            .map(|timeline| timeline.to_string())
            .unwrap_or_default(),
        event.lsn.map(format_lsn).unwrap_or_default(),
        reason.to_owned(),
        event.who.clone(),
    ]
}

struct Reader<'a> {
    context: &'a Context,
    args: Events,
    /// Index of the last event shown.
    seen: Option<u64>,
    /// Whether the header row has yet to be written.
    needs_header: bool,
    /// Set if only the changes that matter are shown.
    story: Option<Story>,
}

impl Reader<'_> {
    /// Prints the existing events as one document.
    async fn print_existing(&mut self) -> Result<(), CliError> {
        let (_, mut stream) = self.open_any().await?;
        let mut events = Vec::new();
        loop {
            let next = tokio::time::timeout(RESPONSE_TIMEOUT, stream.message()).await;
            let next = next
                .map_err(|_| CliError::new(ExitKind::TimedOut, "the member stopped responding"))?;
            match next.map_err(|status| CliError::from_status(&status))? {
                Some(reply) => events.extend(self.take(reply)),
                None => break,
            }
        }
        let (shown, rows): (Vec<_>, Vec<_>) = events
            .iter()
            .map(|event| (cells(event, &message(event)), cells(event, &event.reason)))
            .unzip();
        let paint = self.context.paint;
        let limit = self.args.after.map_or(self.args.limit, |_| 0);
        let human = match &mut self.story {
            Some(reader) => {
                let short = events.iter().filter_map(|event| short_row(reader, event));
                story::render(short.collect(), events.len(), limit, paint)
            }
            None => wide_table("", &COLUMNS, &shown, paint),
        };
        let names = COLUMNS.iter().map(|(name, _)| (*name).to_owned()).collect();
        self.context.write(&Report {
            human,
            data: events.iter().map(document).collect(),
            rows: [vec![names], rows].concat(),
        })
    }

    /// Prints events until the stream ends (`Continue`, with the cause) or stdout is closed
    /// (`Break`).
    async fn follow(
        &mut self,
        address: &str,
        mut stream: Streaming<v1::FollowEventsReply>,
    ) -> Result<ControlFlow<(), CliError>, CliError> {
        let ended = |error| Ok(ControlFlow::Continue(error));
        loop {
            match stream.message().await {
                Ok(Some(reply)) => {
                    if let Some(event) = self.take(reply)
                        && self.write(&event)?.is_break()
                    {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                Ok(None) => {
                    let text = format!("{address} closed the stream");
                    return ended(CliError::new(ExitKind::Unreachable, text));
                }
                Err(status) => {
                    let error = CliError::from_status(&status);
                    return ended(CliError::new(
                        error.kind,
                        format!("{address}: {}", error.message),
                    ));
                }
            }
        }
    }

    /// Returns the event unless it has already been shown. Reports a gap on stderr.
    fn take(&mut self, reply: v1::FollowEventsReply) -> Option<v1::Event> {
        match reply.told? {
            Told::Event(event) if self.seen.is_some_and(|seen| event.index <= seen) => None,
            Told::Event(event) => {
                self.seen = Some(event.index);
                Some(event)
            }
            Told::Forgotten(gap) => {
                eprintln!(
                    "clusterctl: events between {} and {} may be missing: they are no longer \
                     retained",
                    gap.after, gap.oldest
                );
                None
            }
        }
    }

    fn write(&mut self, event: &v1::Event) -> Result<ControlFlow<()>, CliError> {
        if let Some(reader) = &mut self.story {
            let line = short_row(reader, event).map(|row| row.line());
            return write_chunk(&line.unwrap_or_default());
        }
        if event.at_unix_ms < self.args.since {
            return Ok(ControlFlow::Continue(()));
        }
        let format = self.context.global.output;
        let cells = cells(event, &event.reason);
        let names = COLUMNS.iter().map(|(name, _)| (*name).to_owned()).collect();
        let rows = if std::mem::take(&mut self.needs_header) {
            vec![names, cells]
        } else {
            vec![cells]
        };
        let data = document(event);
        match format {
            Format::Table => write_chunk(&format_line(event)),
            // One object per line, because an endless stream cannot be a single document.
            Format::Json => write_chunk(&format!("{data}\n")),
            Format::Yaml => {
                let text = serde_yaml_ng::to_string(&data).map_err(CliError::unexpected)?;
                write_chunk(&format!("---\n{text}"))
            }
            Format::Tsv => {
                let human = String::new();
                write_chunk(&Report { human, data, rows }.text(format)?)
            }
        }
    }

    /// Opens the stream on the first member that accepts it.
    async fn open_any(&self) -> Result<(String, Streaming<v1::FollowEventsReply>), CliError> {
        let mut failures = Vec::new();
        for address in &self.context.client.best_first().await? {
            match self.open_stream(address).await {
                Ok(stream) => return Ok((address.clone(), stream)),
                Err(error) if error.kind == ExitKind::Usage => return Err(error),
                Err(error) => failures.push(error),
            }
        }
        let what = "could not stream events from any member";
        Err(CliError::of_all_members(what, &failures))
    }

    async fn open_stream(
        &self,
        address: &str,
    ) -> Result<Streaming<v1::FollowEventsReply>, CliError> {
        let channel = self.context.client.channel(address).await?;
        let request = v1::FollowEventsRequest {
            after: self.seen,
            // In the short table, the limit counts the rows that are shown.
            newest: if self.story.is_some() && !self.args.follow {
                0
            } else {
                self.args.limit
            },
            stops_at_end: !self.args.follow,
        };
        let mut client = EventsClient::new(channel);
        let opened = tokio::time::timeout(RESPONSE_TIMEOUT, client.follow(request)).await;
        let error = match opened {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => CliError::from_status(&status),
            Err(_) => CliError::new(ExitKind::Unreachable, "connected, but no response"),
        };
        Err(CliError::new(
            error.kind,
            format!("{address}: {}", error.message),
        ))
    }
}

/// Names the operator, unless the reason does.
fn actor_suffix(event: &v1::Event) -> String {
    match event.who.as_str() {
        "cluster" => String::new(),
        who if event.reason.contains(who) => String::new(),
        who => format!(" (by {who})"),
    }
}

fn short_row(reader: &mut Story, event: &v1::Event) -> Option<Row> {
    let mut row = reader.row(&v1::HistoryEntry {
        at_unix_ms: event.at_unix_ms,
        epoch: event.epoch,
        what: event.what.clone(),
        member: event.member.clone(),
        reason: event.reason.clone(),
        detail: event.detail.clone(),
        ..v1::HistoryEntry::default()
    })?;
    row.text += &actor_suffix(event);
    Some(row)
}

/// Formats an event as one line. Column widths of a table cannot be computed for a stream.
fn format_line(event: &v1::Event) -> String {
    let by = actor_suffix(event);
    let member = &event.member;
    format!(
        "{}  epoch {:<4} {:<14} {:<12} {}{by}\n",
        format_timestamp(event.at_unix_ms),
        event.epoch,
        event.what,
        member,
        message(event)
    )
}

fn message(event: &v1::Event) -> String {
    Content::new(&event.what, embedded(&event.detail), &event.reason).message()
}

/// `GET /events` has `time` in ISO 8601 in place of `at`.
fn document(event: &v1::Event) -> serde_json::Value {
    let at = format_timestamp(event.at_unix_ms);
    extend(event, json!({ "at": at, "message": message(event) }))
}
