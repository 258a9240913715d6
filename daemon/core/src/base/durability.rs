//! The durability mode.

use serde::{Deserialize, Serialize};

use super::keyword::InvalidKeyword;

/// The durability mode: which standbys must acknowledge a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
#[strum(parse_err_ty = InvalidKeyword, parse_err_fn = invalid_mode)]
pub enum Mode {
    /// `k` standbys, or as many as are available. With none left, the cluster falls back to
    /// asynchronous commits until one returns. No automatic failover loses an acknowledged write.
    /// This is the only definition of the default mode for new clusters.
    #[default]
    Sync,
    /// At least `k_min` standbys. Writes block while fewer are available.
    Strict,
    /// No standby. A failover may lose the latest transactions, up to
    /// `maximum_lag_on_failover_bytes` of WAL.
    Async,
}

impl Mode {
    /// The name used in files and output.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

fn invalid_mode(text: &str) -> InvalidKeyword {
    InvalidKeyword::new("mode", text, "sync, strict or async")
}
