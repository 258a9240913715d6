//! A long-lived gRPC stream to each peer that carries all appends and their replies.
//!
//! A separate RPC per heartbeat costs the leader five times as many writes and wake-ups. Messages
//! are never retried: one whose stream ends has failed, and the next opens a new stream.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::raft_client::RaftClient;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Streaming};

use crate::peer::handshake;
use crate::sys::secret::{Call, ClusterSecret};

/// The maximum number of messages queued for one peer. A leader normally has two in flight;
/// messages to a slow peer must fail instead of piling up.
const QUEUE_DEPTH: usize = 64;

/// An idle stream is closed after one to two of these intervals. A former leader has nothing to
/// send, and an open stream is pinged every election timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The sequence number of a message that needs no reply.
pub const NO_REPLY: u64 = 0;

/// The method name that a stream is signed for.
pub const METHOD: &str = "AppendStream";

type Answer = io::Result<v1::RaftReply>;
type OpenStream = (
    mpsc::Sender<v1::AppendStreamRequest>,
    Streaming<v1::AppendStreamReply>,
);

/// The parameters for opening a stream.
pub struct StreamTarget {
    /// The channel to the peer.
    pub channel: Channel,
    /// The peer's address.
    pub address: String,
    /// The cluster secret.
    pub secret: ClusterSecret,
}

/// This process's append streams: one per node and address, opened on first use.
#[derive(Debug, Default)]
pub struct AppendStreams {
    known: Mutex<BTreeMap<(u64, String), AppendStream>>,
}

impl AppendStreams {
    /// The stream to `target` at `address`.
    pub fn to(
        &self,
        target: u64,
        address: &str,
        opening: impl FnOnce() -> StreamTarget,
    ) -> AppendStream {
        let mut known = self.known.lock();
        known
            .entry((target, address.to_owned()))
            .or_insert_with(|| AppendStream::start(opening()))
            .clone()
    }
}

/// A queued message and the channel for its reply, if one is expected.
struct QueuedMessage {
    request: v1::RaftRequest,
    answer: Option<oneshot::Sender<Answer>>,
}

/// A handle to one stream. Clones share their state.
#[derive(Clone, Debug)]
pub struct AppendStream {
    queue: mpsc::Sender<QueuedMessage>,
}

impl AppendStream {
    fn start(opening: StreamTarget) -> AppendStream {
        let (queue, inbox) = mpsc::channel(QUEUE_DEPTH);
        let task = StreamTask {
            target: opening,
            waiting: BTreeMap::new(),
            next: 1,
        };
        tokio::spawn(task.run(inbox));
        AppendStream { queue }
    }

    /// Sends a message and waits for its reply. The caller applies the timeout.
    ///
    /// # Errors
    ///
    /// The stream could not be opened, is full, or ended before the reply.
    pub async fn send(&self, request: v1::RaftRequest) -> Answer {
        let (answer, answered) = oneshot::channel();
        let answer = Some(answer);
        self.queue
            .try_send(QueuedMessage { request, answer })
            .map_err(|_full| io::Error::other("the send queue for this peer is full"))?;
        answered
            .await
            .unwrap_or_else(|_dropped| Err(io::Error::other("the stream to this peer was closed")))
    }

    /// Queues a message that needs no reply. Returns false if the queue is full.
    pub fn send_one_way(&self, request: v1::RaftRequest) -> bool {
        let answer = None;
        self.queue
            .try_send(QueuedMessage { request, answer })
            .is_ok()
    }
}

/// The background task that drives a stream.
struct StreamTask {
    target: StreamTarget,
    waiting: BTreeMap<u64, oneshot::Sender<Answer>>,
    next: u64,
}

impl StreamTask {
    async fn run(mut self, mut inbox: mpsc::Receiver<QueuedMessage>) {
        while let Some(first) = inbox.recv().await {
            let Some(first) = self.number(first) else {
                continue;
            };
            let end_status = match self.open(first).await {
                Ok((sender, answers)) => self.forward(&mut inbox, &sender, answers).await,
                Err(status) => status,
            };
            for answer in std::mem::take(&mut self.waiting).into_values() {
                // The caller may have stopped waiting.
                let _ = answer.send(Err(io::Error::other(end_status.clone())));
            }
        }
    }

    /// Opens a stream that begins with `first`, and is signed for its sender and recipient.
    async fn open(&self, first: v1::AppendStreamRequest) -> Result<OpenStream, tonic::Status> {
        let header = first.request.clone().unwrap_or_default();
        let (from, to) = (header.from.to_string(), header.to.to_string());
        let call = Call {
            cluster_id: &header.cluster_id,
            generation: header.generation,
            from: &from,
            to: &to,
            method: METHOD,
        };
        let send = move |mut client: RaftClient<Channel>, request: Request<()>| {
            let (sender, rest) = mpsc::channel::<v1::AppendStreamRequest>(QUEUE_DEPTH);
            let messages = tokio_stream::once(first.clone()).chain(ReceiverStream::new(rest));
            let (metadata, extensions, ()) = request.into_parts();
            let request = Request::from_parts(metadata, extensions, messages);
            async move {
                let response = client.append_stream(request).await;
                response.map(|response| response.map(|answers| (sender, answers)))
            }
        };
        let target = &self.target;
        let client = RaftClient::new(target.channel.clone());
        let recipient = (client, target.address.as_str());
        let response = handshake::call(&target.secret, recipient, call, (), send).await?;
        Ok(response.into_inner())
    }

    /// Forwards messages and replies until the stream ends, and returns why it ended.
    async fn forward(
        &mut self,
        inbox: &mut mpsc::Receiver<QueuedMessage>,
        sender: &mpsc::Sender<v1::AppendStreamRequest>,
        mut answers: Streaming<v1::AppendStreamReply>,
    ) -> tonic::Status {
        let mut idle =
            tokio::time::interval_at(tokio::time::Instant::now() + IDLE_TIMEOUT, IDLE_TIMEOUT);
        let mut numbered = self.next;
        loop {
            tokio::select! {
                _ = idle.tick() => {
                    if numbered == self.next {
                        return tonic::Status::cancelled("the stream was idle");
                    }
                    numbered = self.next;
                }
                queued = inbox.recv() => match queued {
                    Some(queued) => self.enqueue(queued, sender),
                    None => return tonic::Status::cancelled("all senders were dropped"),
                },
                answer = answers.message() => match answer {
                    Ok(Some(v1::AppendStreamReply { number, reply: Some(reply) })) => {
                        if let Some(reply_sender) = self.waiting.remove(&number) {
                            // The caller may have stopped waiting.
                            let _ = reply_sender.send(Ok(reply));
                        }
                    }
                    Ok(Some(_)) => return tonic::Status::internal("received an empty reply"),
                    Ok(None) => return tonic::Status::cancelled("the peer closed the stream"),
                    Err(status) => return status,
                },
            }
        }
    }

    /// Puts a message on the stream, unless its caller has stopped waiting. If the stream is full
    /// the message is dropped, which closes its reply channel.
    fn enqueue(&mut self, queued: QueuedMessage, sender: &mpsc::Sender<v1::AppendStreamRequest>) {
        let Some(message) = self.number(queued) else {
            return;
        };
        let number = message.number;
        if sender.try_send(message).is_err() {
            self.waiting.remove(&number);
        }
    }

    /// Numbers a message and awaits its reply. `None` if its caller has stopped waiting.
    fn number(&mut self, queued: QueuedMessage) -> Option<v1::AppendStreamRequest> {
        self.waiting.retain(|_, answer| !answer.is_closed());
        let QueuedMessage { request, answer } = queued;
        let number = match answer {
            Some(answer) if answer.is_closed() => return None,
            Some(answer) => {
                let number = self.next;
                self.next += 1;
                self.waiting.insert(number, answer);
                number
            }
            None => NO_REPLY,
        };
        Some(v1::AppendStreamRequest {
            number,
            request: Some(request),
        })
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn abandoned_messages_are_not_sent() {
        let (answer, answered) = oneshot::channel();
        drop(answered);
        let mut task = StreamTask {
            target: StreamTarget {
                channel: Endpoint::from_static("http://127.0.0.1:1").connect_lazy(),
                address: "127.0.0.1:1".to_owned(),
                secret: ClusterSecret::new(b"secret"),
            },
            waiting: BTreeMap::new(),
            next: 1,
        };
        let (sender, mut messages) = mpsc::channel(QUEUE_DEPTH);
        let request = v1::RaftRequest::default();
        let answer = Some(answer);
        task.enqueue(QueuedMessage { request, answer }, &sender);
        assert!(task.waiting.is_empty());
        assert!(
            messages.try_recv().is_err(),
            "the abandoned message was sent"
        );

        let request = v1::RaftRequest::default();
        let answer = None;
        task.enqueue(QueuedMessage { request, answer }, &sender);
        assert!(task.waiting.is_empty());
        let sent = messages.try_recv().expect("a one-way message is sent");
        assert_eq!(sent.number, NO_REPLY);
    }
}
