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

/// Defines a view with these fields of a message, and its conversion.
macro_rules! view_of {
    ($(#[$doc:meta])* $view:ident($message:ty) { $($(#[$option:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Serialize)]
        #[allow(missing_docs)] // The fields are documented in the proto file.
        pub struct $view {
            $($(#[$option])* pub $field: $kind,)*
        }

        impl From<$message> for $view {
            fn from(message: $message) -> Self {
                Self { $($field: message.$field,)* }
            }
        }
    };
}

view_of! {
    /// The paired site.
    PairedSiteView(v1::PairedSite) {
        cluster: String,
        contact: String,
        error: Option<String>,
        reported_unix_ms: Option<u64>,
        role: Option<String>,
        term: Option<u64>,
        primary: Option<String>,
        obstacle: Option<String>,
    }
}

view_of! {
    /// The lag of the passive site.
    SiteLagView(v1::SiteLag) {
        bytes: Option<u64>,
        ms: Option<u64>,
        unknown_since_unix_ms: Option<u64>,
        unknown_cause: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        at_most_ms: Option<u64>,
    }
}

view_of! {
    /// A change of the site's role.
    SiteChangeView(v1::SiteChange) {
        kind: String,
        stage: Option<String>,
        by: Option<String>,
    }
}

view_of! {
    /// A kept copy of diverged data.
    SiteDivergedCopyView(v1::SiteDivergedCopy) {
        member: String,
        path: String,
        at_unix_ms: u64,
    }
}

impl From<&v1::SiteStatus> for SiteView {
    fn from(site: &v1::SiteStatus) -> Self {
        let site = site.clone();
        Self {
            role: site.role,
            term: site.term,
            other: site.other.map(Into::into),
            lag: site.lag.map(Into::into),
            change: site.change.map(Into::into),
            diverged_copies: site.diverged_copies.into_iter().map(Into::into).collect(),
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
    /// Whether not even a bound is known.
    pub fn is_unknown(&self) -> bool {
        self.bytes.is_none() && self.at_most_ms.is_none()
    }

    /// The lag in bytes and time, or since when and why it is unknown.
    pub fn text(&self) -> String {
        if let Some((bytes, ms)) = self.bytes.zip(self.ms) {
            return format!("{}, {}", format_bytes(bytes), format_duration(ms));
        }
        if let Some(age) = self.at_most_ms.map(format_duration) {
            return format!("at most {age}, bytes unknown (this warm site replays the archive)");
        }
        let since = self.unknown_since_unix_ms.map(format_timestamp);
        let since = since.map_or_else(String::new, |time| format!(" since {time}"));
        let cause = self.unknown_cause.as_deref().unwrap_or("no cause reported");
        format!("unknown{since} ({cause})")
    }
}
