//! Plans a restore: the backup, the timeline and the directories. Changes nothing.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cluster_core::TimelineId;
use cluster_host::disk_space::{self, Demand};

use crate::format::manifest::{Manifest, tablespace};
use crate::format::tablespaces::TablespaceDirs;
use crate::local::binaries;
use crate::local::dirs::allocated_bytes;
use crate::restore::selection::Selection;
use crate::restore::target;
use crate::restore::target::{Route, Target};
use crate::storage::succession;
use crate::storage::usability::{Condition, Survey, survey};
use crate::storage::{chain, damage};
use crate::unpack::tablespaces;
use crate::unpack::tablespaces::TablespaceLayout;
use crate::{Error, Repository};

/// A restore that is ready to run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The backup, the timeline and the target.
    pub route: Route,
    /// The backup's ancestors, starting with the full backup.
    pub builds_on: Vec<Manifest>,
    /// The path of `pg_combinebackup`, if it is needed.
    pub combine: Option<PathBuf>,
    /// The destination data directory.
    pub into: PathBuf,
    /// The destination of each tablespace.
    pub tablespaces: TablespaceDirs,
    /// The disk space that unpacking needs, in bytes.
    pub bytes: u64,
    /// Why other backups and timelines are not used.
    pub skipped: Vec<String>,
    /// The condition of the chosen backup.
    pub condition: Condition,
    /// As it was requested.
    pub scope: Scope,
    /// The databases to restore.
    pub selection: Selection,
}

impl Plan {
    /// The backup of the chain that `error` proves to be damaged.
    pub fn damaged_by(&self, error: &Error) -> Option<&Manifest> {
        let (_, id) = damage::blamed_by(error)?;
        let mut chain = self.builds_on.iter().chain([&self.route.backup]);
        chain.find(|backup| backup.id == id)
    }

    /// The entries of the destination that the restore replaces.
    pub(super) fn replaced_entries(&self) -> std::io::Result<Vec<PathBuf>> {
        let mut paths = cluster_host::files::list(&self.into)?;
        paths.retain(|path| !self.scope.keep.iter().any(|name| path.ends_with(name)));
        Ok(paths)
    }
}

/// What a restore need not fetch. By default it writes everything to an empty directory.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// A data directory from which matching blocks are copied.
    pub donor: Option<PathBuf>,
    /// Entries of the destination that are left alone.
    pub keep: Vec<String>,
    /// Directories whose space counts as free.
    pub reclaimable: Vec<PathBuf>,
    /// The names of the databases to restore, or none for all.
    pub databases: Vec<String>,
    /// Backups that must not be used, even as ancestors.
    pub excluded: Vec<String>,
}

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct RestoreRequest<'a> {
    /// The recovery target.
    pub target: Target,
    /// The system identifier. If `None`, the repository must belong to one cluster. The backup or
    /// the target time may select a database that an upgrade has replaced with it.
    pub database: Option<u64>,
    /// The backup ID. Defaults to the newest backup that ended before the target.
    pub backup: Option<&'a str>,
    /// The destination data directory. It may hold data: matching blocks are kept, and the rest is
    /// removed.
    pub into: &'a Path,
    /// Follow this timeline instead of the one that the target implies.
    pub timeline: Option<TimelineId>,
    /// The directory of `pg_combinebackup`.
    pub bin_dir: Option<&'a Path>,
    /// Where to restore tablespaces.
    pub tablespace_layout: TablespaceLayout<'a>,
}

/// Chooses the backup, and validates the target and the destination.
///
/// # Errors
/// Returns [`Error::Refused`] with the reason and, where possible, a remedy.
pub async fn plan_with(
    repository: &Repository,
    request: RestoreRequest<'_>,
    scope: Scope,
) -> Result<Plan, Error> {
    let (listed, route) = Box::pin(choose(repository, &request, &scope.excluded)).await?;
    let chosen = &route.backup;
    let (builds_on, combine, bytes) = chain_requirements(&listed, chosen, request.bin_dir)?;
    for backup in builds_on.iter().chain([chosen]) {
        if let Some(key) = &backup.key {
            // Fail before anything is written.
            repository.open_key(backup.database, key).await?;
        }
    }
    let selection = Selection::of(repository, chosen, &scope.databases).await?;
    let tablespaces =
        tablespaces::destinations(repository, chosen, request.into, request.tablespace_layout)
            .await?;
    let restores_all = selection.is_none().then(|| {
        format!(
            "--database, because backup {} has an older format: every database is restored",
            chosen.id
        )
    });
    let selection = selection.unwrap_or_default();
    let flawed = listed
        .conditions
        .iter()
        .filter(|(id, condition)| **id != chosen.id && !condition.is_clean());
    let passed_over = flawed
        .map(|(id, condition)| condition.describe(id))
        .chain(route.alternatives.clone())
        .collect();
    let mut plan = Plan {
        condition: listed.condition(&chosen.id).clone(),
        tablespaces,
        route,
        builds_on,
        combine,
        into: request.into.to_owned(),
        bytes: bytes.saturating_sub(selection.omitted_bytes),
        skipped: passed_over,
        scope,
        selection,
    };
    plan.skipped.extend(restores_all);
    require_disk_space(&plan)?;
    Ok(plan)
}

/// Chooses only the backup and the timeline.
pub async fn route(repository: &Repository, request: RestoreRequest<'_>) -> Result<Route, Error> {
    Ok(Box::pin(choose(repository, &request, &[])).await?.1)
}

async fn choose(
    repository: &Repository,
    request: &RestoreRequest<'_>,
    excluded: &[String],
) -> Result<(Survey, Route), Error> {
    let selecting = succession::select(
        repository,
        request.database,
        request.backup,
        request.target.unix_ms(),
    );
    let selected = Box::pin(selecting).await?;
    let mut listed = survey(repository, selected.database).await?;
    if selected.has_predecessors && listed.backups.is_empty() && request.backup.is_none() {
        return Err(Error::Refused(
            "the current database has no backup (for the one from before the major upgrade, \
             give an earlier time or name its backup)"
                .to_owned(),
        ));
    }
    listed.backups.retain(|backup| {
        !backup
            .builds_on()
            .iter()
            .chain([&backup.id])
            .any(|id| excluded.contains(id))
    });
    let backups = of_one_database(repository, &listed, request.backup)?;
    let among = |backups| {
        Box::pin(target::choose(
            repository,
            backups,
            request.backup.is_some(),
            request.target.clone(),
            request.timeline,
        ))
    };
    let mut clean = backups.clone();
    let mut route = among(backups).await?;
    // WAL does not carry the corruption of a file, so an older clean backup gives a better copy.
    clean.retain(|backup| listed.condition(&backup.id).is_clean());
    if !listed.condition(&route.backup.id).is_clean() && !clean.is_empty() {
        match among(clean).await {
            Ok(better) if better.timeline == route.timeline => route = better,
            Ok(_) | Err(Error::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    route.final_wal = selected.final_wal;
    Ok((listed, route))
}

/// Returns the backup's ancestors, `pg_combinebackup` if it is needed, and the required disk space.
fn chain_requirements(
    listed: &Survey,
    chosen: &Manifest,
    bin_dir: Option<&Path>,
) -> Result<(Vec<Manifest>, Option<PathBuf>, u64), Error> {
    let needed = chain::resolve(&listed.backups, chosen)
        .map_err(|missing| Error::Refused(chain::missing_ancestor(&chosen.id, missing)))?;
    let files = needed.iter().flat_map(|backup| &backup.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let before = needed.iter().filter(|backup| backup.id != chosen.id);
    let builds_on: Vec<Manifest> = before.map(|backup| (*backup).clone()).collect();
    if builds_on.is_empty() || chosen.has_blocks() {
        return Ok((builds_on, None, chosen.restored_bytes()));
    }
    // The unpacked backups and the combined result exist at the same time.
    Ok((
        builds_on,
        Some(combine_program(chosen, bin_dir)?),
        2 * bytes,
    ))
}

fn combine_program(backup: &Manifest, bin_dir: Option<&Path>) -> Result<PathBuf, Error> {
    let binary = bin_dir.map(|dir| binaries::of_major(dir, backup.major).join("pg_combinebackup"));
    binary.filter(|path| path.exists()).ok_or_else(|| {
        Error::Refused(format!(
            "backup {} is incremental ({}): --bin-dir must name the directory with \
             pg_combinebackup of PostgreSQL {}",
            backup.id,
            backup.kind(),
            backup.major
        ))
    })
}

/// The candidate backups: the named one in any condition, or the usable ones of the only database.
/// Never empty.
fn of_one_database(
    repository: &Repository,
    listed: &Survey,
    wanted: Option<&str>,
) -> Result<Vec<Manifest>, Error> {
    let damaged = listed.problems();
    let refused = |reason: String| {
        let reason = [&[reason][..], &damaged].concat().join("; ");
        Err(Error::Refused(reason))
    };
    let backups = &listed.backups;
    if let Some(id) = wanted {
        let named = backups.iter().filter(|backup| backup.id == id);
        let named: Vec<Manifest> = named.cloned().collect();
        return if named.is_empty() {
            refused(format!("there is no backup named {id}"))
        } else {
            Ok(named)
        };
    }
    let databases: BTreeSet<u64> = backups.iter().map(|backup| backup.database).collect();
    match databases.len() {
        0 => refused(format!("there is no backup in {}", repository.location())),
        1 if listed.usable().next().is_none() => {
            refused("no backup is usable (--backup tries one regardless)".to_owned())
        }
        1 => Ok(listed.usable().cloned().collect()),
        _ => refused(format!(
            "the repository contains backups of several databases ({}): select \
             one with --backup",
            databases
                .iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        )),
    }
}

/// Checks the space on each destination volume, counting the data that the restore replaces.
fn require_disk_space(plan: &Plan) -> Result<(), Error> {
    let Plan {
        into,
        bytes,
        tablespaces,
        selection,
        ..
    } = plan;
    let parts = plan.builds_on.iter().filter(|_| plan.combine.is_some());
    let backups = parts.chain([&plan.route.backup]);
    let elsewhere = |number: &str| tablespaces.get(number).filter(|dir| !dir.starts_with(into));
    let files = backups.flat_map(Manifest::restored_sizes);
    let outside: Vec<(&Path, u64)> = files
        .filter_map(|(name, bytes)| {
            let dir = elsewhere(tablespace(name)?)?;
            Some((dir.as_path(), bytes))
        })
        .collect();
    if outside.is_empty() && tablespaces.keys().any(|number| elsewhere(number).is_some())
        || selection.omitted_bytes == 0 && !selection.omitted.is_empty()
    {
        // pgBackRest reports only the total size.
        return Ok(());
    }
    let own = bytes.saturating_sub(outside.iter().map(|(_, bytes)| bytes).sum());
    let written = outside.into_iter().chain([(into.as_path(), own)]);
    let written = written.map(|(path, bytes)| Demand::writing(path, bytes));
    let replaced = tablespaces.keys().filter_map(|number| elsewhere(number));
    let replaced: BTreeSet<&PathBuf> = replaced
        .chain([into])
        .chain(&plan.scope.reclaimable)
        .collect();
    let freed = replaced.into_iter().map(|path| Demand {
        path,
        needs: 0,
        frees: allocated_bytes(path),
    });
    let volumes = disk_space::by_volume(written.chain(freed));
    let mut volumes = volumes
        .map_err(|error| Error::Refused(error.to_string()))?
        .into_iter();
    match volumes.find(|volume| volume.needs > volume.available) {
        Some(disk_space::Balance {
            path,
            needs,
            available,
        }) => Err(Error::NoSpace {
            message: format!(
                "not enough disk space at {}: {needs} bytes needed, {available} available",
                path.display()
            ),
            needs,
            available,
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::{Epoch, Lsn, TimelineId};
    use jiff::Timestamp;

    use crate::format::names;
    use crate::format::names::WalName;
    use crate::{Extent, StoredFile, wal};

    use super::*;

    fn backup(id: &str, end: u64, ended_unix_ms: i64) -> Manifest {
        Manifest {
            format: 1,
            id: id.to_owned(),
            database: 7,
            major: 15,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(2),
            start: Lsn(end - 100),
            end: Lsn(end),
            began_unix_ms: ended_unix_ms - 5000,
            ended_unix_ms,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: Extent::Full,
            files: vec![StoredFile {
                pieces: Vec::new(),
                name: "base.tar".to_owned(),
                bytes: 10,
                sha256: String::new(),
            }],
        }
    }

    async fn plan(repository: &Repository, request: RestoreRequest<'_>) -> Result<Plan, Error> {
        plan_with(repository, request, Scope::default()).await
    }

    fn request_for<'a>(
        target: Target,
        backup: Option<&'a str>,
        into: &'a Path,
    ) -> RestoreRequest<'a> {
        RestoreRequest {
            target,
            database: None,
            backup,
            into,
            timeline: None,
            bin_dir: None,
            tablespace_layout: TablespaceLayout::Standalone,
        }
    }

    async fn filled(dir: &Path) -> Repository {
        let repository = Repository::open(&dir.display().to_string()).expect("a directory");
        for manifest in [
            backup("a", 1000, 1_700_000_000_000),
            backup("b", 2000, 1_700_001_000_000),
        ] {
            let name = names::of_backup(7, &manifest.id, names::MANIFEST);
            let text = serde_json::to_vec(&manifest).expect("encodes");
            repository.put_new(&name, text.into()).await.expect("put");
            let object = manifest.object("base.tar");
            repository.put_new(&object, "x".into()).await.expect("put");
        }
        repository
    }

    #[tokio::test]
    async fn the_newest_backup_before_the_target_is_taken() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = filled(dir.path()).await;
        let into = dir.path().join("new");
        let at = |unix| Target::Time(Timestamp::from_second(unix).expect("a moment"));
        for (target, chosen) in [
            (Target::Latest, "b"),
            (at(1_700_000_999), "a"),
            (at(1_700_001_000), "b"),
            (Target::Lsn(Lsn(1999)), "a"),
            (Target::Lsn(Lsn(2000)), "b"),
        ] {
            let found = plan(&repository, request_for(target.clone(), None, &into)).await;
            assert_eq!(found.expect("a plan").route.backup.id, chosen, "{target:?}");
        }
    }

    #[tokio::test]
    async fn impossible_restore_is_rejected_before_any_change() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = filled(dir.path()).await;
        let into = dir.path().join("new");
        let at = |unix| Target::Time(Timestamp::from_second(unix).expect("a moment"));
        let reason = async |target, wanted, into: &Path| {
            let refused = plan(&repository, request_for(target, wanted, into)).await;
            refused.expect_err("refused").to_string()
        };
        assert!(
            reason(at(1_600_000_000), None, &into)
                .await
                .contains("first recoverable")
        );
        assert!(
            reason(at(1_700_000_500), Some("b"), &into)
                .await
                .contains("after the target")
        );
        assert!(
            reason(at(32_503_680_000), None, &into)
                .await
                .contains("future")
        );
        assert!(
            reason(Target::Latest, Some("c"), &into)
                .await
                .contains("no backup named c")
        );
        assert!(!into.exists());
        let empty = tempfile::tempdir().expect("a directory");
        let nothing = Repository::open(&empty.path().display().to_string()).expect("opens");
        let refused = plan(
            &nothing,
            request_for(Target::Latest, None, &empty.path().join("x")),
        )
        .await;
        assert!(
            refused
                .expect_err("refused")
                .to_string()
                .contains("no backup in")
        );
    }

    /// A grant that never led to a promotion leaves an unused timeline ID, for which other members
    /// may have archived a placeholder.
    #[tokio::test]
    async fn finds_newest_timeline_past_unused_timeline_ids() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = filled(dir.path()).await;
        let store = async |timeline: u32, text: &str| {
            let file = dir.path().join("history");
            std::fs::write(&file, text).expect("written");
            let name = WalName::parse(&TimelineId(timeline).history_file()).expect("a name");
            let stored = wal::push(&repository, 7, Epoch(9), &name, &file).await;
            stored.expect("stored");
        };
        let newest = async || {
            let into = dir.path().join("new");
            let found = plan(&repository, request_for(Target::Latest, None, &into)).await;
            found.expect("a plan").route.timeline
        };
        assert_eq!(newest().await, TimelineId(2));
        store(2, "1\t0/100\tno\n").await;
        store(4, "1\t0/0\tnobody used it\n").await;
        store(5, "1\t0/100\tno\n2\t0/900\tno\n").await;
        assert_eq!(newest().await, TimelineId(5));
        // Timeline 6 forked from timeline 2 before either backup was consistent.
        store(6, "1\t0/100\tno\n2\t0/10\tno\n").await;
        store(7, "1\t0/0\tnobody used it\n").await;
        let into = dir.path().join("new");
        let left = plan(&repository, request_for(Target::Latest, None, &into)).await;
        let reason = left.expect_err("refused").to_string();
        assert!(
            reason.contains("leads to timeline 6") && reason.contains("(the newest is b)"),
            "{reason}"
        );
        let named = plan(&repository, request_for(Target::Latest, Some("b"), &into)).await;
        assert_eq!(named.expect("a plan").route.timeline, TimelineId(5));
    }

    #[tokio::test]
    async fn skips_backups_on_abandoned_timelines() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = filled(dir.path()).await;
        // Timeline 3 forked from timeline 2 between the two backups.
        let file = dir.path().join("history");
        std::fs::write(&file, "2\t0/500\tno\n").expect("written");
        let name = WalName::parse(&TimelineId(3).history_file()).expect("a name");
        let stored = wal::push(&repository, 7, Epoch(9), &name, &file).await;
        stored.expect("stored");
        let into = dir.path().join("new");
        let found = plan(&repository, request_for(Target::Latest, None, &into)).await;
        let found = found.expect("a plan");
        assert_eq!(
            (found.route.backup.id.as_str(), found.route.timeline),
            ("a", TimelineId(3))
        );
    }

    #[tokio::test]
    async fn damaged_manifest_does_not_block_other_backups() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = filled(dir.path()).await;
        let name = names::of_backup(7, "b", names::MANIFEST);
        std::fs::write(dir.path().join(name), "{").expect("damaged");
        let into = dir.path().join("new");
        let found = plan(&repository, request_for(Target::Latest, None, &into)).await;
        let found = found.expect("a plan");
        assert_eq!(found.route.backup.id, "a");
        assert!(found.skipped[0].contains("/b/"), "{:?}", found.skipped);
        let named = plan(&repository, request_for(Target::Latest, Some("b"), &into)).await;
        let reason = named.expect_err("refused").to_string();
        assert!(
            reason.contains("no backup named b") && reason.contains("could not parse"),
            "{reason}"
        );
    }
}
