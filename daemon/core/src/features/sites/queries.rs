//! What the cluster state says about sites.

use std::collections::BTreeSet;

use super::state::ReportVersion;
use super::state::database::SiteDatabase;
use super::state::location::{AddressList, Location};
use crate::base::address::Address;
use crate::base::{EpochState, MemberName, TimelineId};
use crate::cluster::state::ClusterState;
use crate::features::upgrade::state::UpgradeStage;

impl ClusterState {
    /// The standby leader. `None` if this is not a standby cluster or none has been chosen yet.
    pub fn current_standby_leader(&self) -> Option<&MemberName> {
        self.settings.standby_cluster.as_ref()?;
        self.standby_leader.as_ref()
    }

    /// Whether the next primary is the first one of a promoted standby cluster.
    pub fn is_site_promotion(&self) -> bool {
        self.standby_leader.is_some() || self.site.promotion.is_some()
    }

    /// Whether a member of a passive or promoted site that is on `timeline` has data from an earlier
    /// role of the site, which must not be taken for the other site's WAL.
    pub fn is_from_earlier_role(&self, timeline: TimelineId) -> bool {
        let (Some(epoch), Some(_)) = (&self.latest_epoch, &self.standby_leader) else {
            return false;
        };
        if !self.ledger.entries.is_empty() {
            return timeline < self.ledger.base;
        }
        // The site wrote this timeline, and has since followed a lower one of the other site.
        let pairing = self.site.pairing.as_ref();
        pairing.is_some_and(|pairing| pairing.side.allocates(timeline))
            && self.ledger.base < timeline
            && timeline <= epoch.timeline
    }

    /// The latest epoch's state, or `None` if the cluster has since followed a remote primary.
    pub fn own_epoch_state(&self) -> Option<&EpochState> {
        self.latest_epoch
            .as_ref()
            .filter(|_| self.standby_leader.is_none())
    }
}

impl SiteDatabase {
    /// The database of this cluster, once it has one.
    pub fn of(state: &ClusterState) -> Option<SiteDatabase> {
        let stage = state.upgrade_stage();
        Some(SiteDatabase {
            system_identifier: state.system_identifier?,
            major: state.upgrades.major,
            predecessors: state.upgrades.predecessors.clone(),
            is_unconfirmed: stage.is_some_and(UpgradeStage::keeps_previous_data),
        })
    }

    /// The old and the new major version, if this database was upgraded from `old`.
    pub fn upgraded_from(&self, old: u64) -> Option<(u32, u32)> {
        let mut all = self.predecessors.iter();
        let old = all.find(|it| it.system_identifier == old)?;
        Some((old.major, self.major?))
    }
}

impl ClusterState {
    /// The database that this passive site adopts once the upgrade of the active one is confirmed.
    pub fn awaited_database(&self) -> Option<&SiteDatabase> {
        Some(&self.site.other_database.as_deref()?.database)
    }

    /// Whether adopting the confirmed upgrade needs `clusterctl site discard`. A site that has not
    /// followed the other since it was active may have commits that were never upgraded.
    pub fn upgrade_awaits_discard(&self) -> bool {
        let stored = self.site.other_database.as_deref();
        !self.ledger.entries.is_empty()
            && stored.is_some_and(|it| !it.database.is_unconfirmed && !it.may_discard)
    }

    /// Whether an upgrade at either site of a pair explains why the source has the database `source`.
    pub fn differs_by_upgrade(&self, source: u64) -> bool {
        let awaited = self.awaited_database().map(|it| it.system_identifier);
        let mut older = self.upgrades.predecessors.iter();
        self.site.pairing.is_some()
            && (awaited == Some(source) || older.any(|it| it.system_identifier == source))
    }
}

impl Location {
    /// The location of this cluster.
    pub fn of(state: &ClusterState) -> Location {
        let servers = state.databases();
        let servers = servers.filter_map(|(_, it)| it.addresses.postgres.parse().ok());
        let servers: Vec<Address> = servers.collect();
        let hosts: BTreeSet<&str> = servers.iter().map(Address::host).collect();
        let (members, cas) = (state.members.values(), state.security.tls.authorities());
        let cas: BTreeSet<String> = cas.map(|ca| ca.certificate.clone()).collect();
        Location {
            peers: members.map(|it| it.addresses.peer.clone()).collect(),
            postgres: servers.iter().map(Address::to_string).collect(),
            networks: hosts.into_iter().map(str::to_owned).collect(),
            cas: cas.into_iter().collect(),
            has_own_ssl: state.security.tls.has_own_ssl(),
        }
    }

    /// One of the lists.
    pub fn list(&self, list: AddressList) -> &[String] {
        match list {
            AddressList::Peers => &self.peers,
            AddressList::Postgres => &self.postgres,
            AddressList::Networks => &self.networks,
        }
    }

    /// The addresses at which the site is reached.
    pub fn endpoints(&self) -> Vec<String> {
        [self.peers.as_slice(), &self.postgres].concat()
    }
}

impl ReportVersion {
    /// The version of `state`, which was applied up to `index`.
    pub fn of(state: &ClusterState, index: u64) -> ReportVersion {
        let recovery = state.quorum_recovery.as_ref();
        let generation = recovery.map_or(0, |recovery| recovery.generation.0);
        ReportVersion { generation, index }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        *self == ReportVersion::default()
    }
}
