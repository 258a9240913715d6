//! Encodes cluster events as server-sent events for `/events`.

use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse;
use cluster_proto::v1::follow_events_reply::Told;
use futures_util::{Stream, StreamExt as _};
use serde_json::{Value, json};

use super::events::{self, Events};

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

#[cfg(test)]
mod tests {
    use cluster_proto::v1;

    use super::*;
    use cluster_core::base::timestamp::timestamp_iso;

    #[test]
    fn events_and_gaps_keep_their_released_form() {
        let expected = json!({
            "index": 0, "time": timestamp_iso(0), "at_unix_ms": 0, "epoch": 0, "what": "",
            "member": null, "timeline": null, "lsn": null, "reason": "", "message": "", "who": "",
            "outcome": null,
        });
        assert_eq!(events::json(&v1::Event::default()), expected);
        let gap = v1::Forgotten {
            after: 1,
            oldest: 2,
        };
        assert_eq!(json!(gap), json!({ "after": 1, "oldest": 2 }));
    }
}
