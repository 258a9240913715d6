//! Which cluster may archive each database of a repository.
//!
//! A restored copy has the system identifier of its original, and a restore follows the highest
//! timeline, whoever wrote it. Each database therefore has one owner. Only a quorum recovery, the
//! promotion of a paired site and an operator's `--take-over` change it.

mod record;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use cluster_core::{ClusterId, ClusterState, TimelineId};

use crate::format::names;
use crate::storage::succession::Succession;
use crate::{Error, Repository};
use record::{Claimant, Record};

const FOLDER: &str = "owner";

/// What a cluster can offer if the records do not name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entitlement {
    /// Nothing.
    None,
    /// It has used this repository, possibly before repositories recorded their owner.
    EarlierUse,
    /// An operator has asked for a transfer.
    TakeOver,
}

/// The records that would make a cluster the owner. Empty if it already is.
#[derive(Debug, Default)]
pub struct Claim {
    records: Vec<Record>,
    /// Whether another cluster loses the repository.
    pub is_transfer: bool,
}

impl Claim {
    /// Stores the records.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn store(&self, repository: &Repository) -> Result<(), Error> {
        for record in &self.records {
            repository
                .put_record(&format!("{FOLDER}/{}", record.name()), b"{}")
                .await?;
        }
        Ok(())
    }

    fn add(&mut self, database: u64, latest: Option<&Record>, owner: &Claimant) {
        if latest.is_none_or(|it| it.owner != *owner) {
            let number = latest.map_or(1, |it| it.number.saturating_add(1));
            self.records.push(Record {
                database,
                number,
                owner: owner.clone(),
            });
        }
    }
}

/// The records of one database, oldest first.
async fn history(repository: &Repository, database: u64) -> Result<Vec<Record>, Error> {
    let names = repository.records(FOLDER).await?;
    let records = names.iter().filter_map(|name| Record::parse(name));
    Ok(records.filter(|it| it.database == database).collect())
}

fn foreign(repository: &Repository) -> Error {
    Error::ForeignRepository(repository.location().to_owned())
}

/// The cluster that owns a database, if that is recorded.
///
/// # Errors
/// Fails on a store error.
pub async fn of(repository: &Repository, database: u64) -> Result<Option<ClusterId>, Error> {
    let latest = history(repository, database).await?.pop();
    Ok(latest.map(|it| ClusterId(it.owner.generation.cluster)))
}

/// Whether the archive of a database may have WAL of this cluster.
///
/// # Errors
/// Fails on a store error.
pub async fn has_belonged_to(
    repository: &Repository,
    database: u64,
    cluster: &str,
) -> Result<bool, Error> {
    let history = history(repository, database).await?;
    // A site that was just promoted may archive before it has stored its record.
    let may_be_own = |it: &Record| it.owner.cluster() == cluster || it.owner.site.is_some();
    Ok(history.is_empty() || history.iter().any(may_be_own))
}

/// The timelines of a database that have archived WAL.
///
/// # Errors
/// Fails on a store error.
pub async fn timelines(
    repository: &Repository,
    database: u64,
) -> Result<BTreeSet<TimelineId>, Error> {
    let mut folders = repository.folders(&names::wal(database)).await?;
    folders.extend(repository.folders(&names::stream(database)).await?);
    let numbers = folders
        .iter()
        .flat_map(|name| u32::from_str_radix(name, 16));
    Ok(numbers.map(TimelineId).collect())
}

/// Checks that the cluster may write to the repository.
///
/// # Errors
/// [`Error::ForeignRepository`] or [`Error::EarlierGeneration`] if it may not, a refusal if a
/// transfer would make restores ambiguous, or a store error.
pub async fn check(
    repository: &Repository,
    state: &ClusterState,
    entitlement: Entitlement,
) -> Result<Claim, Error> {
    let (own, current) = Claimant::of(state)
        .zip(state.system_identifier)
        .ok_or(Error::NotInitialized)?;
    let is_active = state.settings.standby_cluster.is_none();
    // An upgraded copy has its own database, but would record it as the successor of the original's.
    let replaced = state.upgrades.changes.iter().map(|change| change.from);
    let databases = BTreeSet::from_iter(replaced.chain([current]));
    let mut claim = Claim::default();
    for database in databases {
        let history = history(repository, database).await?;
        let latest = history.last().map(|it| &it.owner);
        let is_entitled = match latest {
            Some(latest) if latest.cluster() == own.cluster() => {
                if own.generation.number < latest.generation.number {
                    return Err(Error::EarlierGeneration);
                }
                true
            }
            // Paired sites never use the same timeline. A passive one only finishes its archiving.
            Some(latest) if latest.is_paired_with(&own) => !is_active || own.site >= latest.site,
            Some(_) => false,
            None => {
                entitlement == Entitlement::EarlierUse
                    || !is_used_by_another(repository, state, database, &own).await?
            }
        };
        if !is_entitled {
            let was_owner = history.iter().any(|it| it.owner.cluster() == own.cluster());
            let is_replacement = state.backup_origin.as_ref().is_some_and(|origin| {
                let replaced = origin.owner.as_ref().map(|id| id.0.as_str());
                origin.takes_over && !was_owner && replaced == latest.map(Claimant::cluster)
            });
            if !is_active || !is_replacement && entitlement != Entitlement::TakeOver {
                return Err(foreign(repository));
            }
            if database == current {
                require_newest(repository, state, database).await?;
            }
            claim.is_transfer = true;
        }
        if is_active {
            claim.add(database, history.last(), &own);
        }
    }
    Ok(claim)
}

/// Judges a repository without a record by what earlier releases have stored.
async fn is_used_by_another(
    repository: &Repository,
    state: &ClusterState,
    database: u64,
    own: &Claimant,
) -> Result<bool, Error> {
    if own.site.is_some() || timelines(repository, database).await?.is_empty() {
        return Ok(false);
    }
    let audited = repository.folders(&format!("{database}/audit")).await?;
    if audited.is_empty() {
        // An adopted server continues the archive that another tool began.
        return Ok(state.settings.standby_cluster.is_some() || state.inherited_before().is_some());
    }
    Ok(!audited.iter().any(|cluster| cluster == own.cluster()))
}

/// A new owner's WAL must be what a restore finds, and must not collide with the former owner's.
/// Without the private key, nothing tells who wrote a timeline, so an earlier owner cannot return.
async fn require_newest(
    repository: &Repository,
    state: &ClusterState,
    database: u64,
) -> Result<(), Error> {
    let own: Vec<_> = state.ledger.forks().map(|it| it.timeline).collect();
    let newest = &state
        .ledger
        .entries
        .last()
        .ok_or(Error::NotInitialized)?
        .timeline;
    let archived = timelines(repository, database).await?;
    let successor = Succession::of(repository, database).await?.current();
    let collides = |it: &&TimelineId| *it >= newest || own.contains(it);
    let cause = if let Some(timeline) = archived.iter().rfind(collides) {
        format!(
            "it already has timeline {timeline}, which restores could confuse with this cluster's"
        )
    } else if successor.is_some_and(|it| it != database) {
        "its database has had a major upgrade that this cluster lacks".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::Refused(format!(
        "cannot take over {}: {cause}; use another location",
        repository.location()
    )))
}

/// Gives a mirror the owner of its source. A cluster that the source has never belonged to keeps it.
///
/// # Errors
/// [`Error::ForeignRepository`] in that case, or a store error.
pub async fn copy(from: &Repository, to: &Repository, database: u64) -> Result<(), Error> {
    let (source, existing) = (
        history(from, database).await?,
        history(to, database).await?.pop(),
    );
    // A copy that an earlier release made has no record, and may be used to repair its source.
    let Some(latest) = source.last() else {
        return Ok(());
    };
    if let Some(Record { owner, .. }) = &existing
        && !owner.is_paired_with(&latest.owner)
        && source
            .iter()
            .all(|it| it.owner.cluster() != owner.cluster())
    {
        return Err(foreign(to));
    }
    let mut claim = Claim::default();
    claim.add(database, existing.as_ref(), &latest.owner);
    claim.store(to).await
}
