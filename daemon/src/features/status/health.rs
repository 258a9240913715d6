//! Decides which of Patroni's health check endpoints return 200.
//!
//! Paths are matched by substring and in Patroni's order, because existing HAProxy configurations
//! rely on both. Unlike Patroni's, the checks fail whenever a new client would: the primary's need
//! more than the leader lock, and the standbys' need reads to be right.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::features::status::reads::{self, Unfit};
use cluster_core::features::status::server_state::ServerState;
use cluster_core::{PostgresStatus, Tags};

use super::topology::{self, Role};
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// PostgreSQL counts as down if it has not responded to the daemon for this long.
const RESPONSE_MAX_AGE: Duration = Duration::from_secs(3);

/// The inputs of the health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The lease is valid, the epoch is activated and PostgreSQL responds as a primary.
    pub serves_as_primary: bool,
    /// This member is the standby leader of a standby cluster and PostgreSQL responds.
    pub is_standby_leader: bool,
    /// PostgreSQL is a standby and responds.
    pub is_running_replica: bool,
    /// PostgreSQL is running and responds.
    pub is_running: bool,
    /// The endpoint's pooler on this host accepts clients.
    pub serves_endpoint: bool,
    /// Logins fail at every pooler, so moving their address would only end working sessions.
    pub do_all_logins_fail: bool,
    /// This host may take the virtual IP address.
    pub is_vip_vacant: bool,
    /// Why this member must not serve reads as a standby.
    pub read_obstacle: Option<Unfit>,
    /// Every commit waits for this standby.
    pub is_sync: bool,
    /// This standby takes part in quorum commit.
    pub is_quorum: bool,
    /// The replay LSN.
    pub replayed: u64,
    /// The receive LSN.
    pub received: u64,
    /// The last known flush LSN of the primary; 0 if unknown.
    pub primary_lsn: u64,
    /// `streaming`, `in archive recovery`, or `None`.
    pub replication_state: Option<ServerState>,
    /// The effective tags.
    pub tags: BTreeMap<String, String>,
}

/// The query parameters of a request. The first non-empty value of each name is used.
#[derive(Clone, Debug, Default)]
pub struct Query(pub Vec<(String, String)>);

impl Query {
    /// Returns the first non-empty value of `name`.
    pub fn first(&self, name: &str) -> Option<&str> {
        let mut values = self
            .0
            .iter()
            .filter(|(key, value)| key == name && !value.is_empty());
        values.next().map(|(_, value)| value.as_str())
    }
}

impl Health {
    /// Collects the inputs from the local status and the lease.
    pub fn of(local_status: &LocalStatus, lease: &dyn LeaseView) -> Health {
        let now = lease.now();
        let is_responsive = local_status.responds(now, RESPONSE_MAX_AGE);
        let own = &local_status.own;
        let (is_standby, replayed, received) = match &own.postgres {
            PostgresStatus::Standby(standby) => (true, standby.replayed.0, standby.end_of_wal().0),
            _ => (false, 0, 0),
        };
        let sync = topology::sync_role(&local_status.state, &local_status.me, own.incarnation);
        let is_role_current = local_status.with_view(now, |view| {
            reads::is_sync_role_current(view, own, local_status.isolated_for(now))
        });
        let tags = local_status
            .state
            .effective_tags(&local_status.me, &own.tags);
        Health {
            serves_as_primary: local_status.serves_as_primary(lease),
            is_standby_leader: is_standby
                && is_responsive
                && local_status.state.current_standby_leader() == Some(&local_status.me),
            is_running_replica: is_standby && is_responsive,
            is_running: is_responsive && ServerState::of(own) == ServerState::Running,
            serves_endpoint: own
                .health
                .endpoint
                .pooler
                .as_ref()
                .is_some_and(|it| it.is_ready)
                && is_alive(local_status, now),
            do_all_logins_fail: own
                .health
                .endpoint
                .pooler
                .as_ref()
                .is_some_and(|it| it.logins_fail)
                && is_alive(local_status, now)
                && !crate::features::endpoint::status::is_other_pooler_ready(local_status, now),
            is_vip_vacant: crate::features::endpoint::status::is_vip_vacant(local_status, now),
            read_obstacle: local_status.read_obstacle(&local_status.me, now),
            is_sync: is_role_current && sync == Role::SyncStandby,
            is_quorum: is_role_current && sync == Role::QuorumStandby,
            replayed,
            received,
            primary_lsn: topology::primary_flush(local_status).map_or(0, |lsn| lsn.0),
            replication_state: ServerState::of_replication(own),
            tags: effective_tags(&tags),
        }
    }

    /// Whether `path` returns 200.
    pub fn is_ok(&self, path: &str, query: &Query) -> bool {
        let path = if path == "/" { "/primary" } else { path };
        if path.trim_matches('/') == "endpoint" {
            let is_eligible = match query.first("vip") {
                Some("vacant") => self.serves_endpoint && self.is_vip_vacant,
                Some("held") => self.serves_endpoint || self.do_all_logins_fail,
                _ => self.serves_endpoint,
            };
            return is_eligible && self.has_tags(query);
        }
        let has = |fragment: &str| path.contains(fragment);
        if has("standby_leader") || has("standby-leader") {
            return self.is_standby_leader;
        }
        if has("leader") {
            return self.serves_as_primary || self.is_standby_leader;
        }
        if has("master") || has("primary") || has("read-write") {
            return self.serves_as_primary;
        }
        // As in Patroni, a leader ignores `noloadbalance`.
        let is_leader = self.serves_as_primary
            || self.is_standby_leader && matches!(self.read_obstacle, None | Some(Unfit::Excluded));
        let replica = || self.is_replica(query);
        let ok = if has("replica") {
            replica()
        } else if has("read-only") && !has("sync") && !has("quorum") {
            is_leader || replica()
        } else if has("health") {
            self.is_running
        } else {
            match path {
                "/sync" | "/synchronous" => self.is_sync && replica(),
                "/quorum" => self.is_quorum && replica(),
                "/async" | "/asynchronous" => !self.is_sync && !self.is_quorum && replica(),
                "/read-only-quorum" => is_leader || (self.is_quorum && replica()),
                "/read-only-sync" | "/read-only-synchronous" => {
                    is_leader || (self.is_sync && replica())
                }
                _ => false,
            }
        };
        ok && self.has_tags(query)
    }

    fn is_replica(&self, query: &Query) -> bool {
        let lag = query.first("lag").and_then(parse_bytes);
        self.is_running_replica
            && !self.is_standby_leader
            && self.read_obstacle.is_none()
            && !self.is_behind(self.replayed, lag)
            && query.first("replication_state").is_none_or(|wanted| {
                self.replication_state.map(ServerState::as_str) == Some(wanted)
            })
    }

    fn is_behind(&self, at: u64, lag: Option<i128>) -> bool {
        lag.is_some_and(|lag| {
            self.primary_lsn > 0 && i128::from(self.primary_lsn) > i128::from(at) + lag
        })
    }

    fn has_tags(&self, query: &Query) -> bool {
        query
            .0
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .all(|(key, _)| {
                let Some(tag) = key.strip_prefix("tag_") else {
                    return true;
                };
                self.tags.get(tag).map(String::as_str) == query.first(key)
            })
    }

    /// Whether `/readiness` returns 200: this member is the primary, or a streaming standby whose
    /// lag is within the `lag` parameter (by default `maximum_lag`).
    pub fn is_ready(&self, query: &Query, maximum_lag: u64) -> bool {
        let at = if query.first("mode") == Some("write") {
            self.received
        } else {
            self.replayed
        };
        let lag = query
            .first("lag")
            .and_then(parse_bytes)
            .unwrap_or(i128::from(maximum_lag));
        self.serves_as_primary
            || (self.is_running_replica
                && matches!(
                    self.read_obstacle,
                    None | Some(Unfit::Excluded | Unfit::OutOfDate)
                )
                && self.replication_state == Some(ServerState::Streaming)
                && !self.is_behind(at, Some(lag)))
    }
}

/// Whether `/liveness` returns 200: the cluster is still forming or paused, or the member loop has
/// run recently.
///
/// The limit is one lease duration on a primary and two elsewhere, but at least ten seconds,
/// because killing the daemon does not fix a slow disk.
pub fn is_alive(local_status: &LocalStatus, now: BootTime) -> bool {
    let is_primary = matches!(local_status.own.postgres, PostgresStatus::Primary(_));
    let limit = if is_primary {
        local_status.times.lease
    } else {
        local_status.times.lease * 2
    };
    let limit = limit.max(Duration::from_secs(10));
    let has_formed = local_status.state.identity.is_some();
    !has_formed
        || local_status.state.pause.is_some()
        || now.since(local_status.refreshed_at) <= limit
}

/// Returns the tags as Patroni shows them: built-in tags only when set, custom tags always.
pub fn effective_tags(tags: &Tags) -> BTreeMap<String, String> {
    let mut effective = tags.custom.clone();
    for (name, is_set) in [
        ("nofailover", tags.nofailover),
        ("noloadbalance", tags.noloadbalance),
        ("clonefrom", tags.clonefrom),
        ("nosync", tags.nosync),
    ] {
        if is_set {
            effective.insert(name.to_owned(), "true".to_owned());
        }
    }
    if let Some(priority) = tags.failover_priority {
        effective.insert("failover_priority".to_owned(), priority.to_string());
    }
    if let Some(priority) = tags.sync_priority {
        effective.insert("sync_priority".to_owned(), priority.to_string());
    }
    effective
}

/// Parses a size as Patroni parses `lag`: `1048576`, `1MB`, `1.5 GB`. Invalid input gives `None`,
/// which means no limit.
fn parse_bytes(text: &str) -> Option<i128> {
    let text = text.trim();
    let split = text
        .find(|c: char| !(c.is_ascii_digit() || matches!(c, '.' | '-' | '+')))
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let factor: i128 = match unit.trim() {
        "" | "B" => 1,
        "kB" => 1 << 10,
        "MB" => 1 << 20,
        "GB" => 1 << 30,
        "TB" => 1 << 40,
        _ => return None,
    };
    if let Ok(whole) = number.parse::<i64>() {
        return Some(i128::from(whole) * factor);
    }
    let fraction: f64 = number.parse().ok()?;
    // The range check keeps the value within `i128`, so the cast does not overflow.
    #[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss)]
    let value = (fraction.abs() < 1e18).then_some((fraction * factor as f64).round() as i128);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_read_as_patroni_reads_it() {
        for (text, value) in [
            ("0", Some(0)),
            ("1048576", Some(1_048_576)),
            ("10MB", Some(10 << 20)),
            (" 1 GB ", Some(1 << 30)),
            ("1.5kB", Some(1536)),
            ("2TB", Some(2 << 40)),
            ("-1", Some(-1)),
            ("10mb", None),
            ("MB", None),
            ("ten", None),
            ("", None),
        ] {
            assert_eq!(parse_bytes(text), value, "{text}");
        }
    }
}
