//! What this member knows about outdated addresses, for the readiness checks.

use super::store::ClusterStore;
use super::transport::locations::is_elsewhere;

impl ClusterStore {
    /// The addresses that this member dials although they are known to be outdated.
    pub fn outdated_addresses(&self) -> Vec<String> {
        self.shared.links.locations.problems()
    }

    /// The change of this member's own address that the others may not have followed yet.
    pub fn address_change(&self) -> Option<AddressChange> {
        let locations = &self.shared.links.locations;
        let own = locations.own_address();
        // A member that the others call is behind NAT.
        if !self.is_in_quorum() && is_elsewhere(own) {
            return Some(AddressChange::NotConfigured(own.to_owned()));
        }
        locations
            .has_just_moved()
            .then(|| AddressChange::Recent(own.to_owned()))
    }
}

/// A change of this member's address, with the configured one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressChange {
    /// The host no longer has that address.
    NotConfigured(String),
    /// The daemon has just started with it.
    Recent(String),
}
