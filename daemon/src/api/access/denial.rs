//! The reasons to deny a request, with their gRPC and HTTP answers.
//!
//! The HTTP messages for the admin token, the allowlist and certificates are Patroni's.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use tonic::{Code, Status};

use super::credentials::TokenProblem;

/// Why a request does not reach its handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    PlainText,
    NoCertificate,
    NoTokenConfigured,
    AddressNotAllowed,
    Token(TokenProblem),
    /// A read without credentials.
    NoViewer,
    /// The message names the caller's role and the required ones.
    WrongRole(String),
    CrossSite,
    /// Holds the path that does exist.
    NotFound(&'static str),
    Unsupported,
}

impl Denial {
    /// Whether an existing operation was refused, which the audit log records.
    pub(crate) fn is_refusal(&self) -> bool {
        !matches!(self, Denial::NotFound(_) | Denial::Unsupported)
    }

    pub(crate) fn message(&self) -> String {
        let text = match self {
            Denial::PlainText => {
                "this member requires TLS (use https, or give --tls-ca the output of `clusterctl tls \
                 ca` on a member)"
            }
            Denial::NoCertificate => "client certificate required",
            Denial::NoTokenConfigured => {
                "this member does not accept changes because no admin token is configured (set \
                 `security.admin_token_file` in its configuration file)"
            }
            Denial::AddressNotAllowed => {
                "changes are not allowed from this address (see `security.write_allowlist` in \
                 `clusterctl settings show` or this member's configuration file)"
            }
            Denial::Token(TokenProblem::Missing) => {
                "this operation requires the admin token (see --token-file)"
            }
            Denial::Token(TokenProblem::Mismatch) => {
                "the token does not match this member's admin token (if its token file was \
                 replaced, run `systemctl reload clusterd` on its host)"
            }
            Denial::Token(TokenProblem::Unknown) => "the token is unknown or has been revoked",
            Denial::Token(TokenProblem::Expired) => "the token has expired",
            Denial::NoViewer => {
                "this command requires the admin token, a named token or a client certificate (see \
                 --token-file); on a member's host, root and PostgreSQL's user can read without one"
            }
            Denial::WrongRole(text) => text.as_str(),
            Denial::CrossSite => "a web page of another site cannot request changes",
            Denial::NotFound(path) => return format!("not found; the available path is {path}\n"),
            Denial::Unsupported => "Unsupported method",
        };
        text.to_owned()
    }

    pub(crate) fn grpc_response(&self) -> Response {
        let code = match self {
            // Clients handle it like a failed handshake: nothing was proposed.
            Denial::PlainText => Code::Unavailable,
            Denial::NotFound(_) | Denial::Unsupported => Code::Unimplemented,
            Denial::NoCertificate | Denial::NoViewer | Denial::Token(TokenProblem::Missing) => {
                Code::Unauthenticated
            }
            Denial::NoTokenConfigured
            | Denial::AddressNotAllowed
            | Denial::Token(_)
            | Denial::WrongRole(_)
            | Denial::CrossSite => Code::PermissionDenied,
        };
        Status::new(code, self.message()).into_http::<Body>()
    }

    pub(crate) fn http_response(&self) -> Response {
        let code = match self {
            Denial::Token(_) | Denial::NoViewer => StatusCode::UNAUTHORIZED,
            Denial::NotFound(_) => StatusCode::NOT_FOUND,
            Denial::Unsupported => StatusCode::NOT_IMPLEMENTED,
            Denial::PlainText
            | Denial::NoCertificate
            | Denial::NoTokenConfigured
            | Denial::AddressNotAllowed
            | Denial::WrongRole(_)
            | Denial::CrossSite => StatusCode::FORBIDDEN,
        };
        let text = match self {
            Denial::AddressNotAllowed => "Access is denied".to_owned(),
            Denial::Token(TokenProblem::Missing) | Denial::NoViewer => {
                "no auth header received".to_owned()
            }
            Denial::Token(TokenProblem::Mismatch) => "not authenticated".to_owned(),
            _ => self.message(),
        };
        let mut response = Response::new(Body::from(text));
        *response.status_mut() = code;
        let headers = response.headers_mut();
        // A message about a role quotes the request's path.
        let content_type = match self {
            Denial::WrongRole(_) => "text/plain",
            _ => "text/html",
        };
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        if code == StatusCode::UNAUTHORIZED {
            for challenge in ["Bearer realm=\"clusterd\"", "Basic realm=\"clusterd\""] {
                headers.append(
                    header::WWW_AUTHENTICATE,
                    HeaderValue::from_static(challenge),
                );
            }
        }
        response
    }
}
