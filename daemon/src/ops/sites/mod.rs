//! Pairs this cluster with another site, and ends the pairing.
//!
//! The client passes each cluster the other's description. Both derive the same pairing from the two
//! descriptions, and every step can be repeated.

mod access;
mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::change::command::SiteCommand;
use cluster_core::change::{Command, feature};
use cluster_core::model::site::{Contact, Pairing, Side};
use cluster_core::model::{ClusterState, MemberKind, TimelineId};
use cluster_proto::v1;

use super::OpError;
use super::handle::ClusterHandle;
use crate::peer::site::SiteKey;
use crate::status::model::{LeaseView, LocalStatus, ProposeError};
use crate::status::topology;

pub use access::ReplicationRoles;

/// How long this member may take to catch up with the Raft leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// The operations on this cluster's pairing.
pub(crate) struct SitePairing {
    pub cluster: ClusterHandle,
    pub lease: Arc<dyn LeaseView>,
    pub key: SiteKey,
    /// `None` on a witness.
    pub roles: Option<ReplicationRoles>,
}

impl SitePairing {
    /// What another cluster needs to pair with this one.
    pub(crate) async fn describe(&self) -> Result<v1::SiteDescription, OpError> {
        let status = self.current_status().await?;
        self.description(&status)
    }

    /// Admits the other site's servers, and records or updates the pairing.
    pub(crate) async fn pair(
        &self,
        request: v1::PairSiteRequest,
    ) -> Result<v1::SitePairingReply, OpError> {
        let other = request.other.unwrap_or_default();
        let status = self.current_status().await?;
        let (state, now) = (&status.state, self.lease.now());
        let own = self.description(&status)?;
        let (pairing, term) = plan::pairing(&own, &other, &request.pairing_id)?;
        let current = state.site.pairing.as_ref();
        if other.pairing.is_none()
            && current.is_some_and(|current| current.other_key != pairing.other_key)
            && matches!(status.other_site.contact(state, now), Contact::Report(_))
        {
            return Err(OpError::Refused(format!(
                "{} is paired with another running cluster named {}; run `clusterctl site unpair` \
                 first",
                own.cluster, other.cluster
            )));
        }
        let is_supported = status.with_view(now, |view| {
            feature::check(feature::SITES, state, view.reports)
        });
        is_supported.map_err(ProposeError::Rejected)?;

        let lines = access::lines(self.roles()?, &other.networks)?;
        let (rules, mut changes) = access::replace(state, &lines, &request.by)?;
        if current != Some(&pairing) {
            changes.extend(describe_pairing(state, &pairing));
        }
        let pair = Command::Site(Box::new(SiteCommand::Pair {
            pairing: pairing.clone(),
            term,
            highest_timeline: TimelineId(own.highest_timeline.max(other.highest_timeline)),
            by: request.by,
        }));
        let commands = rules.into_iter().chain([pair]).collect();
        self.apply(commands, Some(&pairing), changes, request.dry_run)
            .await
    }

    /// Forgets the other site, and removes the access rules that [`Self::pair`] added.
    pub(crate) async fn unpair(
        &self,
        request: v1::UnpairSiteRequest,
    ) -> Result<v1::SitePairingReply, OpError> {
        let status = self.current_status().await?;
        let state = &status.state;
        let (rules, mut changes) = access::replace(state, &[], &request.by)?;
        let mut commands: Vec<Command> = rules.into_iter().collect();
        if let Some(pairing) = &state.site.pairing {
            changes.push(format!("forget the paired site {}", pairing.other_name));
            if state.settings.slots.contains_key(&pairing.slot) {
                changes.push(format!("drop the slot {}", pairing.slot));
            }
            let unpair = SiteCommand::Unpair { by: request.by };
            commands.push(Command::Site(Box::new(unpair)));
        }
        self.apply(commands, None, changes, request.dry_run).await
    }

    /// Checks all commands before it proposes the first, and waits until this member has `wanted`.
    async fn apply(
        &self,
        commands: Vec<Command>,
        wanted: Option<&Pairing>,
        changes: Vec<String>,
        dry_run: bool,
    ) -> Result<v1::SitePairingReply, OpError> {
        for command in &commands {
            let checked = self.cluster.dry_run(command.clone());
            checked.map_err(ProposeError::Rejected)?;
        }
        if !dry_run {
            for command in commands {
                self.cluster.propose(command).await?;
            }
            let applied = self.wait_for(|status| status.state.site.pairing.as_ref() == wanted);
            applied.await.ok_or(ProposeError::Unknown)?;
        }
        Ok(v1::SitePairingReply {
            changes,
            applied_index: self.cluster.local_status().applied_index,
        })
    }

    async fn current_status(&self) -> Result<Arc<LocalStatus>, OpError> {
        let status = self.wait_for(|status| topology::is_current(status, self.lease.now()));
        let status = status.await;
        status.ok_or_else(|| OpError::Unavailable("this member has no quorum".to_owned()))
    }

    async fn wait_for(&self, is_ready: impl Fn(&LocalStatus) -> bool) -> Option<Arc<LocalStatus>> {
        let mut updates = self.cluster.subscribe();
        let ready = updates.wait_for(|status| is_ready(status));
        let status = tokio::time::timeout(CATCH_UP_TIMEOUT, ready).await;
        let status = status.ok()?.ok()?;
        Some(Arc::clone(&status))
    }

    fn roles(&self) -> Result<&ReplicationRoles, OpError> {
        let text = "a witness does not know the replication roles";
        let roles = self.roles.as_ref();
        roles.ok_or_else(|| OpError::Unavailable(text.to_owned()))
    }

    fn description(&self, status: &LocalStatus) -> Result<v1::SiteDescription, OpError> {
        let (state, site, roles) = (&status.state, &status.state.site, self.roles()?);
        let Some(identity) = &state.identity else {
            let text = "the cluster has not formed yet".to_owned();
            return Err(OpError::Unavailable(text));
        };
        let (mut peers, mut postgres, mut networks) = (Vec::new(), Vec::new(), BTreeSet::new());
        for facts in topology::members(status, self.lease.now()) {
            let stored = &facts.member.addresses;
            let addresses = facts.report.map_or(stored, |report| &report.addresses);
            peers.push(addresses.peer.clone());
            if facts.member.kind == MemberKind::Witness {
                continue;
            }
            let Some((host, _)) = topology::host_and_port(&addresses.postgres) else {
                return Err(OpError::Refused(format!(
                    "the address of {} in {} is unknown; start or remove that member",
                    facts.name, identity.name
                )));
            };
            postgres.push(addresses.postgres.clone());
            networks.insert(host);
        }
        let (pairing, source) = (site.pairing.as_ref(), &state.settings.standby_cluster);
        let highest = state.ledger.highest();
        Ok(v1::SiteDescription {
            cluster: identity.name.to_string(),
            cluster_id: identity.id.to_string(),
            system_identifier: state.system_identifier,
            is_passive: source.is_some(),
            public_key: self.key.public(),
            peers,
            postgres,
            networks: networks.into_iter().collect(),
            replication_role: roles.replication.clone(),
            rewind_role: roles.rewind.clone(),
            highest_timeline: highest.max(site.reserved_timeline.unwrap_or(highest)).0,
            slot: match pairing {
                Some(pairing) => Some(pairing.slot.clone()),
                None => source.as_ref().and_then(|source| source.slot.clone()),
            },
            pairing: pairing.map(|pairing| v1::site_description::Pairing {
                id: pairing.id.clone(),
                is_first: pairing.side == Side::First,
                other_cluster: pairing.other_name.to_string(),
                term_number: site.term.number,
                term_id: site.term.id.clone(),
                is_first_active: site.term.active == Side::First,
            }),
        })
    }
}

fn describe_pairing(state: &ClusterState, pairing: &Pairing) -> [String; 2] {
    let (name, peers) = (&pairing.other_name, pairing.other_peers.join(","));
    [
        format!("pair with {name} at {peers}, key {}", pairing.other_key),
        match state.settings.standby_cluster {
            Some(_) => format!("follow {}", pairing.other_postgres),
            None => format!("retain WAL for {name} in the slot {}", pairing.slot),
        },
    ]
}
