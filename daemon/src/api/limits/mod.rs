//! Limits on the size of operator requests and on the time to receive them.
//!
//! Fields are found by walking the message, so a new RPC or route is bounded without a change here.

mod grpc;
mod inspection;
mod json;

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http_body_util::LengthLimitError;
use tonic::Status;

use super::access::{Caller, Kind, Protocol};
use inspection::Inspection;

pub use inspection::RequestSummary;

/// How long a client may take to send a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum LimitError {
    #[error("the request body exceeds {0} bytes")]
    BodyTooLarge(usize),
    #[error("the request body was not received within {} s", BODY_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the request body could not be read: {0}")]
    Unreadable(String),
    #[error("{0}")]
    Field(String),
}

impl LimitError {
    fn response(&self, protocol: Protocol) -> Response {
        let text = self.to_string();
        match (protocol, self) {
            (Protocol::Http, LimitError::TimedOut) => {
                (StatusCode::REQUEST_TIMEOUT, text).into_response()
            }
            (Protocol::Http, _) => (StatusCode::BAD_REQUEST, text).into_response(),
            (Protocol::Grpc, LimitError::BodyTooLarge(_)) => Status::out_of_range(text).into_http(),
            (Protocol::Grpc, LimitError::TimedOut) => Status::deadline_exceeded(text).into_http(),
            (Protocol::Grpc, LimitError::Unreadable(_)) => Status::internal(text).into_http(),
            (Protocol::Grpc, LimitError::Field(_)) => Status::invalid_argument(text).into_http(),
        }
    }
}

/// Refuses an operator request that exceeds a limit, and adds its [`RequestSummary`] to the
/// response.
pub(crate) async fn check(
    State(protocol): State<Protocol>,
    request: Request,
    next: Next,
) -> Response {
    let Some(limit) = body_limit(protocol, &request) else {
        return next.run(request).await;
    };
    let (parts, body) = request.into_parts();
    let body = match receive(body, limit, BODY_TIMEOUT).await {
        Ok(body) => body,
        Err(error) => return error.response(protocol),
    };
    let inspected = match protocol {
        Protocol::Http => Ok(json::inspect(&parts.method, parts.uri.path(), &body)),
        Protocol::Grpc => grpc::inspect(parts.uri.path(), &body).await,
    };
    let (summary, violation) = match inspected.map(Inspection::finish) {
        Ok(outcome) => outcome,
        Err(cause) => return LimitError::Unreadable(cause).response(protocol),
    };
    let mut response = match violation {
        Some(violation) => LimitError::Field(violation).response(protocol),
        None => next.run(Request::from_parts(parts, Body::from(body))).await,
    };
    response.extensions_mut().insert(summary);
    response
}

/// The largest body of `request`. `None` for member traffic, which must not be buffered, and for
/// requests whose body is ignored or belongs to a standard gRPC service.
fn body_limit(protocol: Protocol, request: &Request) -> Option<usize> {
    let caller = request.extensions().get::<Caller>();
    if caller.is_some_and(|caller| matches!(caller.kind, Kind::Member)) {
        return None;
    }
    match protocol {
        Protocol::Http => {
            let is_read = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
            (!is_read).then_some(json::MAX_BODY_BYTES)
        }
        Protocol::Grpc => grpc::body_limit(request.uri().path()),
    }
}

async fn receive(body: Body, limit: usize, time: Duration) -> Result<Bytes, LimitError> {
    let received = tokio::time::timeout(time, axum::body::to_bytes(body, limit)).await;
    received
        .map_err(|_| LimitError::TimedOut)?
        .map_err(|error| {
            let cause = error.into_inner();
            if cause.is::<LengthLimitError>() {
                LimitError::BodyTooLarge(limit)
            } else {
                LimitError::Unreadable(cause.to_string())
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_is_received_up_to_its_limit() {
        let body = || Body::from(vec![0_u8; 10]);
        let received = receive(body(), 10, BODY_TIMEOUT).await;
        assert_eq!(received.map(|bytes| bytes.len()), Ok(10));
        let received = receive(body(), 9, BODY_TIMEOUT).await;
        assert_eq!(received, Err(LimitError::BodyTooLarge(9)));
    }

    #[tokio::test]
    async fn a_stalled_body_times_out() {
        let stalled = futures_util::stream::pending::<std::io::Result<Bytes>>();
        let result = receive(Body::from_stream(stalled), 10, Duration::from_millis(1)).await;
        assert_eq!(result, Err(LimitError::TimedOut));
    }
}
