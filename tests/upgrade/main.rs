//! Upgrades from the previous release, on real clusters.
//!
//! `cargo xtask test` builds that release and passes its directory in `MATRIARCH_EARLIER_PROGRAMS`.
//! Without it the upgrade tests fail; they are never skipped.

#[allow(dead_code, reason = "shared with the scenarios, which use the rest")]
#[path = "../scenarios/drill.rs"]
mod drill;
#[path = "../compatibility/fixtures.rs"]
mod fixtures;
#[path = "../scenarios/security/operator.rs"]
mod operator;
mod outputs;
mod release;
mod rolling;
mod security;
mod stored_data;
