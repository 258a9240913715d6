//! The record of its configuration that each process leaves in the state directory. It also gives
//! `clusterd --reload` its result.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use cluster_host::atomic_file::{self, Options};
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::sys::reexec::ReloadOutcome;

const FILE: &str = "loaded-config.json";

pub(super) fn salted(salt: u64, value: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salt.to_be_bytes());
    hex::encode(hmac::sign(&key, value.as_bytes()))
}

/// What a daemon process has loaded.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadRecord {
    /// Differs for each process.
    pub id: u64,
    /// When it began to read the files, in nanoseconds since boot. Older versions omit it.
    pub read_at: Option<u64>,
    /// What it could not apply.
    pub outcome: ReloadOutcome,
    pub(super) salt: u64,
    pub(super) digests: BTreeMap<String, String>,
}

impl LoadRecord {
    /// The latest record. Older versions leave none.
    pub fn read(state_dir: &Path) -> Option<LoadRecord> {
        serde_json::from_slice(&std::fs::read(state_dir.join(FILE)).ok()?).ok()
    }

    /// Records that a rotation has applied `value`, so that the next reload does not report it.
    pub(super) fn accept(state_dir: &Path, key: &str, value: &str) {
        if let Some(mut record) = Self::read(state_dir)
            && let Some(digest) = record.digests.get_mut(key)
        {
            *digest = salted(record.salt, value);
            record.store(state_dir);
        }
    }

    /// Stores the record. A full volume must not prevent a start, so a failure is only logged.
    pub fn store(&self, state_dir: &Path) {
        let options = Options {
            is_durable: false,
            ..Options::private()
        };
        let json = serde_json::to_vec(self).map_err(io::Error::from);
        if let Err(error) =
            json.and_then(|json| atomic_file::replace(&state_dir.join(FILE), &json, options))
        {
            tracing::warn!(%error, "could not record the loaded configuration");
        }
    }
}
