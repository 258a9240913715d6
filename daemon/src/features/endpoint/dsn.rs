//! Chooses the servers that a connection string names.

use cluster_core::ClusterState;
use cluster_core::base::address::Address;
use cluster_core::base::lease::BootTime;
use cluster_core::features::endpoint::dsn::{Dsn, Target};
use cluster_core::features::endpoint::state::setting::{AddressKind, Endpoint};
use cluster_core::features::status::reads;

use crate::features::status::topology;
use crate::reconcile::local_status::LocalStatus;

/// The kind of server that a connection string selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DsnRole {
    /// Whichever member of either site is the primary.
    Any,
    /// The member that is the primary now.
    Primary,
    /// A standby of this site.
    Replica,
    /// A pooler of the active site.
    Endpoint,
}

impl DsnRole {
    /// The endpoint's address for this role at a site with these members.
    fn address(self, endpoint: &Endpoint, members: &[Address]) -> Option<Address> {
        let (kind, port) = match self {
            DsnRole::Any => (AddressKind::Primary, members.first()?.port()),
            DsnRole::Replica => (AddressKind::Read, members.first()?.port()),
            DsnRole::Endpoint => (AddressKind::Pooler, endpoint.port),
            DsnRole::Primary => return None,
        };
        Address::new(endpoint.address(kind).hosts().first()?, port).ok()
    }

    /// That address, or else the members or their poolers.
    pub(super) fn servers(
        self,
        endpoint: Option<&Endpoint>,
        members: Vec<Address>,
    ) -> Vec<Address> {
        if let Some(address) = endpoint.and_then(|it| self.address(it, &members)) {
            return vec![address];
        }
        match (self, endpoint.filter(|it| it.has_pooler)) {
            (DsnRole::Endpoint, Some(endpoint)) => members
                .iter()
                .map(|it| it.with_port(endpoint.port))
                .collect(),
            (DsnRole::Endpoint, None) => Vec::new(),
            _ => members,
        }
    }

    /// This site's endpoint address for the role.
    pub fn own_address(self, state: &ClusterState) -> Option<Address> {
        self.address(state.settings.endpoint.as_ref()?, &database_servers(state))
    }

    /// This site's members that can have the role, the primary first.
    pub fn members(self, status: &LocalStatus, now: BootTime) -> Vec<Address> {
        let mut all = topology::members(status, now);
        let primary = topology::writable_primary(status, &all).map(|facts| facts.name);
        all.retain(|facts| self != DsnRole::Primary || Some(facts.name) == primary);
        let settings = &status.state.settings;
        all.retain(|facts| self != DsnRole::Replica || !reads::is_delayed(settings, facts.name));
        all.sort_by_key(|facts| (Some(facts.name) != primary, facts.name));
        all.iter()
            .filter_map(|facts| facts.member.addresses.postgres.parse().ok())
            .collect()
    }

    /// The paired site's servers. A site without a known pooler may get one later.
    fn other_site(self, status: &LocalStatus) -> Option<Vec<Address>> {
        let state = &status.state;
        let remote = &state.site.pairing.as_ref()?.other_postgres;
        let members: Vec<_> = remote
            .hosts
            .iter()
            .filter_map(|host| Address::new(host, remote.port).ok())
            .collect();
        let report = status.other_site.of(state).and_then(|it| it.last.as_ref());
        let endpoint: Option<Endpoint> =
            report.and_then(|it| it.report.endpoint.as_ref()?.parse().ok());
        match self {
            DsnRole::Primary | DsnRole::Replica => None,
            DsnRole::Endpoint if endpoint.as_ref().is_none_or(|it| !it.has_pooler) => {
                let port = state.settings.pooler()?.port;
                Some(members.iter().map(|it| it.with_port(port)).collect())
            }
            DsnRole::Any | DsnRole::Endpoint => Some(self.servers(endpoint.as_ref(), members)),
        }
    }

    /// Builds a connection string without credentials, or `None` if no server matches.
    pub fn dsn(self, status: &LocalStatus, now: BootTime) -> Option<Dsn> {
        let state = &status.state;
        let members = match self {
            DsnRole::Endpoint => database_servers(state),
            _ => self.members(status, now),
        };
        let own = self.servers(state.settings.endpoint.as_ref(), members);
        if own.is_empty() {
            return None;
        }
        let mut other = self.other_site(status).unwrap_or_default();
        other.retain(|server| !own.contains(server));
        let target = match self {
            DsnRole::Endpoint => Target::Pooler,
            _ if other.is_empty() && self.own_address(state).is_some() => Target::First,
            DsnRole::Any => Target::Primary,
            DsnRole::Primary => Target::First,
            DsnRole::Replica => Target::Standby,
        };
        let active_first = match state.settings.standby_cluster {
            None => [own, other],
            Some(_) => [other, own],
        };
        Some(Dsn::new(active_first.concat(), target).with_tls(requires_tls(state)))
    }
}

/// Whether connection strings demand TLS, which every server in them must then offer. A cluster that
/// was formed without it keeps its strings.
pub fn requires_tls(state: &ClusterState) -> bool {
    let (tls, mut pairing) = (&state.security.tls, state.site.pairing.iter());
    tls.from_formation && !tls.has_own_ssl() && pairing.all(|it| it.server_cas().is_some())
}

/// The address of every member's PostgreSQL, in the order of the members' names.
pub fn database_servers(state: &ClusterState) -> Vec<Address> {
    state
        .databases()
        .filter_map(|(_, member)| member.addresses.postgres.parse().ok())
        .collect()
}
