//! The Patroni-compatible HTTP API.
//!
//! Reads are served from the local status. Only writes block, and only on their own request.
//!
//! Some Patroni quirks are kept because existing configurations rely on them: routing uses only the
//! first path segment, an unknown path returns 503 with the status body instead of 404, and OPTIONS
//! and HEAD on a health check endpoint return only a status code. Unlike in Patroni, HEAD and
//! OPTIONS on other paths behave like GET.

mod client_cert;
mod config;
pub mod config_document;
pub mod documents;
mod drills;
pub(super) mod events;
mod fields;
mod handoff;
mod reply;
mod routes;
pub(crate) mod schedule;
mod site_roles;
pub mod snapshots;
pub mod writes;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Query as AxumQuery, Request};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};

use crate::ops::handle::ClusterHandle;
use crate::ops::schedule::wall_clock;

use super::http::events::server_sent;
use super::ui;
use crate::status::events::{Start, Subscribers};
use crate::status::health::Query;
use crate::status::model::{FailoverForecast, LeaseView, LocalStatus, ValidateSettings};
use crate::status::topology;
use crate::status::topology::DsnRole;
use crate::sys::secret::AdminToken;

pub use client_cert::ClientCertAcceptor;
use client_cert::HasClientCert;
pub use reply::EPOCH_HEADER;
use reply::common_headers;
pub(super) use reply::{HttpReply, unsupported};
pub(super) use routes::{collapse_leading_slashes, router};

/// The actor recorded in the history.
const ACTOR: &str = "HTTP API";

/// Maximum size of a request body, in bytes.
const BODY_LIMIT: usize = 64 * 1024;

/// Default number of past events sent to a new subscriber of `/events`.
const DEFAULT_EVENT_COUNT: u64 = 50;

/// State shared by the HTTP handlers.
pub struct HttpState {
    /// Reads the local status and proposes commands.
    pub cluster: ClusterHandle,
    /// The event subscribers, shared with the gRPC API.
    pub subscribers: Subscribers,
    /// The local view of the lease.
    pub lease: Arc<dyn LeaseView>,
    /// Predicts the outcome of a failover.
    pub forecast: Arc<dyn FailoverForecast>,
    /// Validates settings against PostgreSQL on every member.
    pub validator: Arc<dyn ValidateSettings>,
    /// The admin token. Without one, all writes are rejected.
    pub token: Option<AdminToken>,
    /// Whether this listener uses TLS; selects the scheme of the URLs it returns.
    pub is_https: bool,
    /// Whether writes also require a client certificate.
    pub writers_need_certificate: bool,
    /// Configured headers added to every response; they override the built-in ones.
    pub headers: HeaderMap,
    /// The handoff operations.
    pub(super) handoffs: crate::ops::handoff::report::HandoffContext,
    /// The snapshot files on this member.
    pub snapshots: crate::ops::snapshots::SnapshotStore,
}

fn query_of(uri: &Uri) -> Query {
    AxumQuery::<Vec<(String, String)>>::try_from_uri(uri)
        .map(|AxumQuery(pairs)| Query(pairs))
        .unwrap_or_default()
}

impl HttpState {
    /// Handles `/events`. Starts after the `Last-Event-ID` header or the `after` parameter if
    /// given, otherwise with the last `limit` events.
    fn events(&self, request: &Request, epoch: u64) -> Response {
        let query = query_of(request.uri());
        let header = request.headers().get("last-event-id");
        let last_index = match header.map(HeaderValue::to_str) {
            Some(text) => Some(text.unwrap_or("?")),
            None => query.first("after"),
        };
        let number = |text: &str| text.trim().parse::<u64>();
        let limit = query.first("limit").map_or(Ok(DEFAULT_EVENT_COUNT), number);
        let start = match (last_index.map(number), limit) {
            (Some(Ok(index)), _) => Start::After(index),
            (None, Ok(limit)) => Start::Newest(usize::try_from(limit).unwrap_or(usize::MAX)),
            (Some(Err(_)), _) | (None, Err(_)) => {
                let text = "Last-Event-ID, after and limit must be numbers\n";
                return HttpReply::text(StatusCode::BAD_REQUEST, text).into_response(epoch);
            }
        };
        let stops_at_end = request.method() == Method::HEAD;
        match self.subscribers.subscribe(start, stops_at_end) {
            Ok(stream) => {
                let mut response = server_sent(stream).into_response();
                common_headers(response.headers_mut(), epoch);
                response
            }
            Err(error) => HttpReply::text(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
                .into_response(epoch),
        }
    }

    /// Handles `/ui` and `/ui/state`.
    fn page(&self, local_status: &LocalStatus, path: &str) -> Response {
        let epoch = local_status.state.epoch().0;
        match path.trim_end_matches('/') {
            "/ui" => {
                let (page, policy) = ui::page();
                let reply = HttpReply {
                    content_type: "text/html; charset=utf-8",
                    ..HttpReply::text(StatusCode::OK, page)
                };
                let mut response = reply.into_response(epoch);
                let headers = response.headers_mut();
                let mut put = |name, value: &str| {
                    if let Ok(value) = HeaderValue::from_str(value) {
                        headers.insert(name, value);
                    }
                };
                put(header::CONTENT_SECURITY_POLICY, &policy);
                put(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
                put(header::REFERRER_POLICY, "no-referrer");
                response
            }
            "/ui/state" => {
                let lease = self.lease.as_ref();
                let state = ui::state(local_status, lease, self.forecast.as_ref(), wall_clock());
                HttpReply::json(StatusCode::OK, &state).into_response(epoch)
            }
            _ => {
                let text = "not found; available paths are /ui and /ui/state\n";
                HttpReply::text(StatusCode::NOT_FOUND, text).into_response(epoch)
            }
        }
    }

    pub(super) async fn authorized_body(
        &self,
        request: Request,
    ) -> Result<axum::body::Bytes, HttpReply> {
        self.authorize(&request)?;
        let body = axum::body::to_bytes(request.into_body(), BODY_LIMIT).await;
        body.map_err(|_| {
            let text = format!("the request body could not be read or exceeds {BODY_LIMIT} bytes");
            HttpReply::text(StatusCode::BAD_REQUEST, text)
        })
    }

    /// Checks the client address, the client certificate and the token, in Patroni's order and with
    /// its messages.
    pub(super) fn authorize(&self, request: &Request) -> Result<(), HttpReply> {
        let forbidden = |text| Err(HttpReply::text(StatusCode::FORBIDDEN, text));
        let Some(token) = &self.token else {
            return forbidden(super::NO_TOKEN_CONFIGURED);
        };
        let extensions = request.extensions();
        let client = extensions.get::<ConnectInfo<SocketAddr>>();
        if !token.is_allowed_from(client.map(|ConnectInfo(address)| address.ip())) {
            return forbidden("Access is denied");
        }
        let has_certificate = extensions.get::<HasClientCert>().is_some_and(|cert| cert.0);
        if self.writers_need_certificate && !has_certificate {
            return forbidden("client certificate required");
        }
        let unauthorized = |text| HttpReply {
            requests_authentication: true,
            ..HttpReply::text(StatusCode::UNAUTHORIZED, text)
        };
        let given = request
            .headers()
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok())
            .ok_or_else(|| unauthorized("no auth header received"))?;
        let bearer_token = super::bearer_token(given).map(str::to_owned);
        match bearer_token.or_else(|| super::basic_password(given)) {
            Some(given) if token.matches(&given) => Ok(()),
            Some(_) | None => Err(unauthorized("not authenticated")),
        }
    }
}

fn dsn(local_status: &LocalStatus, lease: &dyn LeaseView, query: &Query) -> HttpReply {
    let role = match query.first("role") {
        None | Some("any") => DsnRole::Any,
        Some("primary" | "leader") => DsnRole::Primary,
        Some("replica" | "standby") => DsnRole::Replica,
        Some(_) => {
            let text = "role: expected any, primary or replica";
            return HttpReply::text(StatusCode::BAD_REQUEST, text);
        }
    };
    let found = topology::dsn(local_status, lease.now(), role);
    let plain = |code, text: String| HttpReply {
        content_type: "text/plain",
        ..HttpReply::text(code, text)
    };
    match found {
        Some(dsn) => plain(StatusCode::OK, format!("{dsn}\n")),
        None => plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "no PostgreSQL server is available\n".to_owned(),
        ),
    }
}
