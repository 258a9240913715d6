//! The headers of every HTTP response, whether it comes from a handler or is a refusal.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

/// The header that carries the current epoch in every response.
pub const EPOCH_HEADER: HeaderName = HeaderName::from_static("x-clusterd-epoch");

pub(super) fn common_headers(headers: &mut HeaderMap, epoch: u64) {
    headers.insert(EPOCH_HEADER, HeaderValue::from(epoch));
    // A cached health check would route clients to the wrong member.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}
