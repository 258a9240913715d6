//! Passes the requests of one connection to the router, and records what the connection is used for.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::Notify;
use tower::ServiceExt as _;

use super::Connection;
use super::pool::Usage;
use crate::peer::handshake::TICKET_KEY;
use crate::sys::tls::{BuiltInMode, TLS_REQUIRED_HEADER, Tls};

/// The gRPC services that only members call.
const MEMBER_SERVICES: [&str; 3] = [
    "/clusterd.v1.Raft/",
    "/clusterd.v1.Peer/",
    "/clusterd.v1.Survivors/",
];
/// Its response starts before a static proof is verified, but after a ticket is.
const APPEND_STREAM: &str = "/clusterd.v1.Raft/AppendStream";

/// A router, and a change to each request before routing.
#[derive(Clone)]
pub(crate) struct Routes {
    pub(crate) router: Router,
    pub(crate) rewrite: fn(Request) -> Request,
}

impl From<Router> for Routes {
    fn from(router: Router) -> Routes {
        Routes {
            router,
            rewrite: std::convert::identity,
        }
    }
}

/// What the requests of a connection have revealed.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) any_request: AtomicBool,
    pub(super) plain_member_call: AtomicBool,
    /// Notified at the first member call in plain text.
    pub(super) changed: Notify,
}

/// The service for one connection.
pub(super) struct Requests {
    pub(super) routes: Routes,
    pub(super) connection: Connection,
    pub(super) is_grpc: bool,
    pub(super) tls: Tls,
    pub(super) usage: Usage,
    pub(super) seen: Arc<Seen>,
}

impl hyper::service::Service<Request<Incoming>> for Requests {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let in_flight = self.usage.begin_request();
        self.seen.any_request.store(true, Ordering::Relaxed);
        let mut request = (self.routes.rewrite)(request.map(Body::new));
        request.extensions_mut().insert(self.connection.clone());
        let path = request.uri().path();
        let is_member_call =
            self.is_grpc && MEMBER_SERVICES.iter().any(|name| path.starts_with(name));
        let ticket = request.headers().get(TICKET_KEY);
        let success_proves_member =
            path != APPEND_STREAM || ticket.is_some_and(|ticket| ticket.to_str().is_ok());
        let member = (is_member_call && success_proves_member).then(|| self.usage.clone());
        let is_plain_member_call = is_member_call && !self.connection.is_tls;
        if is_plain_member_call && !self.seen.plain_member_call.swap(true, Ordering::Relaxed) {
            self.seen.changed.notify_one();
        }
        let needs_tls = is_plain_member_call && self.tls.builtin_mode() == BuiltInMode::Require;
        let router = self.routes.router.clone();
        Box::pin(async move {
            let Ok(mut response) = router.oneshot(request).await;
            if let Some(usage) = member.filter(|_| is_grpc_success(&response)) {
                usage.mark_as_member();
            }
            if needs_tls {
                let value = HeaderValue::from_static("1");
                response.headers_mut().insert(TLS_REQUIRED_HEADER, value);
            }
            let in_flight = in_flight.into_responding();
            // The closure keeps `in_flight` as long as the body. `map_frame` would lose its length.
            Ok(response.map(|body| {
                Body::new(body.map_err(move |error| {
                    let _kept = &in_flight;
                    error
                }))
            }))
        })
    }
}

/// A failed unary call has its status in the headers, a successful one in the trailers.
fn is_grpc_success(response: &Response) -> bool {
    response.status() == StatusCode::OK && !response.headers().contains_key("grpc-status")
}
