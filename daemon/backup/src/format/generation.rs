//! The markers with which a quorum recovery stops earlier Raft generations from deleting.

use std::fmt;
use std::str::FromStr;

use cluster_core::ClusterState;
use cluster_core::features::quorum_recovery::state::RaftGeneration;

use crate::Error;

/// One Raft generation of one cluster, written as `CLUSTER/NUMBER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterGeneration {
    /// The cluster's id.
    pub cluster: String,
    /// The generation.
    pub number: RaftGeneration,
}

impl ClusterGeneration {
    /// The generation that `state` belongs to. `None` until the cluster has formed.
    pub fn of(state: &ClusterState) -> Option<ClusterGeneration> {
        let recovery = state.quorum_recovery.as_ref();
        Some(ClusterGeneration {
            cluster: state.identity.as_ref()?.id.0.clone(),
            number: recovery.map_or(RaftGeneration(1), |recovery| recovery.generation),
        })
    }

    /// The name of its marker, relative to the folder of all markers.
    pub(crate) fn marker(&self) -> String {
        format!("{self}.json")
    }

    /// `None` for a file that is no marker.
    pub(crate) fn from_marker(name: &str) -> Option<ClusterGeneration> {
        name.strip_suffix(".json")?.parse().ok()
    }
}

impl fmt::Display for ClusterGeneration {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{:016x}", self.cluster, self.number.0)
    }
}

impl FromStr for ClusterGeneration {
    type Err = Error;

    fn from_str(text: &str) -> Result<ClusterGeneration, Error> {
        let parsed = text.split_once('/').and_then(|(cluster, digits)| {
            let number = u64::from_str_radix(digits, 16).ok()?;
            (!cluster.is_empty() && digits.len() == 16).then(|| ClusterGeneration {
                cluster: cluster.to_owned(),
                number: RaftGeneration(number),
            })
        });
        parsed.ok_or_else(|| {
            Error::Refused(format!(
                "invalid generation `{text}` (expected a cluster id, `/` and 16 hexadecimal digits)"
            ))
        })
    }
}

/// Fails if a marker is later than `own`. A caller that states no generation may be any lost host,
/// so every marker stops it. The markers of another cluster do not stop one that does.
pub(crate) fn require_latest(
    own: Option<&ClusterGeneration>,
    markers: &[ClusterGeneration],
) -> Result<(), Error> {
    let later = markers.iter().filter(|marker| {
        own.is_none_or(|own| marker.cluster == own.cluster && marker.number > own.number)
    });
    match (later.max_by_key(|marker| marker.number), own) {
        (None, _) => Ok(()),
        (Some(_), Some(_)) => Err(Error::EarlierGeneration),
        (Some(latest), None) => Err(Error::GenerationNotStated(latest.to_string())),
    }
}
