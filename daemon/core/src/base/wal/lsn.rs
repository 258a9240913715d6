//! A WAL position, as PostgreSQL prints it (`16/B374D848`).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A byte position in the write-ahead log, counted from the start of the cluster's WAL.
///
/// Fields of this type should state which position they hold: receive, flush, replay or end of WAL.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The invalid position `0/0`.
    pub const ZERO: Lsn = Lsn(0);

    /// The number of bytes by which `self` lags `ahead`, or 0 if it does not lag.
    pub fn bytes_behind(self, ahead: Lsn) -> u64 {
        ahead.0.saturating_sub(self.0)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

/// The text is not a WAL position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a WAL position (expected the form 16/B374D848)")]
pub struct InvalidLsn(pub String);

impl FromStr for Lsn {
    type Err = InvalidLsn;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || InvalidLsn(text.to_owned());
        let (high, low) = text.split_once('/').ok_or_else(bad)?;
        // `from_str_radix` would also accept a sign.
        let is_half = |half: &str| {
            (1..=8).contains(&half.len()) && half.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        if !is_half(high) || !is_half(low) {
            return Err(bad());
        }
        let high = u64::from_str_radix(high, 16).map_err(|_| bad())?;
        let low = u64::from_str_radix(low, 16).map_err(|_| bad())?;
        Ok(Lsn((high << 32) | low))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lsn_round_trips() {
        for text in ["0/0", "16/B374D848", "FFFFFFFF/FFFFFFFF", "0/3000060"] {
            assert_eq!(text.parse::<Lsn>().expect("valid").to_string(), text);
        }
    }

    #[test]
    fn rejects_malformed_lsn() {
        for text in [
            "",
            "/",
            "1/",
            "/1",
            "16B374D848",
            "x/1",
            "123456789/0",
            "1/2/3",
        ] {
            assert!(text.parse::<Lsn>().is_err(), "{text}");
        }
    }
}
