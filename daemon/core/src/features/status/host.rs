//! What members compare about their hosts, because it cannot live in the cluster settings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::collations::{Collations, SortOrders};
use crate::features::sites::state::FileSettings;

/// For each dependency of the databases: its checksum, and the OID of the first database that has it.
/// A standby has no statistics of writes, and learns from the primary's list where to look again.
pub type DependencyIndex = BTreeSet<(u32, u32)>;

/// A member's description of its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFacts {
    /// The configured items, each with fingerprints of its value. Two values agree if they share a
    /// fingerprint. An item that has none is only required to exist.
    pub items: BTreeMap<String, BTreeSet<u16>>,
    /// The versions of the collations that columns, indexes and other objects use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collations: Option<Collations>,
    /// How the locales and collations in use sort.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sort_orders: SortOrders,
    /// Set on a member that follows no other's index, such as the primary or the standby leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dependencies: Option<DependencyIndex>,
    /// What is compared with the paired site. Absent on a witness, and without a pairing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileSettings>,
    /// The checksums of the access rules for clients that a takeover imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_rules: Option<BTreeSet<u32>>,
}

impl HostFacts {
    /// The items of `other` that this host does not have.
    pub fn lacks<'a>(&self, other: &'a HostFacts) -> Vec<&'a str> {
        let items = other.items.keys().map(String::as_str);
        items
            .filter(|item| !self.items.contains_key(*item))
            .collect()
    }

    /// How many of the imported access rules of `other` this host does not have. `None` if either
    /// host does not report them.
    pub fn missing_rules(&self, other: &HostFacts) -> Option<usize> {
        let (own, theirs) = (
            self.imported_rules.as_ref()?,
            other.imported_rules.as_ref()?,
        );
        Some(theirs.difference(own).count())
    }

    /// The items that both hosts have, with different values.
    pub fn conflicts<'a>(&self, other: &'a HostFacts) -> Vec<&'a str> {
        let differing = other.items.iter().filter(|(item, theirs)| {
            self.items
                .get(*item)
                .is_some_and(|own| own != *theirs && own.is_disjoint(theirs))
        });
        differing.map(|(item, _)| item.as_str()).collect()
    }
}
