//! The properties of the fixture that a seed varies.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// One variant of the database and its workload.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Whether gRPC requires client certificates.
    pub client_certificates: bool,
    /// Data checksums, or else `wal_log_hints`.
    pub checksums: bool,
    /// `shared_preload_libraries`.
    pub preload: &'static str,
    /// `log_destination` of the logging collector; `None` keeps Debian's logging.
    pub collector: Option<&'static str>,
    /// Encoding of the database `legacy`.
    pub encoding: &'static str,
    /// `default_transaction_isolation` of the databases `postgres` and `template1`.
    pub isolation: &'static str,
    /// A default of the role `postgres`, which the daemon connects as.
    pub superuser_default: &'static str,
    /// `max_standby_streaming_delay`.
    pub standby_delay: &'static str,
    /// Savepoints in one transaction; always more than the 64 that a backend caches.
    pub savepoints: u32,
    /// Duration of long transactions and standby queries, in seconds.
    pub long_seconds: u32,
}

impl Profile {
    /// The variant for a seed.
    pub fn from_seed(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        Self {
            client_certificates: rng.random(),
            checksums: rng.random(),
            preload: pick(
                rng,
                &[
                    "pg_stat_statements",
                    "pg_stat_statements,auto_explain",
                    "pg_stat_statements,pg_prewarm",
                ],
            ),
            collector: pick(
                rng,
                &[None, Some("stderr"), Some("csvlog"), Some("jsonlog")],
            ),
            encoding: pick(rng, &["LATIN1", "WIN1251", "EUC_JP"]),
            isolation: pick(rng, &["serializable", "repeatable read"]),
            superuser_default: pick(
                rng,
                &[
                    "default_transaction_read_only = on",
                    "statement_timeout = '50ms'",
                    "idle_session_timeout = '1s'",
                    "role = app",
                ],
            ),
            standby_delay: pick(rng, &["-1", "30s", "2s"]),
            savepoints: rng.random_range(70..200),
            long_seconds: rng.random_range(4..12),
        }
    }
}

fn pick<T: Copy>(rng: &mut StdRng, values: &[T]) -> T {
    values[rng.random_range(0..values.len())]
}
