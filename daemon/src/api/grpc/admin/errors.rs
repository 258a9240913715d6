//! Authorization, and the mapping of errors to gRPC status codes.

use tonic::transport::server::UdsConnectInfo;
use tonic::{Code, Request, Status};

use crate::api::{ADDRESS_NOT_ALLOWED, NO_TOKEN_CONFIGURED, bearer_token};
use crate::ops::OpError;
use crate::ops::settings::ApplyError;
use crate::peer::wire;
use crate::status::model::ProposeError;
use crate::sys::secret::AdminToken;

pub(in crate::api) fn invalid(error: wire::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

impl From<OpError> for Status {
    fn from(error: OpError) -> Status {
        let code = match &error {
            OpError::Invalid(_) => Code::InvalidArgument,
            OpError::Refused(_) | OpError::Propose(ProposeError::Rejected(_)) => {
                Code::FailedPrecondition
            }
            OpError::NotFound(_) => Code::NotFound,
            OpError::Unavailable(_) | OpError::Propose(ProposeError::NoLeader(_)) => {
                Code::Unavailable
            }
            OpError::Propose(ProposeError::Unknown) => Code::DeadlineExceeded,
        };
        Status::new(code, error.to_string())
    }
}

impl From<ApplyError> for Status {
    fn from(error: ApplyError) -> Status {
        match error {
            ApplyError::Proposal(error) => error.into(),
            ApplyError::Aborted(_) => Status::aborted(error.to_string()),
            ApplyError::InProgress(_) => Status::deadline_exceeded(error.to_string()),
        }
    }
}

pub(super) const NO_REPOSITORY: &str =
    "this member has no backup repository (see [backup] in its configuration file)";

/// Checks that a request comes from an allowed address and carries the admin token.
pub(in crate::api) fn authorize<T>(
    token: Option<&AdminToken>,
    request: &Request<T>,
) -> Result<(), Status> {
    let Some(token) = token else {
        return Err(Status::permission_denied(NO_TOKEN_CONFIGURED));
    };
    if !token.is_allowed_from(request.remote_addr().map(|address| address.ip())) {
        return Err(Status::permission_denied(ADDRESS_NOT_ALLOWED));
    }
    let given = request
        .metadata()
        .get("authorization")
        .and_then(|value| value.to_str().ok())
        .ok_or_else(|| {
            Status::unauthenticated("this operation requires the admin token (see --token-file)")
        })?;
    match bearer_token(given) {
        Some(given) if token.matches(given) => Ok(()),
        Some(_) | None => Err(Status::permission_denied(
            "the token does not match this member's admin token",
        )),
    }
}

/// Whether root or the daemon's own user sent the request over the admin socket. Both can already
/// stop PostgreSQL with a signal.
pub(super) fn is_from_owner<T>(request: &Request<T>) -> bool {
    let connection = request.extensions().get::<UdsConnectInfo>();
    let peer = connection.and_then(|connection| connection.peer_cred);
    peer.is_some_and(|peer| [0, nix::unistd::geteuid().as_raw()].contains(&peer.uid()))
}
