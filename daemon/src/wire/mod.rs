//! proto ↔ model, both ways; the only translation. Nothing here decides or waits.
//!
//! The surprise: reports and commands travel as versioned JSON of the model's own types, because
//! they are the types that grow with every release and unknown fields of a report must not hurt.

mod backups;
mod cluster;
mod exchange;
mod requests;
mod settings;

use std::time::Duration;

use cluster_core::model::MemberName;

pub use backups::{archive, audit, scheduled_runs};
pub use cluster::{
    addresses, blocked, busy, check, confirming, history, named_probes, phase, probes, reign, rule,
    tags,
};
pub use exchange::{
    REPORT_VERSION, decode_command, decode_not_leader, decode_renewal, decode_renewal_answer,
    decode_report, decode_view, encode_command, encode_not_leader, encode_renewal, encode_report,
    encode_view, verdict_line,
};
pub use requests::{decode_kind, encode_kind, maintenance, request, schedule, step, work};
pub use settings::{
    decode_settings, decode_tried, encode_settings, encode_tried, pending, settings_revision,
    settings_rows, slot,
};

/// What arrived is not what was meant to be sent.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A name, number or enum that cannot be.
    #[error("{what}: {why}")]
    Bad {
        /// The field.
        what: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// A field without which the message means nothing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// Written by a release this one does not understand.
    #[error("{what} has version {given}; this clusterd understands {known}: upgrade it first")]
    Version {
        /// Of what.
        what: &'static str,
        /// As it arrived.
        given: u32,
        /// As this build writes it.
        known: u32,
    },
}

fn bad(what: &'static str, why: impl ToString) -> Error {
    Error::Bad {
        what,
        why: why.to_string(),
    }
}

/// A member name as it arrived.
///
/// # Errors
/// It is no member name.
pub fn member_name(what: &'static str, text: &str) -> Result<MemberName, Error> {
    text.parse().map_err(|error| bad(what, error))
}

/// A member name that may be left empty.
///
/// # Errors
/// It is neither empty nor a member name.
pub fn optional_name(what: &'static str, text: &str) -> Result<Option<MemberName>, Error> {
    if text.is_empty() {
        Ok(None)
    } else {
        member_name(what, text).map(Some)
    }
}

fn name_or_empty(name: Option<&MemberName>) -> String {
    name.map(ToString::to_string).unwrap_or_default()
}

/// Whole milliseconds; 584 million years fit.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
