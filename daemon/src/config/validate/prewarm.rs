//! Validates the `prewarm*` keys of `[postgres]`.

use std::time::Duration;

use cluster_core::base::units;

use super::super::PrewarmConfig;
use super::super::file::PostgresTable;
use super::Validator;

const DEFAULT_RATE: &str = "32MB";
const DEFAULT_INTERVAL: &str = "300s";
const MIN_RATE: u64 = 64 << 10;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3600);

impl Validator<'_> {
    /// `None` if prewarming is off. Its other keys are validated anyway.
    pub(super) fn prewarm(&mut self, table: &PostgresTable) -> Option<PrewarmConfig> {
        let text = table.prewarm_rate_limit.as_deref().unwrap_or(DEFAULT_RATE);
        let rate = match units::bytes(text) {
            Ok(rate) if rate >= MIN_RATE => Ok(rate),
            Ok(_) => Err("must be at least 64kB per second".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let text = table
            .prewarm_interval
            .as_deref()
            .unwrap_or(DEFAULT_INTERVAL);
        let interval = self.duration_in(
            "postgres.prewarm_interval",
            text,
            MIN_INTERVAL..=MAX_INTERVAL,
        );
        let rate = self.valid("postgres.prewarm_rate_limit", rate)?;
        table.prewarm.then_some(PrewarmConfig { rate, interval })
    }
}
