//! Reads the synchronous quorum from PostgreSQL itself (`synchronous_standby_names` and
//! `pg_stat_replication`), independently of the daemon.

use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::Cluster;
use crate::wait::wait_until;

/// Longer than a change of the sync quorum takes.
const STABLE_FOR: Duration = Duration::from_secs(2);

/// A parsed `synchronous_standby_names`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncStandbyNames {
    /// The number of standbys that must acknowledge a commit; 0 if the setting is empty.
    pub num_sync: u32,
    /// The listed members, sorted. Empty with a nonzero count if the setting is the fence, which
    /// blocks all commits.
    pub members: Vec<String>,
    /// The raw setting.
    pub text: String,
}

impl SyncStandbyNames {
    /// Parses `ANY k ("member~incarnation~epoch", …)`.
    pub fn parse(text: &str) -> Result<Self> {
        let mut names = Self {
            num_sync: 0,
            members: Vec::new(),
            text: text.to_owned(),
        };
        if text.is_empty() {
            return Ok(names);
        }
        let rest = text.strip_prefix("ANY ").context("expected ANY")?;
        let (number, rest) = rest
            .split_once(" (")
            .context("expected a list of standbys")?;
        names.num_sync = number.parse().context("invalid number of standbys")?;
        let list = rest
            .strip_suffix(')')
            .context("unterminated list of standbys")?;
        for name in list.split(',') {
            let name = name.trim().trim_matches('"');
            match name.split_once('~') {
                Some((member, _)) => names.members.push(member.to_owned()),
                None if name == "__fence__" => {}
                None => bail!("{name:?} is not a member's standby name"),
            }
        }
        names.members.sort();
        Ok(names)
    }

    /// Whether commits wait for no standby.
    pub fn is_degraded(&self) -> bool {
        self.num_sync == 0
    }

    /// Whether the quorum is `num_sync` of exactly these members.
    pub fn is(&self, num_sync: u32, members: &[&str]) -> bool {
        self.num_sync == num_sync && self.members == members
    }
}

impl Cluster {
    /// The current `synchronous_standby_names` of a member.
    pub fn sync_standby_names(&self, member: usize) -> Result<SyncStandbyNames> {
        let found = self.sql(member, "SHOW synchronous_standby_names")?;
        SyncStandbyNames::parse(&found.concat()).with_context(|| format!("parse {found:?}"))
    }

    /// Changes the durability mode, and waits until the primary applies it.
    pub fn set_mode(&self, mode: &str) -> Result<()> {
        self.ctl(&["settings", "set", &format!("mode={mode}"), "--yes"])?;
        let primary = self.wait_primary(crate::WAIT_TIMEOUT)?;
        let is_applied = |quorum: &SyncStandbyNames| quorum.is_degraded() == (mode == "async");
        self.wait_sync_quorum(primary, mode, crate::WAIT_TIMEOUT, is_applied)
            .map(drop)
    }

    /// Waits until a member's `synchronous_standby_names` satisfies `predicate`.
    pub fn wait_sync_quorum(
        &self,
        member: usize,
        what: &str,
        limit: Duration,
        predicate: impl Fn(&SyncStandbyNames) -> bool,
    ) -> Result<SyncStandbyNames> {
        wait_until(what, limit, || match self.sync_standby_names(member) {
            Ok(quorum) if predicate(&quorum) => Ok(quorum),
            other => Err(format!("{other:?}, {}", self.describe())),
        })
    }

    /// Waits until the cluster is healthy and the sync quorum is `num_sync` of at least `standbys`
    /// standbys, all streaming and synchronous on the primary. Returns the primary.
    ///
    /// A standby that is not needed joins the quorum only after streaming for 30 seconds.
    pub fn wait_synchronous(
        &self,
        num_sync: u32,
        standbys: usize,
        limit: Duration,
    ) -> Result<usize> {
        let query = "SELECT count(*)::text FROM pg_stat_replication \
                       WHERE state = 'streaming' AND sync_priority > 0";
        let what = format!("a sync quorum of {num_sync} of {standbys}");
        wait_until(&what, limit, || {
            let primary = self
                .wait_replicating(Duration::ZERO)
                .map_err(|error| format!("{error:#}"))?;
            let quorum = self
                .sync_standby_names(primary)
                .map_err(|error| format!("{error:#}"))?;
            let synchronous = self.sql(primary, query).unwrap_or_default();
            let is_full = quorum.num_sync == num_sync && quorum.members.len() >= standbys;
            if is_full && synchronous == [quorum.members.len().to_string()] {
                Ok(primary)
            } else {
                Err(format!("{quorum:?}, {synchronous:?} synchronous"))
            }
        })
    }
}

impl Cluster {
    /// Like [`Cluster::wait_synchronous`], but also waits until the quorum is stable: no change is
    /// in progress and older quorums no longer apply.
    pub fn wait_stable_quorum(
        &self,
        num_sync: u32,
        standbys: usize,
        limit: Duration,
    ) -> Result<usize> {
        let observe = || {
            let primary = self.wait_synchronous(num_sync, standbys, limit)?;
            anyhow::Ok((primary, self.sync_standby_names(primary)?))
        };
        wait_until("a stable sync quorum", limit, || {
            let before = observe().map_err(|error| format!("{error:#}"))?;
            std::thread::sleep(STABLE_FOR);
            match observe().map_err(|error| format!("{error:#}"))? {
                now if now == before => Ok(now.0),
                now => Err(format!("{before:?}, then {now:?}")),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_standby_names_and_the_fence_has_no_member() {
        let quorum = SyncStandbyNames::parse("ANY 2 (\"m3~0000000a~4\",\"m1~00000001~4\")")
            .expect("valid setting");
        assert!(quorum.is(2, &["m1", "m3"]), "{quorum:?}");
        let fence = SyncStandbyNames::parse("ANY 1 (\"__fence__\")").expect("valid fence");
        assert!(fence.is(1, &[]) && !fence.is_degraded());
        assert!(SyncStandbyNames::parse("").expect("nobody").is_degraded());
        assert!(SyncStandbyNames::parse("FIRST 1 (a)").is_err());
        assert!(SyncStandbyNames::parse("ANY 1 (\"somebody\")").is_err());
    }
}
