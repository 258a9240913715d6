//! What a world needs as a site: what it sees of the other site, what its daemons remember of that,
//! and the records for the checks in `sites/`, which drives the link.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::cluster::report::LongOperation;
use cluster_core::features::sites::state::{
    Contact, DivergedCopy, Offer, RemoteProbe, RemoteServer, SiteReport, SiteView,
};
use cluster_core::{
    Action, Addresses, Health, Lsn, MemberKind, PostgresStatus, TimelineId, WalEnd,
};

use crate::faults::mutant::Mutant;
use crate::world::World;
use crate::world::archive::Archive;
use crate::world::member::Observation;
use crate::world::network::{MS, Micros, SECOND};
use crate::world::postgres::{Data, Process};

/// An older report of the other site is used for no decision.
pub const MAX_REPORT_AGE: Micros = 3 * SECOND;

/// The surroundings of a site.
#[derive(Clone, Debug, Default)]
pub struct SiteModel {
    pub name: &'static str,
    /// The data of the other site's primary, while it can be reached.
    pub remote: Option<Data>,
    /// The chance that a member catches up with `remote` in a tick, per mille.
    pub streaming_rate: u64,
    /// No copy of diverged data fits.
    pub lacks_space: bool,
    pub archive: Archive,
    /// How far this site's primaries have acknowledged commits on each timeline.
    pub acknowledged: BTreeMap<TimelineId, Lsn>,
    /// Where a failover that accepts loss has ended those timelines.
    pub given_up: BTreeMap<TimelineId, Lsn>,
    /// The last commit that was acknowledged in the history of the latest grant.
    pub last_commit: Option<WalEnd>,
    /// The data that rewinds and clones have begun to overwrite since the last check.
    pub overwritten: Vec<(usize, Data)>,
    /// Every copy that was made of diverged data, and the data that an operator has discarded.
    pub kept: Vec<Data>,
    /// The refusal that [`Mutant::RefusalNotRecorded`] publishes without storing it.
    pub unrecorded_refusal: Option<Offer>,
}

/// A daemon's memory of the other site and of its upstream.
#[derive(Clone, Debug, Default)]
pub struct SiteMemory {
    /// The other site's report that arrived last, and when.
    pub report: Option<(Micros, Rc<SiteReport>)>,
    pub poll_has_failed: bool,
    pub next_poll: Micros,
    pub primary_seen_at: Option<BootTime>,
    unattached_since: Option<Micros>,
    /// The current action was chosen in a standby cluster.
    pub was_passive: bool,
    /// The member loop pauses until this time after a failed action.
    pub retries_at: Micros,
}

impl World {
    /// The surroundings of a world that `sites/` has created.
    pub fn site(&mut self) -> &mut SiteModel {
        self.site.as_mut().expect("the world is a site")
    }

    /// Whether the node knows its cluster as a standby cluster.
    pub fn is_passive(&self, node: usize) -> bool {
        self.state_of(node).settings.standby_cluster.is_some()
    }

    pub fn applied_index(&self, node: usize) -> u64 {
        self.log.base + self.nodes[node].raft.applied as u64
    }

    /// A host that replaces a member has another address.
    pub fn addresses(&self, node: usize) -> Addresses {
        let (mut addresses, host) = (Addresses::default(), &self.nodes[node]);
        if let Some(site) = &self.site {
            addresses.peer = format!("{}{}:8009", site.name, host.id.0);
            if host.kind == MemberKind::Database {
                addresses.postgres = format!("{}{}:5432", site.name, host.id.0);
            }
        }
        addresses
    }

    pub fn site_view(&self, node: usize) -> SiteView<'_> {
        let (host, now) = (&self.nodes[node], self.local(node));
        let memory = &host.daemon.site;
        let mut view = SiteView {
            contact: match &memory.report {
                Some((at, report)) if self.now <= at + MAX_REPORT_AGE => Contact::Report(report),
                _ if memory.poll_has_failed => Contact::Unreachable,
                _ => Contact::Unknown,
            },
            unchanged_for: Duration::ZERO,
            without_primary_for: memory.primary_seen_at.map(|at| now.since(at)),
        };
        if self.mutant == Mutant::ReturningSiteDoesNotAsk
            && !self.is_passive(node)
            && self.open_primary().is_none()
        {
            view.contact = Contact::Unreachable;
            view.without_primary_for = Some(Duration::ZERO);
        }
        view
    }

    /// Completes an observation, and drops what the applied state has outdated.
    pub fn observe_site(&mut self, node: usize, observation: &mut Observation) {
        if self.site.is_none() {
            return;
        }
        let (host, state) = (&mut self.nodes[node], &observation.state);
        let (memory, action) = (&mut host.daemon.site, &host.daemon.action);
        match &mut observation.postgres {
            PostgresStatus::Standby(standby)
                if standby.follows.is_some() && !standby.is_streaming() =>
            {
                let since = *memory.unattached_since.get_or_insert(self.now);
                standby.unattached_for_ms = Some((self.now - since) / MS);
            }
            PostgresStatus::Unknown { .. } => {}
            _ => memory.unattached_since = None,
        }
        let running = action.as_ref().map(|running| &running.action);
        if let (Some(Action::StopForDemotion { .. }), PostgresStatus::Stopping) =
            (running, &observation.postgres)
        {
            observation.busy = Some(LongOperation {
                detail: String::new(),
                with: "stop".to_owned(),
                for_ms: 0,
                bytes: None,
            });
        }
        let copies = &mut host.postgres.diverged;
        copies.retain(|(index, _)| *index >= state.site.discarded_before);
    }

    /// Every promotion in a site is made by clusterd, whose history file shows that.
    pub fn managed_fork(&self, node: usize) -> Option<Lsn> {
        self.site.as_ref()?;
        Some(self.data_of(node)?.history.last()?.1)
    }

    /// Whether the node is a standby that others can stream from.
    pub fn sends_as_standby(&self, node: usize) -> bool {
        self.site.is_some() && matches!(self.nodes[node].postgres.process, Process::Recovery(_))
    }

    /// Adds the kept copies, and the standby leader's probe of its source.
    pub fn add_site_health(&self, node: usize, health: &mut Health) {
        let (Some(site), host, state) = (&self.site, &self.nodes[node], self.state_of(node)) else {
            return;
        };
        let copy = |(index, data): &(u64, Data)| DivergedCopy {
            path: String::new(),
            index: *index,
            at_unix_ms: 0,
            end: Some(data.wal_end()),
        };
        health.sites.diverged_copies = host.postgres.diverged.iter().map(copy).collect();
        let source = state.settings.standby_cluster.as_ref();
        let Some(source) = source.filter(|_| state.standby_leader.as_ref() == Some(&host.name))
        else {
            return;
        };
        let own = self.data_of(node);
        let server = site.remote.as_ref().map(|data| RemoteServer {
            system_identifier: data.system_identifier,
            is_primary: true,
            end: data.wal_end(),
            is_in_history: own.is_some_and(|own| own.history.starts_with(&data.history)),
        });
        health.sites.remote = Some(Box::new(RemoteProbe {
            target: source.to_string(),
            server,
            ..RemoteProbe::default()
        }));
    }

    /// Records the commits that clients have seen succeed.
    pub fn record_writes(&mut self) {
        let Some(site) = &mut self.site else { return };
        for postgres in self.nodes.iter().map(|host| &host.postgres) {
            let (Some(writable), Some(data)) = (postgres.writable(), &postgres.data) else {
                continue;
            };
            let commits = postgres.commits.as_ref();
            let lsn = commits.map_or(data.end, |commits| commits.acknowledged);
            if writable.is_open && lsn > writable.fork {
                let timeline = data.timeline();
                site.acknowledged.insert(timeline, lsn);
                let latest = self.log.newest().latest_epoch.as_ref();
                if latest.is_some_and(|epoch| epoch.timeline == timeline) {
                    site.last_commit = Some(WalEnd { timeline, lsn });
                }
            }
        }
    }

    /// Runs before a rewind or a clone changes a data directory.
    pub fn record_overwrite(&mut self, node: usize) {
        let data = self.site.as_ref().and(self.intact_data(node)).cloned();
        if let Some(data) = data {
            self.site().overwritten.push((node, data));
        }
    }

    /// The node's data, unless a rewind or a clone has begun to overwrite it.
    pub fn intact_data(&self, node: usize) -> Option<&Data> {
        let is_intact = self.nodes[node].durable.marker.is_none();
        self.data_of(node).filter(|_| is_intact)
    }
}
