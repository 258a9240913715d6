//! The status of the cluster as one of two sites.

use cluster_proto::v1;
use serde::Serialize;

use crate::units::{format_bytes, format_duration, format_timestamp};

/// This site, and what it knows about the other one.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct SiteView {
    pub role: String,
    pub term: Option<u64>,
    pub other: Option<PairedSiteView>,
    pub lag: Option<SiteLagView>,
    pub change: Option<SiteChangeView>,
    pub diverged_copies: Vec<SiteDivergedCopyView>,
    pub is_unprotected: bool,
}

/// The paired site.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct PairedSiteView {
    pub cluster: String,
    pub contact: String,
    pub error: Option<String>,
    pub reported_unix_ms: Option<u64>,
    pub role: Option<String>,
    pub term: Option<u64>,
    pub primary: Option<String>,
    pub obstacle: Option<String>,
}

/// The lag of the passive site.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct SiteLagView {
    pub bytes: Option<u64>,
    pub ms: Option<u64>,
    pub unknown_since_unix_ms: Option<u64>,
    pub unknown_cause: Option<String>,
}

/// A change of the site's role.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct SiteChangeView {
    pub kind: String,
    pub stage: Option<String>,
    pub by: Option<String>,
}

/// A kept copy of diverged data.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct SiteDivergedCopyView {
    pub member: String,
    pub path: String,
    pub at_unix_ms: u64,
}

impl From<&v1::SiteStatus> for SiteView {
    fn from(site: &v1::SiteStatus) -> Self {
        let site = site.clone();
        let copies = site.diverged_copies.into_iter();
        Self {
            role: site.role,
            term: site.term,
            other: site.other.map(|other| PairedSiteView {
                cluster: other.cluster,
                contact: other.contact,
                error: other.error,
                reported_unix_ms: other.reported_unix_ms,
                role: other.role,
                term: other.term,
                primary: other.primary,
                obstacle: other.obstacle,
            }),
            lag: site.lag.map(|lag| SiteLagView {
                bytes: lag.bytes,
                ms: lag.ms,
                unknown_since_unix_ms: lag.unknown_since_unix_ms,
                unknown_cause: lag.unknown_cause,
            }),
            change: site.change.map(|change| SiteChangeView {
                kind: change.kind,
                stage: change.stage,
                by: change.by,
            }),
            diverged_copies: copies
                .map(|copy| SiteDivergedCopyView {
                    member: copy.member,
                    path: copy.path,
                    at_unix_ms: copy.at_unix_ms,
                })
                .collect(),
            is_unprotected: site.is_unprotected,
        }
    }
}

impl PairedSiteView {
    /// Whether the responding member has a recent report of this site.
    pub fn is_reachable(&self) -> bool {
        self.contact == "reachable"
    }
}

impl SiteLagView {
    /// The lag in bytes and time, or since when and why it is unknown.
    pub fn text(&self) -> String {
        if let Some((bytes, ms)) = self.bytes.zip(self.ms) {
            return format!("{}, {}", format_bytes(bytes), format_duration(ms));
        }
        let since = self.unknown_since_unix_ms.map(format_timestamp);
        let since = since.map_or_else(String::new, |time| format!(" since {time}"));
        let cause = self.unknown_cause.as_deref().unwrap_or("no cause reported");
        format!("unknown{since} ({cause})")
    }
}
