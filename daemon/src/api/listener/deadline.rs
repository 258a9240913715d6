//! Enforces the deadline that a gRPC client sends in the `grpc-timeout` header.

use std::time::Duration;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;

/// Cancels a call that has no response by its deadline. An invalid header is ignored.
pub(crate) async fn enforce(request: Request, next: Next) -> Response {
    let header = request.headers().get("grpc-timeout");
    let Some(limit) = header.and_then(|value| parse(value.to_str().ok()?)) else {
        return next.run(request).await;
    };
    match tokio::time::timeout(limit, next.run(request)).await {
        Ok(response) => response,
        Err(_elapsed) => tonic::Status::cancelled("Timeout expired").into_http(),
    }
}

/// Parses up to eight digits and a unit.
fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u32 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_timeouts_are_read() {
        assert_eq!(parse("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(parse("2M"), Some(Duration::from_secs(120)));
        for invalid in ["", "S", "5", "5s", "-5S", "123456789S", "5é"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
