//! The task behind a `Guard` handle: owns the socket and reconnects automatically.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use clusterd_guard::protocol::{
    Answer, Event, GuardLine, LINE_LIMIT, Outcome, Request, RequestLine, VERSION,
};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use super::{Call, Error, GuardState, QUEUE};

/// Delay before reconnecting.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Interval at which the guard's status is polled when no caller has requested it.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// The task behind a `Guard`.
pub(super) struct Link {
    pub(super) socket: PathBuf,
    pub(super) queue: mpsc::Receiver<Call>,
    pub(super) publish: watch::Sender<GuardState>,
    pub(super) events: broadcast::Sender<Event>,
}

/// One connection's unanswered requests.
#[derive(Default)]
struct Pending {
    next_id: u64,
    callers: HashMap<u64, oneshot::Sender<Result<Answer, Error>>>,
}

impl Link {
    pub(super) async fn run(mut self) {
        loop {
            if let Ok(stream) = UnixStream::connect(&self.socket).await
                && self.serve(stream).await == ConnectionEnd::HandlesDropped
            {
                return;
            }
            self.publish.send_modify(|state| state.is_connected = false);
            if self.queue.is_closed() && self.queue.is_empty() {
                return;
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Serves one connection until it breaks. Waiting callers then get `Disconnected`, because
    /// their senders are dropped.
    async fn serve(&mut self, stream: UnixStream) -> ConnectionEnd {
        let (read, mut write) = stream.into_split();
        // Read in a separate task, so that a new request cannot cancel a partly read line.
        let (lines, mut received) = mpsc::channel(QUEUE);
        let reader = tokio::spawn(read_lines(read, lines));
        let mut pending = Pending::default();
        let mut tick = crate::sys::timers::interval(STATUS_INTERVAL);
        let mut is_alive = pending
            .send(&mut write, Request::Hello { version: VERSION }, None)
            .await
            && pending.send(&mut write, Request::Subscribe, None).await;
        let mut served = ConnectionEnd::Broken;
        while is_alive {
            tokio::select! {
                line = received.recv() => match line {
                    Some(GuardLine::Answer { id, outcome }) => self.handle_answer(&mut pending, id, outcome),
                    Some(GuardLine::Event(event)) => {
                        // Having no subscribers is not an error.
                        let _ = self.events.send(event);
                        is_alive = pending.send(&mut write, Request::Status, None).await;
                    }
                    None => is_alive = false,
                },
                call = self.queue.recv() => match call {
                    // The caller timed out, so the request must not be executed without its
                    // knowledge.
                    Some(call) if call.answer.is_closed() => {}
                    Some(call) => {
                        if call.request == Request::Status {
                            tick.reset();
                        }
                        is_alive = pending.send(&mut write, call.request, Some(call.answer)).await;
                    }
                    None => {
                        served = ConnectionEnd::HandlesDropped;
                        is_alive = false;
                    }
                },
                _ = tick.tick() => is_alive = pending.send(&mut write, Request::Status, None).await,
            }
        }
        reader.abort();
        served
    }

    fn handle_answer(&self, pending: &mut Pending, id: Option<u64>, outcome: Outcome) {
        match &outcome {
            Outcome::Done(Answer::Hello(hello)) => self.publish.send_modify(|state| {
                state.is_connected = true;
                state.status = Some(hello.status.clone());
                state.hello = Some((**hello).clone());
            }),
            Outcome::Done(Answer::Status(status)) => self.publish.send_modify(|state| {
                state.status = Some((**status).clone());
            }),
            Outcome::Done(_) => {}
            Outcome::Refused(refusal) => {
                tracing::debug!(reason = %refusal, "the guard refused a request");
            }
        }
        let caller = id.and_then(|id| pending.callers.remove(&id));
        if let Some(caller) = caller {
            // The caller may have timed out.
            let _ = caller.send(match outcome {
                Outcome::Done(answer) => Ok(answer),
                Outcome::Refused(refusal) => Err(Error::Refused(refusal)),
            });
        }
    }
}

#[derive(PartialEq, Eq)]
enum ConnectionEnd {
    /// The connection broke.
    Broken,
    /// Every handle was dropped.
    HandlesDropped,
}

impl Pending {
    /// Sends a request. Returns false if the connection is broken.
    pub(super) async fn send(
        &mut self,
        write: &mut OwnedWriteHalf,
        request: Request,
        caller: Option<oneshot::Sender<Result<Answer, Error>>>,
    ) -> bool {
        self.next_id += 1;
        let id = self.next_id;
        let mut text = match serde_json::to_vec(&RequestLine { id, request }) {
            Ok(text) if text.len() < LINE_LIMIT => text,
            Ok(text) => {
                let message = format!("a request of {} bytes is too long", text.len());
                return fail_locally(caller, message);
            }
            Err(error) => return fail_locally(caller, error.to_string()),
        };
        text.push(b'\n');
        if let Some(caller) = caller {
            self.callers.insert(id, caller);
        }
        write.write_all(&text).await.is_ok()
    }
}

fn fail_locally(caller: Option<oneshot::Sender<Result<Answer, Error>>>, message: String) -> bool {
    if let Some(caller) = caller {
        let _ = caller.send(Err(Error::Unexpected(message)));
    }
    true
}

async fn read_lines(read: OwnedReadHalf, lines: mpsc::Sender<GuardLine>) {
    let mut read = BufReader::new(read).lines();
    while let Ok(Some(text)) = read.next_line().await {
        match serde_json::from_str(&text) {
            Ok(line) => {
                if lines.send(line).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "could not parse a message from the guard");
                return;
            }
        }
    }
}
