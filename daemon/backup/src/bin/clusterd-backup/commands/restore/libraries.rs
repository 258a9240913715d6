//! The libraries that a standalone copy preloads.

use std::path::Path;

use cluster_backup::Repository;
use cluster_backup::storage::configuration;
use cluster_core::features::settings::libraries::{PARAMETER, listed};
use cluster_host::{error_chain, installation};

use crate::recovery::Prepared;

/// Statements fail in a database that has one of these extensions without its library. None of them
/// acts outside the server, provided that TimescaleDB starts no jobs.
const NEEDED: [&str; 3] = ["timescaledb", "pg_stat_statements", "pgaudit"];
const NO_JOBS: (&str, &str) = ("timescaledb.max_background_workers", "0");

/// The parameters that load those of [`NEEDED`] that the original preloaded and that are installed.
pub async fn parameters(
    repository: &Repository,
    prepared: &Prepared,
    backup_unix_ms: i64,
    bin_dir: &Path,
) -> Vec<(String, String)> {
    let at = prepared.stop.newest_commit_unix_ms;
    let saved = configuration::load(repository, prepared.database, at.unwrap_or(backup_unix_ms));
    let saved = match saved.await {
        Ok((saved, _)) => saved.unwrap_or_default(),
        // The data can be restored without them.
        Err(error) => {
            let error = error_chain(&error);
            eprintln!("clusterd-backup: warning: the copy preloads no libraries: {error}");
            return Vec::new();
        }
    };
    let original = [&saved.settings.parameters, &saved.parameters].map(listed);
    let was_loaded = |name: &&str| {
        let files = original.iter().flatten();
        files
            .filter_map(|it| Path::new(it).file_stem())
            .any(|it| it == *name)
    };
    let mut names = Vec::from_iter(NEEDED.into_iter().filter(was_loaded));
    names.retain(|name| installation::has_library(bin_dir, name) == Some(true));
    let mut parameters = vec![(PARAMETER.to_owned(), names.join(","))];
    if names.contains(&"timescaledb") {
        parameters.push((NO_JOBS.0.to_owned(), NO_JOBS.1.to_owned()));
    }
    parameters
}
