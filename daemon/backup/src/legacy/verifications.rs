//! Releases up to 0.2.0 stored the report of a failed verification, but no record of damage. A report
//! does not tell damage from a fault of the host, so the backup is only marked.

use cluster_core::features::backups::state::run::VerifyLevel;
use futures_util::future::try_join_all;
use serde::Deserialize;

use crate::{Error, Manifest, Repository};

#[derive(Default, Deserialize)]
struct Report {
    backup: String,
    version: String,
    levels: Vec<Level>,
}

#[derive(Deserialize)]
struct Level {
    level: VerifyLevel,
    outcome: String,
}

/// The backups that failed a level and have not passed it since, each with the reason.
pub(crate) async fn failed(
    repository: &Repository,
    database: u64,
    backups: &[Manifest],
) -> Result<Vec<(String, String)>, Error> {
    let old = backups.iter().filter(|backup| backup.packed.is_none());
    let oldest = old.map(|backup| backup.began_unix_ms).min();
    let Some(oldest) = oldest.filter(|_| repository.stanza().is_none()) else {
        return Ok(Vec::new());
    };
    let oldest = jiff::Timestamp::from_millisecond(oldest).unwrap_or_default();
    let folder = format!("{database}/verification");
    let first = format!("{folder}/{}", oldest.strftime("%Y%m%d"));
    let (mut names, mut open) = (repository.list(&folder).await?, Vec::new());
    names.retain(|name| *name >= first);
    for batch in names.chunks(repository.requests()) {
        for text in try_join_all(batch.iter().map(|name| repository.get(name))).await? {
            let report: Report =
                serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default();
            let is_old = matches!(report.version.get(..4), Some("0.1." | "0.2."));
            for Level { level, outcome } in report.levels {
                let check = (report.backup.clone(), level);
                match outcome.as_str() {
                    // A gap in the archive is no fault of the backup.
                    "failed" if is_old && level != VerifyLevel::Archive => open.push(check),
                    "passed" => open.retain(|failed| *failed != check),
                    _ => {}
                }
            }
        }
    }
    let reason = |backup: &Manifest| {
        let (id, level) = open.iter().find(|(id, level)| {
            *id == backup.id || *level == VerifyLevel::Files && backup.builds_on().contains(id)
        })?;
        let why = format!("{id} failed a verification at level {}", level.as_str());
        Some((backup.id.clone(), why))
    };
    Ok(backups.iter().filter_map(reason).collect())
}
