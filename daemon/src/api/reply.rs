//! The reply type of the HTTP handlers.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use serde_json::Value;

use super::error::OpError;
use super::handle::PROPOSE_TIMEOUT;
use crate::api::headers::common_headers;
use crate::peer::messages::ProposeError;

/// A handler's reply, before the common headers are added.
pub(crate) struct HttpReply {
    pub(crate) code: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) body: String,
    /// The settings revision, sent as the `ETag`.
    pub(crate) revision: Option<u64>,
}

impl HttpReply {
    pub(crate) fn text(code: StatusCode, body: impl Into<String>) -> HttpReply {
        HttpReply {
            code,
            content_type: "text/html",
            body: body.into(),
            revision: None,
        }
    }

    pub(crate) fn json(code: StatusCode, body: &Value) -> HttpReply {
        HttpReply {
            content_type: "application/json",
            ..HttpReply::text(code, body.to_string())
        }
    }

    pub(super) fn status_only(is_ok: bool) -> HttpReply {
        let code = if is_ok {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        HttpReply::text(code, "")
    }

    pub(crate) fn into_response(self, epoch: u64) -> Response {
        let mut response = Response::new(Body::from(self.body));
        *response.status_mut() = self.code;
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static(self.content_type),
        );
        common_headers(headers, epoch);
        if let Some(revision) = self.revision
            && let Ok(tag) = HeaderValue::from_str(&format!("\"{revision}\""))
        {
            headers.insert(header::ETAG, tag);
        }
        response
    }
}

pub(crate) fn unsupported() -> HttpReply {
    HttpReply::text(StatusCode::NOT_IMPLEMENTED, "Unsupported method")
}

/// Returns the status code for a failed operation.
pub(crate) fn status_code(error: &OpError) -> StatusCode {
    match error {
        OpError::Invalid(_) => StatusCode::BAD_REQUEST,
        OpError::Refused(_) | OpError::Propose(ProposeError::Rejected(_)) => {
            StatusCode::PRECONDITION_FAILED
        }
        OpError::NotFound(_) => StatusCode::NOT_FOUND,
        OpError::Unavailable(_)
        | OpError::Propose(ProposeError::NoLeader(_) | ProposeError::Unknown) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
    }
}

/// The status code and body of a response.
pub type TextReply = (StatusCode, String);

pub(crate) fn text_reply(code: StatusCode, text: &str) -> TextReply {
    (code, text.to_owned())
}

pub(crate) fn unknown_outcome(operation: &str, limit: Duration) -> TextReply {
    let seconds = limit.as_secs();
    let text = format!(
        "{operation} status unknown after {seconds} seconds; operation may still be in progress"
    );
    (StatusCode::SERVICE_UNAVAILABLE, text)
}

/// Describes a failed operation, with Patroni's wording for an unknown outcome.
pub(crate) fn error_reply(operation: &str, error: &OpError) -> TextReply {
    match error {
        OpError::Propose(ProposeError::Unknown) => unknown_outcome(operation, PROPOSE_TIMEOUT),
        _ => (status_code(error), error.to_string()),
    }
}
