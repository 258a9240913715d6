//! `events`: streams the cluster history.
//!
//! After a disconnect the stream resumes on any member after the last event seen, so events are
//! neither lost nor duplicated.

use std::ops::ControlFlow;
use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::events_client::EventsClient;
use cluster_proto::v1::follow_events_reply::Told;
use tonic::{Code, Status, Streaming};

use super::Context;
use crate::args::{Events, Format};
use crate::exit::{Kind, Stop};
use crate::output::{Align, Report, part, table};
use crate::view::EventView;

/// Delay before reconnecting.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for a member to open the stream and, without `--follow`, to send each event.
const BEGIN_LIMIT: Duration = Duration::from_secs(3);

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
pub async fn run(context: &Context, args: Events) -> Result<(), Stop> {
    let mut reader = Reader {
        context,
        args,
        seen: args.after,
        heading: true,
    };
    if !args.follow {
        return reader.once().await;
    }
    // Retry only after a first successful connection.
    let mut connection = Ok(reader.any().await?);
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
            error.text
        );
        tokio::time::sleep(PAUSE).await;
        connection = reader.any().await;
    }
}

fn cells(event: &EventView) -> Vec<String> {
    vec![
        event.index.to_string(),
        event.at.clone(),
        event.epoch.to_string(),
        event.what.clone(),
        event.member.clone().unwrap_or_default(),
        event
            .timeline
            .map(|timeline| timeline.to_string())
            .unwrap_or_default(),
        event.lsn.clone().unwrap_or_default(),
        event.reason.clone(),
        event.who.clone(),
    ]
}

struct Reader<'a> {
    context: &'a Context,
    args: Events,
    /// Index of the last event shown.
    seen: Option<u64>,
    /// Whether the header row has yet to be written.
    heading: bool,
}

impl Reader<'_> {
    /// Prints the existing events as one document.
    async fn once(&mut self) -> Result<(), Stop> {
        let (_, mut stream) = self.any().await?;
        let mut events = Vec::new();
        loop {
            let next = tokio::time::timeout(BEGIN_LIMIT, stream.message()).await;
            let next =
                next.map_err(|_| Stop::new(Kind::TimedOut, "the member stopped responding"))?;
            match next.map_err(|status| Stop::from_status(&status))? {
                Some(reply) => events.extend(self.take(reply)),
                None => break,
            }
        }
        let rows: Vec<Vec<String>> = events.iter().map(cells).collect();
        let human = table("", &COLUMNS, &rows, self.context.paint);
        let names = COLUMNS.iter().map(|(name, _)| (*name).to_owned()).collect();
        self.context.write(&Report {
            human,
            data: serde_json::to_value(&events).unwrap_or_default(),
            rows: [vec![names], rows].concat(),
        })
    }

    /// Prints events until the stream ends (`Continue`, with the cause) or stdout is closed
    /// (`Break`).
    async fn follow(
        &mut self,
        address: &str,
        mut stream: Streaming<v1::FollowEventsReply>,
    ) -> Result<ControlFlow<(), Stop>, Stop> {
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
                    return ended(Stop::new(Kind::Unreachable, text));
                }
                Err(status) => {
                    let error = Stop::from_status(&status);
                    return ended(Stop::new(error.kind, format!("{address}: {}", error.text)));
                }
            }
        }
    }

    /// Returns the event unless it has already been shown. Reports a gap on stderr.
    fn take(&mut self, reply: v1::FollowEventsReply) -> Option<EventView> {
        match reply.told? {
            Told::Event(event) if self.seen.is_some_and(|seen| event.index <= seen) => None,
            Told::Event(event) => {
                self.seen = Some(event.index);
                Some(EventView::from(&event))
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

    fn write(&mut self, event: &EventView) -> Result<ControlFlow<()>, Stop> {
        let format = self.context.global.output;
        let cells = cells(event);
        let names = COLUMNS.iter().map(|(name, _)| (*name).to_owned()).collect();
        let rows = match std::mem::take(&mut self.heading) {
            true => vec![names, cells],
            false => vec![cells],
        };
        let data = serde_json::to_value(event).unwrap_or_default();
        match format {
            Format::Table => part(&human(event)),
            // One object per line, because an endless stream cannot be a single document.
            Format::Json => part(&format!("{data}\n")),
            Format::Yaml => {
                let text = serde_yaml_ng::to_string(&data).map_err(Stop::unexpected)?;
                part(&format!("---\n{text}"))
            }
            Format::Tsv => {
                let human = String::new();
                part(&Report { human, data, rows }.text(format)?)
            }
        }
    }

    /// Opens the stream on the first member that accepts it.
    async fn any(&self) -> Result<(String, Streaming<v1::FollowEventsReply>), Stop> {
        let mut failures = Vec::new();
        for address in &self.context.client.best_first().await? {
            match self.ask(address).await {
                Ok(stream) => return Ok((address.clone(), stream)),
                Err(error) if error.kind == Kind::Usage => return Err(error),
                Err(error) => failures.push(error.text),
            }
        }
        let text = format!(
            "could not stream events from any member ({})",
            failures.join("; ")
        );
        Err(Stop::new(Kind::Unreachable, text))
    }

    async fn ask(&self, address: &str) -> Result<Streaming<v1::FollowEventsReply>, Stop> {
        let channel = self.context.client.channel(address).await?;
        let request = v1::FollowEventsRequest {
            after: self.seen,
            newest: self.args.limit,
            stops_at_end: !self.args.follow,
        };
        let mut client = EventsClient::new(channel);
        let opened = tokio::time::timeout(BEGIN_LIMIT, client.follow(request)).await;
        let unreachable = |text: &str| Stop::new(Kind::Unreachable, format!("{address}: {text}"));
        match opened {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(unreachable(&said(&status))),
            Err(_) => Err(unreachable("connected, but no response")),
        }
    }
}

fn said(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => "this version of clusterd does not support events".to_owned(),
        _ => Stop::from_status(status).text,
    }
}

/// Formats an event as one line. Column widths of a table cannot be computed for a stream.
fn human(event: &EventView) -> String {
    let by = match event.who.as_str() {
        "cluster" => String::new(),
        who if event.reason.contains(who) => String::new(),
        who => format!(" (by {who})"),
    };
    let member = event.member.as_deref().unwrap_or("");
    format!(
        "{}  epoch {:<4} {:<14} {:<12} {}{by}\n",
        event.at, event.epoch, event.what, member, event.reason
    )
}
