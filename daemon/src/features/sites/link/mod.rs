//! The channel between paired sites, over which each member fetches the other site's report.

mod client;
mod signing;
#[cfg(test)]
pub(crate) mod tests;

use cluster_core::WalEnd;
use cluster_core::features::sites::state::{SiteReport, SiteTerm};

pub use client::SiteClient;
pub use signing::{SiteKey, position_without_quorum};

/// The maximum size of a message between sites, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Why the other site's report could not be fetched. Later variants are more specific.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum PollError {
    /// The connection failed, or the member has neither a quorum nor a WAL position.
    #[error("no member with a quorum answered ({0})")]
    NoAnswer(String),
    /// The member has no quorum, but knows this term and this WAL.
    #[error("no member with a quorum answered, but one without has WAL up to {1}")]
    NoQuorum(SiteTerm, WalEnd),
    /// The site has no pairing with this id.
    #[error("it is not paired with this site")]
    NotPaired,
    /// A signature could not be verified.
    #[error("the sites' keys do not match, for example because a cluster secret was changed")]
    KeyMismatch,
}

impl PollError {
    /// What a survey of surviving WAL learns from this failure. No other decision may use it.
    ///
    /// # Errors
    /// The failure says nothing about the site's WAL.
    pub fn surviving_wal(&self) -> Result<SiteReport, String> {
        let PollError::NoQuorum(term, end) = self else {
            return Err(self.to_string());
        };
        Ok(SiteReport {
            term: term.clone(),
            end: Some(*end),
            ..SiteReport::default()
        })
    }

    /// What an operator can do about it.
    pub fn remedy(&self) -> &'static str {
        match self {
            PollError::NoAnswer(_) => {
                "check the link, the other site's daemons and their TLS certificates; if its \
                 addresses have changed, run `clusterctl site pair` again"
            }
            PollError::NoQuorum(..) => "see `clusterctl status` on that site",
            PollError::NotPaired => {
                "run `clusterctl site pair` again, or `clusterctl site unpair` on this site"
            }
            PollError::KeyMismatch => "run `clusterctl site pair` again to exchange the keys",
        }
    }
}
