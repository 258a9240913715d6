//! The life of one connection: handshake, requests, and the reasons to close it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::handshake::{self, Accepted, Opened};
use super::pool::{Counts, DropReason, Slot, Usage};
use super::requests::{Requests, Routes, Seen};
use super::{DRAIN_TIMEOUT, Kind, stopped};
use crate::sys::tls::{BuiltInMode, Changes, Issuer, Tls};

/// The time for the first byte, the TLS handshake and the headers of the first request together.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for the headers of a later HTTP/1 request, including the idle time before it. Longer
/// than, and no multiple of, common scrape intervals.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(155);
/// How long a connection may stay open after its client was asked to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval and the timeout of HTTP/2 pings on the gRPC port.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// The maximum number of concurrent gRPC calls on one connection. Clients queue further calls.
const MAX_CONCURRENT_CALLS: u32 = 1024;

/// What all connections of a listener share.
pub(super) struct Sessions {
    kind: Kind,
    builder: Builder<TokioExecutor>,
    routes: Routes,
    tls: Tls,
    counts: &'static Counts,
    /// Set to close all connections gracefully. Each one holds a receiver.
    pub(super) draining: watch::Sender<bool>,
}

/// Why a connection is closed gracefully.
#[derive(Clone, Copy)]
enum Closing {
    Drain,
    /// A member must move to TLS, or the client's CA is no longer trusted.
    Reconnect,
}

fn builder(kind: Kind) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    if kind == Kind::Http {
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(NEXT_REQUEST_TIMEOUT);
        return builder;
    }
    // Members reset every call that times out, so resets must not end a connection.
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_CONCURRENT_CALLS)
        .max_local_error_reset_streams(None::<usize>)
        .keep_alive_interval((kind == Kind::Grpc).then_some(KEEPALIVE))
        .keep_alive_timeout(KEEPALIVE);
    builder.http2_only()
}

impl Sessions {
    pub(super) fn new(kind: Kind, routes: Routes, tls: Tls, counts: &'static Counts) -> Sessions {
        Sessions {
            kind,
            builder: builder(kind),
            routes,
            tls,
            counts,
            draining: watch::Sender::new(false),
        }
    }

    /// Serves a connection until it ends or is evicted.
    pub(super) async fn run(self: Arc<Self>, accepted: Accepted, slot: Slot) {
        tokio::select! {
            biased;
            () = Box::pin(self.open_and_serve(accepted, &slot.usage)) => {}
            () = slot.evicted() => {}
        }
    }

    async fn open_and_serve(&self, accepted: Accepted, usage: &Usage) {
        let deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
        // Subscribed before the handshake, so that no change of the trusted CAs is missed.
        let changes = self.tls.changes();
        let opened = tokio::select! {
            biased;
            opened = timeout_at(deadline, handshake::open(accepted, &self.tls)) => opened,
            () = stopped(self.draining.subscribe()) => return,
        };
        match opened {
            Ok(Ok(Some(opened))) => self.serve(opened, usage, changes, deadline).await,
            Ok(Ok(None)) => {}
            Ok(Err(error)) => {
                tracing::debug!(%error, listener = self.counts.name, "a TLS handshake failed");
                self.counts.record(DropReason::Tls);
            }
            Err(_elapsed) => self.counts.record(DropReason::Timeout),
        }
    }

    async fn serve(&self, opened: Opened, usage: &Usage, mut changes: Changes, deadline: Instant) {
        let Opened {
            stream,
            connection,
            presented,
        } = opened;
        let issuer = connection.certificate.as_ref().map(|found| found.issuer);
        if issuer == Some(Issuer::Member) {
            usage.mark_as_member();
        }
        let seen = Arc::new(Seen::default());
        let requests = Requests {
            routes: self.routes.clone(),
            connection,
            is_grpc: self.kind == Kind::Grpc,
            tls: self.tls.clone(),
            usage: usage.clone(),
            seen: Arc::clone(&seen),
        };
        let mut serving = Box::pin(
            self.builder
                .serve_connection(TokioIo::new(stream), requests),
        );
        let mut first_request = Box::pin(sleep_until(deadline));
        let draining = self.draining.subscribe();
        let mut drained = Box::pin(stopped(draining.clone()));
        let mut is_new = true;
        let closing = loop {
            tokio::select! {
                biased;
                _ = serving.as_mut() => return,
                () = first_request.as_mut(), if is_new => {
                    if !seen.any_request.load(Ordering::Relaxed) {
                        self.counts.record(DropReason::Timeout);
                        return;
                    }
                    is_new = false;
                }
                () = drained.as_mut() => break Closing::Drain,
                () = changes.wait() => {
                    if presented.as_ref().is_some_and(|chain| !chain.is_trusted(&self.tls)) {
                        self.counts.record(DropReason::Tls);
                        break Closing::Reconnect;
                    }
                }
                () = seen.changed.notified() => {}
            }
            if seen.plain_member_call.load(Ordering::Relaxed)
                && self.tls.builtin_mode() != BuiltInMode::Off
            {
                break Closing::Reconnect;
            }
        };
        serving.as_mut().graceful_shutdown();
        let limit = match closing {
            Closing::Drain => DRAIN_TIMEOUT,
            Closing::Reconnect => RECONNECT_TIMEOUT,
        };
        // Calls in progress are answered first. Streams never end by themselves; a member opens a
        // new append stream for its next message.
        loop {
            let has_ended = timeout(limit, serving.as_mut()).await.is_ok();
            if has_ended || *draining.borrow() || !usage.has_unanswered_request() {
                return;
            }
        }
    }
}
