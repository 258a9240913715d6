//! The versioned record format for log entries, votes, snapshots and identities.
//!
//! A record is `version (1) | crc32 (4) | length (4) | JSON`. Decoding is stricter than serde: an
//! unknown field is an error, because ignoring it would let two members apply the same entry
//! differently.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The current record format version.
pub const VERSION: u8 = 1;

const HEADER: usize = 9;

/// Why a record could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The record is shorter than a header, or does not have its declared length.
    #[error("record is truncated: found {have} of {want} bytes")]
    Truncated {
        /// Bytes found.
        have: usize,
        /// Bytes needed.
        want: usize,
    },
    /// The checksum does not match.
    #[error("record checksum mismatch")]
    Checksum,
    /// The record was written by a newer version.
    #[error("unsupported record format version {found}; this clusterd supports version {VERSION}")]
    Version {
        /// The version found.
        found: u8,
    },
    /// The record is intact but its content is not supported.
    #[error("unsupported record content: {why}")]
    Unsupported {
        /// The unsupported content.
        why: String,
    },
}

/// Encodes `value` as a record.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let payload = to_json(value)?;
    let length = u32::try_from(payload.len())
        .map_err(|_| CodecError::Unsupported {
            why: "record exceeds 4 GiB".to_owned(),
        })?
        .to_be_bytes();
    let mut record = Vec::with_capacity(HEADER + payload.len());
    record.push(VERSION);
    record.extend_from_slice(&checksum(VERSION, length, &payload).to_be_bytes());
    record.extend_from_slice(&length);
    record.extend_from_slice(&payload);
    Ok(record)
}

/// Decodes a record.
pub fn decode<T: Serialize + DeserializeOwned>(record: &[u8]) -> Result<T, CodecError> {
    let Some((header, payload)) = record.split_at_checked(HEADER) else {
        return Err(CodecError::Truncated {
            have: record.len(),
            want: HEADER,
        });
    };
    let length = [header[5], header[6], header[7], header[8]];
    let want = u32::from_be_bytes(length) as usize;
    if payload.len() != want {
        return Err(CodecError::Truncated {
            have: payload.len(),
            want,
        });
    }
    let sum = u32::from_be_bytes([header[1], header[2], header[3], header[4]]);
    if sum != checksum(header[0], length, payload) {
        return Err(CodecError::Checksum);
    }
    if header[0] != VERSION {
        return Err(CodecError::Version { found: header[0] });
    }
    from_json(payload)
}

/// Encodes `value` as plain JSON, for the wire.
pub fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    serde_json::to_vec(value).map_err(|error| CodecError::Unsupported {
        why: error.to_string(),
    })
}

/// Decodes plain JSON and rejects any field that deserialization would drop.
pub fn from_json<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let unsupported = |error: serde_json::Error| CodecError::Unsupported {
        why: error.to_string(),
    };
    let value: T = serde_json::from_slice(bytes).map_err(unsupported)?;
    let written: Value = serde_json::from_slice(bytes).map_err(unsupported)?;
    let kept = serde_json::to_value(&value).map_err(unsupported)?;
    match first_lost(&written, &kept) {
        None => Ok(value),
        Some(path) => Err(CodecError::Unsupported {
            why: format!("unknown field `{path}`"),
        }),
    }
}

/// Path of the first key of `written` that is missing in `kept`.
fn first_lost(written: &Value, kept: &Value) -> Option<String> {
    match (written, kept) {
        (Value::Object(written), Value::Object(kept)) => {
            written.iter().find_map(|(key, inner)| match kept.get(key) {
                // A null field carries no information, so it may be dropped.
                None if inner.is_null() => None,
                None => Some(key.clone()),
                Some(other) => first_lost(inner, other).map(|rest| format!("{key}.{rest}")),
            })
        }
        (Value::Array(written), Value::Array(kept)) => written
            .iter()
            .zip(kept)
            .enumerate()
            .find_map(|(index, (inner, other))| {
                first_lost(inner, other).map(|rest| format!("[{index}].{rest}"))
            }),
        _ => None,
    }
}

fn checksum(version: u8, length: [u8; 4], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[version]);
    hasher.update(&length);
    hasher.update(payload);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Small {
        a: u32,
        inner: Vec<Inner>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Inner {
        b: Option<String>,
    }

    fn small() -> Small {
        Small {
            a: 7,
            inner: vec![Inner {
                b: Some("x".to_owned()),
            }],
        }
    }

    #[test]
    fn record_round_trips() {
        assert_eq!(decode::<Small>(&encode(&small()).unwrap()), Ok(small()));
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let record = encode(&small()).unwrap();
        for bit in 0..record.len() * 8 {
            let mut damaged = record.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<Small>(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn every_truncation_is_detected() {
        let record = encode(&small()).unwrap();
        for length in 0..record.len() {
            assert!(
                decode::<Small>(&record[..length]).is_err(),
                "length {length}"
            );
        }
    }

    #[test]
    fn newer_format_version_is_rejected_with_its_number() {
        let payload = to_json(&small()).unwrap();
        let length = (payload.len() as u32).to_be_bytes();
        let mut record = vec![9];
        record.extend(checksum(9, length, &payload).to_be_bytes());
        record.extend(length);
        record.extend(payload);
        assert_eq!(
            decode::<Small>(&record),
            Err(CodecError::Version { found: 9 })
        );
    }

    #[test]
    fn unknown_field_is_reported_not_skipped() {
        let refused = from_json::<Small>(br#"{"a":7,"inner":[{"b":"x","later":1}]}"#);
        assert!(refused.unwrap_err().to_string().contains("inner.[0].later"));
    }
}
