//! A record of ownership. Its name holds all of it, so one listing reads every record.

use cluster_core::ClusterState;

use crate::format::generation::ClusterGeneration;
use crate::format::{digest, names};

/// A cluster that archives a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claimant {
    pub generation: ClusterGeneration,
    /// For a paired site, a digest of the pairing's id, and the number of the site term.
    pub site: Option<(String, u64)>,
}

impl Claimant {
    /// `None` until the cluster has formed.
    pub fn of(state: &ClusterState) -> Option<Claimant> {
        let pairing = state
            .site
            .pairing
            .as_ref()
            .map(|it| digest::hash(it.id.as_bytes()));
        Some(Claimant {
            generation: ClusterGeneration::of(state)?,
            site: pairing.map(|hash| (names::short(&hash).to_owned(), state.site.term.number)),
        })
    }

    pub fn cluster(&self) -> &str {
        &self.generation.cluster
    }

    pub fn is_paired_with(&self, other: &Claimant) -> bool {
        let sites = self.site.as_ref().zip(other.site.as_ref());
        sites.is_some_and(|(one, other)| one.0 == other.0)
    }
}

/// The record with the highest number names the current owner of its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub database: u64,
    pub number: u32,
    pub owner: Claimant,
}

impl Record {
    /// `DATABASE.NUMBER.CLUSTER.GENERATION[.PAIRING.TERM].json`.
    pub fn name(&self) -> String {
        let generation = self.owner.generation.to_string().replace('/', ".");
        let site = self
            .owner
            .site
            .iter()
            .map(|(pairing, term)| format!(".{pairing}.{term}"));
        format!(
            "{}.{:08}.{generation}{}.json",
            self.database,
            self.number,
            String::from_iter(site)
        )
    }

    /// `None` for a file that is no record.
    pub fn parse(name: &str) -> Option<Record> {
        let parts: Vec<&str> = name.strip_suffix(".json")?.split('.').collect();
        let ([database, number, cluster, generation], site) = parts.split_first_chunk()?;
        let site = match site {
            [] => None,
            [pairing, term] => Some(((*pairing).to_owned(), term.parse().ok()?)),
            _ => return None,
        };
        let generation = format!("{cluster}/{generation}").parse().ok()?;
        Some(Record {
            database: database.parse().ok()?,
            number: number.parse().ok()?,
            owner: Claimant { generation, site },
        })
    }
}
