//! The mapping of errors to gRPC status codes.

use tonic::{Code, Status};

use super::error::OpError;
use crate::features::settings::ops::ApplyError;
use crate::peer::messages::ProposeError;
use crate::peer::wire;

pub(crate) fn invalid(error: wire::Error) -> Status {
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

pub(super) const NO_REPOSITORY: &str = "this member has no backup repository (run `clusterctl backup enable`, or see [backup] in its configuration file)";
