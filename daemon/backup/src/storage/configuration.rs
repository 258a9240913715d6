//! The history of the cluster's configuration, as `<database>/configuration/<time>-<hash>.json`.

use cluster_core::features::restore::configuration::SavedConfiguration;
use cluster_host::clock::now_signed_ms;

use crate::format::{digest, names};
use crate::{Error, Repository};

/// The folder below that of the database.
pub(crate) const FOLDER: &str = "configuration";

/// The times and names of the stored versions, oldest first.
async fn versions(repository: &Repository, database: u64) -> Result<Vec<(i64, String)>, Error> {
    let folder = format!("{database}/{FOLDER}");
    let names = repository.records(&folder).await?.into_iter();
    let names = names.filter(|name| name.ends_with(".json") || name.ends_with(".json.age"));
    let version = |name: String| {
        Some((
            name.split_once('-')?.0.parse().ok()?,
            format!("{folder}/{name}"),
        ))
    };
    Ok(names.filter_map(version).collect())
}

/// Stores the configuration, unless it is the latest one already.
///
/// # Errors
/// Fails on a store error.
pub async fn save(
    repository: &Repository,
    database: u64,
    configuration: &SavedConfiguration,
) -> Result<(), Error> {
    let text = serde_json::to_vec_pretty(configuration).map_err(Error::document(FOLDER))?;
    let hash = names::short(&digest::hash(&text)).to_owned();
    let latest = match versions(repository, database).await {
        Err(error) if error.is_denied() => None,
        listed => listed?.pop(),
    };
    if latest
        .as_ref()
        .is_some_and(|(_, name)| name.contains(&hash))
    {
        return Ok(());
    }
    // The clock of an earlier primary may have been ahead.
    let at = now_signed_ms().max(latest.map_or(0, |(at, _)| at.saturating_add(1)));
    let name = format!("{database}/{FOLDER}/{at:013}-{hash}.json");
    repository.put_private_record(&name, &text).await
}

/// The configuration that was in effect at a time, or else the next one that can be read: an older
/// one may be encrypted for a retired key. Also returns why versions were passed over.
///
/// # Errors
/// Fails if the store is unavailable.
pub async fn load(
    repository: &Repository,
    database: u64,
    unix_ms: i64,
) -> Result<(Option<SavedConfiguration>, Vec<Error>), Error> {
    let versions = versions(repository, database).await?;
    let first = versions.iter().rposition(|(at, _)| *at <= unix_ms);
    let mut problems = Vec::new();
    for (_, name) in versions.iter().skip(first.unwrap_or(0)) {
        let text = repository.get_record(name).await;
        match text.and_then(|text| serde_json::from_slice(&text).map_err(Error::document(name))) {
            Ok(configuration) => return Ok((Some(configuration), problems)),
            Err(error) if error.is_outage() => return Err(error),
            Err(error) => problems.push(error),
        }
    }
    Ok((None, problems))
}
