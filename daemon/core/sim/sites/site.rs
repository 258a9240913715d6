//! One site: its cluster state, its members, and what its Raft leader knows. Times are milliseconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::model::cluster::view::{ClusterView, ReceivedReport};
use cluster_core::model::site::{Contact, SiteReport, SiteView};
use cluster_core::model::{ClusterState, MemberName, NodeId};

use super::member::Member;
use crate::world::random::Random;

/// How long a report of the other site counts as recent.
const CONTACT_TIMEOUT: u64 = 3000;

/// The memory of a Raft leader, which is lost when another member takes over.
#[derive(Default)]
pub struct Leader {
    /// It decides nothing before this time.
    pub since: u64,
    /// A command that it has proposed and that is not committed yet.
    pub in_flight: Option<Command>,
    reports: BTreeMap<MemberName, ReceivedReport>,
    renewed_at: u64,
    granted_at: Option<u64>,
    ended_at: Option<u64>,
    /// The revision of the site's state, and when it was first seen.
    revision: (u64, u64),
}

impl Leader {
    pub fn elected_at(since: u64) -> Leader {
        Leader {
            since,
            renewed_at: since,
            ..Leader::default()
        }
    }
}

#[derive(Default)]
pub struct Site {
    pub state: ClusterState,
    pub index: u64,
    pub members: Vec<Member>,
    pub leader: Leader,
    /// The site's recent reports with their times. A lagging member still serves an older one.
    pub published: VecDeque<(u64, SiteReport)>,
    /// The other site's report that arrived last, with its time of arrival.
    pub received: Option<(u64, SiteReport)>,
    /// Nothing that the other site sends arrives before this time.
    pub cut_until: u64,
    /// The other site's reports arrive, but none of its WAL before this time.
    pub stalled_until: u64,
    /// When the first daemon started after all were down.
    pub booted_at: u64,
    /// Since when the other site could have been asked without interruption.
    pub reaches_other_since: u64,
    saw_primary_at: Option<u64>,
}

impl Site {
    pub fn has_quorum(&self, now: u64) -> bool {
        let up = self.members.iter().filter(|member| member.is_up(now));
        up.count() * 2 > self.members.len()
    }

    pub fn is_passive(&self) -> bool {
        self.state.settings.standby_cluster.is_some()
    }

    pub fn member(&self, name: &MemberName) -> &Member {
        let found = self.members.iter().find(|member| member.name == *name);
        found.expect("a member of this site")
    }

    pub fn open_primary(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.is_open())
    }

    /// Lets `step` milliseconds pass for the daemons, and delivers most members' reports.
    pub fn observe(&mut self, now: u64, step: u64, random: &mut Random) {
        if !self.members.iter().any(|member| member.is_up(now)) {
            (self.received, self.saw_primary_at) = (None, None);
            self.booted_at = now + step;
        }
        if self.open_primary().is_some() {
            self.saw_primary_at = Some(now);
        }
        for seen in self.leader.reports.values_mut() {
            seen.age += Duration::from_millis(step);
        }
        for member in &self.members {
            if member.is_up(now) && random.chance(900) {
                let (report, age) = (member.report(), Duration::ZERO);
                let name = member.name.clone();
                self.leader
                    .reports
                    .insert(name, ReceivedReport::new(report, age));
            }
        }
        let holder = self.state.granted().map(|epoch| &epoch.holder);
        if holder.is_some_and(|holder| self.member(holder).is_up(now)) {
            self.leader.renewed_at = now;
        }
        self.update_timers(now);
    }

    /// Records when the leader first sees a change of the state.
    pub fn update_timers(&mut self, now: u64) {
        let (is_granted, is_passive) = (self.state.granted().is_some(), self.is_passive());
        let leader = &mut self.leader;
        leader.granted_at = is_granted.then(|| leader.granted_at.unwrap_or(now));
        leader.ended_at = (!is_granted && !is_passive).then(|| leader.ended_at.unwrap_or(now));
        if leader.revision.0 != self.state.site.revision {
            leader.revision = (self.state.site.revision, now);
        }
    }

    /// Calls `ask` with the leader's view.
    pub fn with_view<T>(&self, now: u64, ask: impl FnOnce(ClusterView) -> T) -> T {
        let age = |since: u64| Duration::from_millis(now.saturating_sub(since));
        let contact = match &self.received {
            Some((at, report)) if now <= at + CONTACT_TIMEOUT => Contact::Report(report),
            None if now <= self.booted_at + CONTACT_TIMEOUT => Contact::Unknown,
            Some(_) | None => Contact::Unreachable,
        };
        let (leader, request_ages) = (&self.leader, BTreeMap::new());
        // The leader is no member, so it never asks for another election.
        let me = NodeId(u64::MAX);
        let view = ClusterView::settled(me, &self.state, &leader.reports, &[], &request_ages);
        ask(ClusterView {
            leading_for: age(leader.since),
            base_age: age(leader.renewed_at),
            grant_age: leader.granted_at.map(age),
            lease_waited_out: age(leader.renewed_at) > view.times.lease,
            ended_age: leader.ended_at.map_or(Duration::ZERO, age),
            site: SiteView {
                contact,
                unchanged_for: age(leader.revision.1),
                without_primary_for: self.saw_primary_at.map(age),
            },
            ..view
        })
    }

    /// The site's state, for the report of a failure.
    pub fn describe(&self) -> Vec<String> {
        let state = &self.state;
        let members = self.members.iter();
        members
            .map(|member| {
                format!(
                    "{} at {}: {:?}",
                    member.name,
                    member.wal.last().end,
                    member.server
                )
            })
            .chain([
                format!("{:?}", state.latest_epoch),
                format!("{:?}", state.ledger),
            ])
            .chain([format!("passive: {}; {:?}", self.is_passive(), state.site)])
            .collect()
    }
}
