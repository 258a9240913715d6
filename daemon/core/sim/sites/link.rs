//! The link between two sites. It carries connections to the other site's primary, and reports that
//! arrive late, out of order or not at all.

use std::collections::VecDeque;
use std::rc::Rc;

use cluster_core::features::sites::leader::site_report;
use cluster_core::features::sites::state::{ReportVersion, SiteReport};

use super::deployment::{Deployment, NAMES, STEP};
use crate::world::Node;
use crate::world::network::{MS, Micros, SECOND};

/// The polling intervals while no site changes its role, and while one does.
const INTERVALS: [Micros; 2] = [SECOND, 100 * MS];
/// On a working link, a daemon's polls go unanswered for at most this long.
const LONGEST_LOSS: Micros = 1500 * MS;

/// The direction of the link that leads to a site.
#[derive(Default)]
pub struct Inbound {
    /// Nothing arrives before this time.
    pub cut_until: Micros,
    /// Reports arrive, but no connection to PostgreSQL works before this time.
    pub stalled_until: Micros,
    /// The other site's recent reports with their times. A lagging member serves an older one.
    published: VecDeque<(Micros, Rc<SiteReport>)>,
    /// Since when the other site could have been asked without interruption.
    pub reachable_since: Micros,
}

/// Whether `address`, with or without a port, is that of this host of `site`.
fn has_address(address: &str, site: &str, host: &Node) -> bool {
    let number = address
        .strip_prefix(site)
        .and_then(|rest| rest.split(':').next());
    number.and_then(|number| number.parse().ok()) == Some(host.id.0)
}

impl Deployment {
    pub fn exchange(&mut self) {
        let is_changing = self.is_changing_role();
        for own in 0..2 {
            self.connect(own);
            self.publish(own, INTERVALS[usize::from(is_changing)] / 2);
            self.poll(own, INTERVALS[usize::from(is_changing)]);
        }
    }

    pub fn is_changing_role(&self) -> bool {
        let mut sites = self.sites.iter();
        sites.any(|site| site.state().site.is_changing_role())
    }

    /// Whether site `own` can get a report from the other site.
    pub fn reaches_other(&self, own: usize) -> bool {
        let other = &self.sites[1 - own].world;
        let has_quorum = other.ready_leader().is_some_and(|at| !other.is_silent(at));
        let is_known = |host: &Node| {
            let pairing = self.sites[own].state().site.pairing.iter();
            let mut peers = pairing.flat_map(|pairing| &pairing.other_peers);
            host.daemon_up && peers.any(|peer| has_address(peer, NAMES[1 - own], host))
        };
        has_quorum
            && other.nodes.iter().any(is_known)
            && self.now >= self.sites[own].inbound.cut_until
    }

    /// Replication, clones, rewinds and probes need both directions, and choose the server that is
    /// out of recovery.
    fn connect(&mut self, own: usize) {
        let (inbound, other) = (&self.sites[own].inbound, &self.sites[1 - own]);
        let down_until = inbound.cut_until.max(other.inbound.cut_until);
        let is_up = self.now >= down_until.max(inbound.stalled_until);
        let source = self.sites[own].state().settings.standby_cluster.as_ref();
        let hosts = source.filter(|_| is_up).map_or(&[][..], |to| &to.hosts);
        let primary = other.world.nodes.iter().find(|host| {
            let postgres = &host.postgres;
            let is_at = |name: &String| has_address(name, NAMES[1 - own], host);
            postgres.writable().is_some()
                && !host.host_frozen
                && !postgres.is_stalled()
                && hosts.iter().any(is_at)
        });
        let data = primary.and_then(|host| host.postgres.data.clone());
        self.sites[own].world.site().remote = data;
    }

    /// Lets the other site publish a report for `own`.
    fn publish(&mut self, own: usize, interval: Micros) {
        let published = &mut self.sites[own].inbound.published;
        published.retain(|(at, _)| self.now <= at + self.staleness);
        if published
            .back()
            .is_some_and(|(at, _)| self.now < at + interval)
        {
            return;
        }
        let other = &mut self.sites[1 - own].world;
        let Some(mut report) = other.query_leader(site_report).flatten() else {
            return;
        };
        let leader = other.ready_leader().expect("the leader that has reported");
        let state = other.state_of(leader);
        report.version = ReportVersion::of(state, other.applied_index(leader));
        let refusal = other.site().unrecorded_refusal.as_ref();
        if let Some(offer) = refusal.filter(|offer| offer.term == report.term) {
            report.refused_offers = offer.sequence;
        }
        let published = &mut self.sites[own].inbound.published;
        published.push_back((self.now, Rc::new(report)));
    }

    fn poll(&mut self, own: usize, interval: Micros) {
        let (now, is_reachable) = (self.now, self.reaches_other(own));
        let site = &mut self.sites[own];
        let (world, published) = (&mut site.world, &site.inbound.published);
        if !is_reachable || published.is_empty() {
            site.inbound.reachable_since = now + STEP;
        }
        let primary = world.open_primary();
        for node in 0..world.nodes.len() {
            if !world.is_responsive(node) || world.nodes[node].daemon.site.next_poll > now {
                continue;
            }
            let sees_primary = primary.is_some_and(|at| world.network.both_ways(node, at));
            let seen_at = sees_primary.then(|| world.local(node));
            let memory = &mut world.nodes[node].daemon.site;
            memory.primary_seen_at = seen_at.or(memory.primary_seen_at);
            memory.next_poll = now + interval;
            memory.poll_has_failed = site.inbound.reachable_since > now;
            let last = memory.report.as_ref();
            let may_be_lost = last.is_none_or(|(at, _)| now < at + LONGEST_LOSS);
            if memory.poll_has_failed || may_be_lost && self.random.chance(300) {
                continue;
            }
            let age = self.random.index(2) * self.random.index(published.len());
            let (_, report) = &published[published.len() - 1 - age];
            memory.report = Some((now, Rc::clone(report)));
        }
    }
}
