//! Backup chains: a full backup and the incremental backups that depend on it. Restoring a backup
//! needs all of its ancestors.

use crate::format::manifest::{Extent, Manifest};
use crate::format::names;

use crate::{Error, Repository};

pub use crate::format::manifest::BackupType;

/// The backups needed to restore `last`, ending with `last` itself.
///
/// # Errors
/// Returns the ID of the first missing ancestor.
pub fn resolve<'a>(
    backups: &'a [Manifest],
    last: &'a Manifest,
) -> Result<Vec<&'a Manifest>, &'a str> {
    let found = last.builds_on().iter().map(|id| {
        let mut all = backups.iter();
        let found = all.find(|backup| backup.id == *id && backup.database == last.database);
        found.ok_or(id.as_str())
    });
    found.chain([Ok(last)]).collect()
}

/// Checks that a block-level backup, stored through `writer`, could be restored on top of `chain`.
/// The backups must be usable.
pub async fn require_extensible(
    reader: &Repository,
    writer: &Repository,
    chain: &[Manifest],
) -> Result<(), Error> {
    for backup in chain {
        let refuse = |reason: &str| Err(Error::Refused(format!("backup {} {reason}", backup.id)));
        if matches!(backup.extent, Extent::Since(_)) {
            return refuse("has the incremental format of version 0.1.0");
        }
        if backup.key.is_some() == writer.recipients().is_empty() {
            return refuse("was taken before encryption was turned on or off");
        }
        let Some(key) = &backup.key else { continue };
        for recipient in writer.recipients() {
            let name = names::wrapped_key(backup.database, key, &recipient.to_string());
            if reader.size(&name).await?.is_none() {
                return refuse(&format!("is not encrypted for {recipient}"));
            }
        }
    }
    Ok(())
}

/// The error message for a backup whose ancestor is missing.
pub fn missing_ancestor(id: &str, missing: &str) -> String {
    format!("backup {id} depends on backup {missing}, which is missing")
}

#[cfg(test)]
mod tests {
    use cluster_core::{Epoch, Lsn, TimelineId};

    use super::*;

    fn backup(id: &str, extent: Extent) -> Manifest {
        Manifest {
            format: 1,
            id: id.to_owned(),
            database: 7,
            major: 17,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(1),
            start: Lsn(100),
            end: Lsn(200),
            began_unix_ms: 0,
            ended_unix_ms: 0,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent,
            files: Vec::new(),
        }
    }

    fn since(ids: &[&str]) -> Extent {
        Extent::Since(ids.iter().map(|id| (*id).to_owned()).collect())
    }

    #[test]
    fn backup_with_missing_base_is_reported_and_not_used() {
        let backups = vec![
            backup("a", Extent::Full),
            backup("b", since(&["a"])),
            backup("c", since(&["a", "b"])),
            backup("d", since(&["x"])),
        ];
        let needed = resolve(&backups, &backups[2]).expect("whole");
        let ids: Vec<&str> = needed.iter().map(|backup| backup.id.as_str()).collect();
        assert_eq!(ids, ["a", "b", "c"]);
        assert_eq!(resolve(&backups, &backups[3]), Err("x"));
    }

    #[test]
    fn full_backup_manifest_omits_extent_field() {
        let text = serde_json::to_string(&backup("a", Extent::Full)).expect("encodes");
        assert!(!text.contains("extent"), "{text}");
        let other = backup("b", since(&["a"]));
        let text = serde_json::to_string(&other).expect("encodes");
        let back: Manifest = serde_json::from_str(&text).expect("decodes");
        assert_eq!((back.kind().as_str(), back), ("since a", other));
    }
}
