//! The consent to discard surviving WAL, and the wire form of a survey.

use cluster_core::features::quorum_recovery::survey::{Finding, Place, Survey, WalSource};
use cluster_proto::v1;

use crate::api::error::OpError;

/// Refuses an operation that would discard surviving WAL, unless the operator has accepted that.
pub(super) fn require_consent(survey: &Survey, accepts_loss: bool) -> Result<(), OpError> {
    match survey.objection().filter(|_| !accepts_loss) {
        Some(objection) => Err(OpError::Refused(format!(
            "{objection}; to proceed without it, use --accept-wal-loss"
        ))),
        None => Ok(()),
    }
}

/// The requester for the history, with the consent if it was given.
pub(crate) fn with_consent(by: String, accepts_loss: bool) -> String {
    if accepts_loss {
        format!("{by} (accepting the loss of surviving WAL)")
    } else {
        by
    }
}

/// The messages for gRPC and HTTP.
pub(crate) fn encode(survey: &Survey) -> Vec<v1::WalSource> {
    let encode = |source: &WalSource| {
        let (kind, name) = match &source.place {
            Place::Member(name) => ("member", Some(name.to_string())),
            Place::PairedSite(name) => ("site", Some(name.to_string())),
            Place::Archive => ("archive", None),
        };
        let state = match source.finding {
            Finding::Ends(_) if survey.discards(source) => "discarded",
            Finding::Ends(_) => "kept",
            Finding::Unaffected(_) => "unaffected",
            Finding::Unknown(_) => "unknown",
        };
        let end = source.finding.end();
        v1::WalSource {
            kind: kind.to_owned(),
            name,
            state: state.to_owned(),
            timeline: end.map(|end| end.timeline.0),
            lsn: end.map(|end| end.lsn.0),
            text: survey.describe(source),
        }
    };
    survey.sources.iter().map(encode).collect()
}
