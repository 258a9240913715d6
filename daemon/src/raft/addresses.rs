//! What this member knows about outdated addresses, for the readiness checks.

use super::store::ClusterStore;

impl ClusterStore {
    /// The addresses that this member dials although they are known to be outdated.
    pub fn outdated_addresses(&self) -> Vec<String> {
        self.shared.links.locations.problems()
    }

    /// The change of this member's configured address that the others may not have followed yet.
    pub fn address_change(&self) -> Option<AddressChange> {
        let locations = &self.shared.links.locations;
        let own = locations.own_address();
        if locations.has_just_moved() {
            return Some(AddressChange::Recent(own.to_owned()));
        }
        let is_alone = locations.is_unfound() && !self.is_in_quorum();
        is_alone.then(|| AddressChange::Unconfirmed(own.to_owned()))
    }
}

/// A change of this member's address, with the configured one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressChange {
    /// The daemon has just started with it.
    Recent(String),
    /// No other member has called it there, and it is in no quorum.
    Unconfirmed(String),
}
