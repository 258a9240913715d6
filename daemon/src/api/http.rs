//! The Patroni-compatible HTTP API.
//!
//! Reads are served from the local status. Only writes block, and only on their own request.
//!
//! Some Patroni quirks are kept because existing configurations rely on them: routing uses only the
//! first path segment, an unknown path returns 503 with the status body instead of 404, and OPTIONS
//! and HEAD on a health check endpoint return only a status code. Unlike in Patroni, HEAD and
//! OPTIONS on other paths behave like GET.

use axum::extract::{Query as AxumQuery, Request};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use cluster_host::clock::wall_clock;

use super::grpc::ApiState;
use super::reply::HttpReply;
use crate::api::access::attribute;
use crate::api::headers::common_headers;
use crate::api::listener::Connection;
use crate::features::endpoint::dsn::DsnRole;
use crate::features::history::events::Start;
use crate::features::history::http::server_sent;
use crate::features::status::health::Query;
use crate::features::status::page;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// Maximum size of a request body, in bytes.
const BODY_LIMIT: usize = 64 * 1024;

/// Default number of past events sent to a new subscriber of `/events`.
const DEFAULT_EVENT_COUNT: u64 = 50;

pub(super) fn query_of(uri: &Uri) -> Query {
    AxumQuery::<Vec<(String, String)>>::try_from_uri(uri)
        .map(|AxumQuery(pairs)| Query(pairs))
        .unwrap_or_default()
}

impl ApiState {
    /// Handles `/events`. Starts after the `Last-Event-ID` header or the `after` parameter if
    /// given, otherwise with the last `limit` events.
    pub(super) fn events(&self, request: &Request, epoch: u64) -> Response {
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
    pub(super) fn page(
        &self,
        local_status: &LocalStatus,
        path: &str,
        restriction: Option<String>,
    ) -> Response {
        let epoch = local_status.state.epoch().0;
        match path.trim_end_matches('/') {
            "/ui" => {
                let (page, policy) = page::page();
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
                let (lease, forecast) = (self.lease.as_ref(), self.forecast.as_ref());
                let mut state =
                    page::state(local_status, lease, forecast, wall_clock(), restriction);
                state["has_tls"] = self.tls.is_enabled().into();
                HttpReply::json(StatusCode::OK, &state).into_response(epoch)
            }
            _ => {
                let text = "not found; available paths are /ui and /ui/state\n";
                HttpReply::text(StatusCode::NOT_FOUND, text).into_response(epoch)
            }
        }
    }
}

pub(crate) async fn read_body(request: Request) -> Result<axum::body::Bytes, HttpReply> {
    let body = axum::body::to_bytes(request.into_body(), BODY_LIMIT).await;
    body.map_err(|_| {
        let text = format!("the request body could not be read or exceeds {BODY_LIMIT} bytes");
        HttpReply::text(StatusCode::BAD_REQUEST, text)
    })
}

/// Returns the requester to record in the history.
pub(crate) fn actor(request: &Request) -> String {
    attribute(request.extensions(), "HTTP API")
}

/// Whether the request came over TLS, which selects the scheme of the URLs in the response.
pub(crate) fn is_https(request: &Request) -> bool {
    let connection = request.extensions().get::<Connection>();
    connection.is_some_and(|connection| connection.is_tls)
}

pub(super) fn dsn(local_status: &LocalStatus, lease: &dyn LeaseView, query: &Query) -> HttpReply {
    let role = match query.first("role") {
        None | Some("any") => DsnRole::Any,
        Some("primary" | "leader") => DsnRole::Primary,
        Some("replica" | "standby") => DsnRole::Replica,
        Some("endpoint") => DsnRole::Endpoint,
        Some(_) => {
            let text = "role: expected any, primary, replica or endpoint";
            return HttpReply::text(StatusCode::BAD_REQUEST, text);
        }
    };
    let found = role.dsn(local_status, lease.now());
    let plain = |code, text: String| HttpReply {
        content_type: "text/plain",
        ..HttpReply::text(code, text)
    };
    match found {
        Some(dsn) => plain(StatusCode::OK, dsn.libpq() + "\n"),
        None => plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "no PostgreSQL server is available\n".to_owned(),
        ),
    }
}
