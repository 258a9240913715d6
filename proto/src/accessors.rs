//! Facts that follow from the fields of a message.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::v1;
use crate::v1::request_kind::Kind;
use crate::v1::schedule::Work;

/// Returns `None` for an empty string, which is how a field without `optional` is left unset.
pub fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

impl v1::Status {
    /// The name of the primary.
    pub fn primary(&self) -> Option<&str> {
        non_empty(&self.primary)
    }

    /// The name of the primary, once it accepts client connections.
    pub fn open_primary(&self) -> Option<&str> {
        let is_open = self.reign.as_ref().is_some_and(|it| it.is_activated);
        self.primary().filter(|_| is_open)
    }

    /// The name of the Raft leader.
    pub fn raft_leader(&self) -> Option<&str> {
        non_empty(&self.raft_leader)
    }

    /// Whether the responding member can reach a majority of the voters.
    pub fn has_quorum(&self) -> bool {
        self.voters_up > self.voters_total / 2
    }

    /// Whether the responding member has been without a quorum for at least one lease duration.
    pub fn is_stale(&self) -> bool {
        self.voters_total > 0 && !self.has_quorum()
    }

    /// Whether the verdict is that the cluster does not serve its clients.
    pub fn is_unavailable(&self) -> bool {
        let summary = self.summary.as_ref();
        summary.is_some_and(|summary| summary.verdict == "unavailable")
    }

    /// Whether the `daemon` check of this member has passed.
    pub fn is_reachable(&self, member: &str) -> bool {
        self.checks.iter().any(|check| {
            check.name == "daemon"
                && check.member == member
                && check.result() == v1::CheckResult::Passed
        })
    }

    /// The state of synchronous replication.
    pub fn confirming(&self) -> &v1::Confirming {
        static UNSET: LazyLock<v1::Confirming> = LazyLock::new(Default::default);
        self.confirming.as_ref().unwrap_or(&UNSET)
    }

    /// The checks that failed.
    pub fn failed_checks(&self) -> impl Iterator<Item = &v1::Check> {
        let has_failed = |check: &&v1::Check| check.result() == v1::CheckResult::Failed;
        self.checks.iter().filter(has_failed)
    }

    /// The member with this name.
    pub fn member(&self, name: &str) -> Option<&v1::MemberStatus> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The member of a standby cluster that streams from the upstream cluster.
    pub fn standby_leader(&self) -> Option<&v1::MemberStatus> {
        self.members.iter().find(|it| it.is_standby_leader())
    }

    /// The epoch that `member` holds as the primary, or else the one that it follows.
    pub fn epoch_of(&self, member: &v1::MemberStatus) -> Option<u64> {
        match &self.reign {
            Some(epoch) if epoch.holder == member.name && member.is_primary() => Some(epoch.epoch),
            _ => member.follows_epoch,
        }
    }
}

impl v1::MemberStatus {
    /// Whether this member is a standby that gets its WAL as configured.
    pub fn is_replicating(&self) -> bool {
        self.state == "streaming" || self.needs_no_stream
    }

    /// Whether this member is the primary.
    pub fn is_primary(&self) -> bool {
        self.role() == v1::Role::Primary
    }

    /// Whether this member streams from the upstream cluster on behalf of a standby cluster.
    pub fn is_standby_leader(&self) -> bool {
        self.role() == v1::Role::StandbyLeader
    }

    /// Whether this member has no PostgreSQL.
    pub fn is_witness(&self) -> bool {
        self.role() == v1::Role::Witness
    }

    /// The addresses. One that the member does not have is empty.
    pub fn addresses(&self) -> &v1::Addresses {
        static UNSET: LazyLock<v1::Addresses> = LazyLock::new(Default::default);
        self.addresses.as_ref().unwrap_or(&UNSET)
    }

    /// The tags that differ from their defaults.
    pub fn non_default_tags(&self) -> BTreeMap<String, String> {
        let tags = self.tags.clone().unwrap_or_default();
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        let priority = |value: Option<u32>| value.filter(|it| *it != 1).map(|it| it.to_string());
        let built_in = [
            ("nofailover", flag(tags.nofailover)),
            ("noloadbalance", flag(tags.noloadbalance)),
            ("clonefrom", flag(tags.clonefrom)),
            ("nosync", flag(tags.nosync)),
            ("failover_priority", priority(tags.failover_priority)),
            ("sync_priority", priority(tags.sync_priority)),
        ];
        let mut all = BTreeMap::from_iter(tags.custom);
        for (name, value) in built_in {
            all.extend(value.map(|value| (name.to_owned(), value)));
        }
        all
    }
}

impl v1::Request {
    /// The command that makes this kind of request.
    pub fn verb(&self) -> &'static str {
        self.verb_and_argument().0
    }

    /// The member that the leader chose, or else the one that the operator named.
    pub fn member(&self) -> Option<&str> {
        non_empty(&self.to).or(non_empty(self.verb_and_argument().1))
    }

    /// Whether the request has not ended.
    pub fn is_open(&self) -> bool {
        !matches!(self.step(), v1::RequestStep::Done | v1::RequestStep::Failed)
    }

    fn verb_and_argument(&self) -> (&'static str, &str) {
        match self.kind.as_ref().and_then(|kind| kind.kind.as_ref()) {
            Some(Kind::Switchover(details)) => ("switchover", &details.to),
            Some(Kind::Failover(details)) => ("failover", &details.to),
            Some(Kind::Restart(details)) => ("restart", &details.member),
            Some(Kind::RestartPending(_)) => ("restart --pending", ""),
            Some(Kind::Reload(details)) => ("reload", &details.member),
            Some(Kind::Reinit(details)) => ("reinit", &details.member),
            None => ("unknown", ""),
        }
    }
}

impl v1::Schedule {
    /// The details, if this schedules a switchover.
    pub fn switchover(&self) -> Option<&v1::ScheduledSwitchover> {
        match self.work.as_ref()? {
            Work::Switchover(details) => Some(details),
            Work::Restart(_) => None,
        }
    }

    /// The details, if this schedules a restart.
    pub fn restart(&self) -> Option<&v1::ScheduledRestart> {
        match self.work.as_ref()? {
            Work::Restart(details) => Some(details),
            Work::Switchover(_) => None,
        }
    }
}

impl v1::BackupRun {
    /// The size of the backup, if this run stored one.
    pub fn stored_bytes(&self) -> Option<u64> {
        (!self.id.is_empty()).then_some(self.bytes)
    }
}

impl v1::RecoverQuorumReply {
    /// The data loss: `none` or `unknown`.
    pub fn loss(&self) -> &'static str {
        if self.is_lossless { "none" } else { "unknown" }
    }
}

impl v1::SettingsRevision {
    /// The time of the change, if it was recorded.
    pub fn changed_unix_ms(&self) -> Option<u64> {
        (self.at_unix_ms > 0).then_some(self.at_unix_ms)
    }
}

impl v1::PairedSite {
    /// Whether the responding member has a recent report of this site.
    pub fn is_reachable(&self) -> bool {
        self.contact == "reachable"
    }
}

impl v1::SiteLag {
    /// Whether not even a bound is known.
    pub fn is_unknown(&self) -> bool {
        self.bytes.is_none() && self.at_most_ms.is_none()
    }
}

impl v1::CheckResult {
    /// The spelling in every output format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Passed => "passed",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }
}

impl v1::RequestStep {
    /// The spelling in every output format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Accepted => "accepted",
            Self::Prepare => "prepare",
            Self::Drain => "drain",
            Self::Moving => "moving",
            Self::Rolling => "rolling",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}

impl v1::Role {
    /// The spelling in every output format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "",
            Self::Primary => "Primary",
            Self::Standby => "Standby",
            Self::SyncStandby => "Sync Standby",
            Self::QuorumStandby => "Quorum Standby",
            Self::StandbyLeader => "Standby Leader",
            Self::Witness => "Witness",
        }
    }
}
