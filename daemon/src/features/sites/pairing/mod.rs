//! Pairs this cluster with another site, and ends the pairing.
//!
//! The client passes each cluster the other's description. Both derive the same pairing from the two
//! descriptions, and every step can be repeated.

mod access;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::{Contact, Location, Pairing, ReportVersion, Side};
use cluster_core::{ClusterState, Command, MemberName, SettingsChange, TimelineId};
use cluster_proto::v1;

use super::link::SiteKey;
use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::status::topology;
use crate::fencing::lease::LeaseView;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;

pub use access::ReplicationRoles;
pub(crate) use access::lockout_problem;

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
        // A member that has just started announces its addresses with its first report.
        self.wait_for(|status| unannounced(&status.state).is_none())
            .await;
        let status = self.current_status().await?;
        self.description(&status)
    }

    /// Records or updates the pairing, which admits the other site's servers.
    pub(crate) async fn pair(
        &self,
        request: v1::PairSiteRequest,
    ) -> Result<v1::SitePairingReply, OpError> {
        let other = request.other.unwrap_or_default();
        let status = self.current_status().await?;
        let (state, now) = (&status.state, self.lease.now());
        let own = self.description(&status)?;
        let (mut pairing, term) = plan::pairing(&own, &other, &request.pairing_id)?;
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
        if let Some(current) = current.filter(|current| is_repeated(current, &pairing)) {
            pairing = current.clone();
        }

        let mut changes = Vec::new();
        if current != Some(&pairing) {
            changes.extend(describe_pairing(state, &pairing));
        }
        let (cleanup, removed) = settings_cleanup(state, None, &request.by);
        changes.extend(removed);
        let pair = Command::Site(Box::new(SiteCommand::Pair {
            pairing: pairing.clone(),
            term,
            highest_timeline: TimelineId(own.highest_timeline.max(other.highest_timeline)),
            by: request.by,
        }));
        let commands = [pair].into_iter().chain(cleanup).collect();
        self.apply(commands, Some(&pairing), changes, request.dry_run)
            .await
    }

    /// Forgets the other site, and stops using the slot that the other site drops when it does
    /// the same.
    pub(crate) async fn unpair(
        &self,
        request: v1::UnpairSiteRequest,
    ) -> Result<v1::SitePairingReply, OpError> {
        let status = self.current_status().await?;
        let state = &status.state;
        let slot = state.site.pairing.as_ref().map(|pairing| &pairing.slot);
        let source = state.settings.standby_cluster.clone();
        let source = source.filter(|source| slot.is_some() && source.slot.as_ref() == slot);
        let source = source.map(|source| RemotePrimary {
            slot: None,
            ..source
        });
        let (cleanup, mut changes) = settings_cleanup(state, source, &request.by);
        let mut commands: Vec<Command> = cleanup.into_iter().collect();
        if let Some(pairing) = &state.site.pairing {
            let name = &pairing.other_name;
            changes.push(format!(
                "forget the paired site {name}, and stop admitting it"
            ));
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
            let before = self.cluster.local_status().state.site.revision;
            for command in commands {
                self.cluster.propose(command).await?;
            }
            // The leader may update a new pairing at once.
            let applied = self.wait_for(|status| {
                let site = &status.state.site;
                site.pairing.as_ref() == wanted
                    || site.revision > before && site.pairing.is_some() == wanted.is_some()
            });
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
        if let Some(name) = unannounced(state) {
            return Err(OpError::Refused(format!(
                "the address of {name} in {} is unknown; start or remove that member",
                identity.name
            )));
        }
        let location = Location::of(state);
        let version = ReportVersion::of(state, status.applied_index);
        let (pairing, source) = (site.pairing.as_ref(), &state.settings.standby_cluster);
        let highest = state.ledger.highest();
        Ok(v1::SiteDescription {
            cluster: identity.name.to_string(),
            cluster_id: identity.id.to_string(),
            system_identifier: state.system_identifier,
            is_passive: source.is_some(),
            public_key: self.key.public(),
            advertised: Some(v1::site_description::Advertised {
                peers: location.peers.clone(),
                postgres: location.postgres.clone(),
                networks: location.networks.clone(),
                raft_generation: version.generation,
                applied_index: version.index,
            }),
            peers: location.peers,
            postgres: location.postgres,
            networks: location.networks,
            cas: location.cas,
            has_own_ssl: location.has_own_ssl,
            overridden: Vec::new(),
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

/// A database member whose PostgreSQL address is unknown.
fn unannounced(state: &ClusterState) -> Option<&MemberName> {
    let mut members = state.databases();
    let found = members.find(|(_, member)| member.addresses.postgres.is_empty());
    found.map(|(name, _)| name)
}

/// Whether `next` differs from `current` only by a later version. A rebuilt site has an earlier one.
fn is_repeated(current: &Pairing, next: &Pairing) -> bool {
    let mut next = next.clone();
    if let (Some(current), Some(next)) = (&current.tracking, &mut next.tracking)
        && current.version.is_some()
    {
        next.version = next.version.min(current.version);
        next.own_endpoints.clone_from(&current.own_endpoints);
    }
    next == *current
}

/// The command that removes the `hba` settings of an older pairing and switches to `source`, if there
/// is anything to do, and its description.
fn settings_cleanup(
    state: &ClusterState,
    source: Option<RemotePrimary>,
    by: &str,
) -> (Option<Command>, Vec<String>) {
    // A concurrent promotion must not be undone.
    let expected = source.is_some().then(|| state.settings_revision());
    let change = SettingsChange {
        access: access::remove_marked_lines(&state.settings),
        standby_cluster: source.map(Some),
        ..SettingsChange::default()
    };
    let changes = state
        .settings
        .differences(&change.applied_to(&state.settings));
    let command = Command::ChangeSettings {
        change: Box::new(change),
        expected,
        by: by.to_owned(),
    };
    ((!changes.is_empty()).then_some(command), changes)
}

fn describe_pairing(state: &ClusterState, pairing: &Pairing) -> [String; 3] {
    let (name, peers) = (&pairing.other_name, pairing.other_peers.join(","));
    [
        format!("pair with {name} at {peers}, key {}", pairing.other_key),
        format!(
            "admit the replication and rewind roles from {}",
            pairing.other_networks.join(",")
        ),
        match state.settings.standby_cluster {
            Some(_) => format!("follow {}", pairing.other_postgres),
            None => format!("retain WAL for {name} in the slot {}", pairing.slot),
        },
    ]
}
