//! Encodes cluster events as server-sent events for `/events`.

use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse;
use cluster_proto::v1::follow_events_reply::Told;
use futures_util::{Stream, StreamExt as _};
use serde_json::{Value, json};

use crate::status::events;
use crate::status::events::Events;

/// Interval between keep-alive messages on an idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Converts the stream to server-sent events. History events are unnamed and use their index as the
/// id; `forgotten` and `dropped` are named events.
pub(crate) fn server_sent(
    events: Events,
) -> sse::Sse<sse::KeepAliveStream<impl Stream<Item = Result<sse::Event, Infallible>>>> {
    let lines = events.map(|item| {
        let named =
            |name: &str, data: Value| sse::Event::default().event(name).data(data.to_string());
        Ok(match item {
            Ok(Told::Event(event)) => sse::Event::default()
                .id(event.index.to_string())
                .data(events::json(&event).to_string()),
            Ok(Told::Forgotten(gap)) => named("forgotten", json!(gap)),
            Err(reason) => named("dropped", json!({ "why": reason.to_string() })),
        })
    });
    let keep_alive = sse::KeepAlive::new()
        .interval(KEEP_ALIVE_INTERVAL)
        .text("alive");
    sse::Sse::new(lines).keep_alive(keep_alive)
}
