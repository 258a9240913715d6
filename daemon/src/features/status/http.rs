//! JSON bodies of the HTTP API, in Patroni's format with an added `epoch`.
//!
//! The wall clock is used for display only.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::base::postgres::{Primary, Standby};
use cluster_core::base::timestamp::{timestamp, timestamp_iso};
use cluster_core::features::planned_work::state::schedule::{
    ScheduleSlot, ScheduledAction, version_text,
};
use cluster_core::features::replication::{archive_only, sync_status};
use cluster_core::features::settings::pending::PendingRestart;
use cluster_core::features::status::server_state::ServerState;
use cluster_core::{EventKind, LedgerEntry, Lsn, PostgresStatus, Schedule, TimelineId};
use serde_json::{Map, Value, json};

use super::health::{Health, effective_tags};
use super::topology::{self, MemberFacts, Role};
use crate::api::options::{PATRONI_VERSION, VERSION};
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// Builds the body of `/patroni` and the health check endpoints. Without `has_role`, it omits the
/// values of parameters, the names of roles, and consumers other than the members.
pub fn status(
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    wall: Duration,
    has_role: bool,
) -> Value {
    let health = Health::of(local_status, lease);
    let own = &local_status.own;
    let mut body = Map::new();
    let mut put = |key: &str, value: Value| body.insert(key.to_owned(), value);
    let state = ServerState::of(own).as_str();
    let is_answering = health.is_running;
    put(
        "state",
        json!(if state == "running" && !is_answering {
            "unknown"
        } else {
            state
        }),
    );
    let role = if health.is_standby_leader {
        "standby_leader"
    } else {
        patroni_role(&own.postgres)
    };
    put("role", json!(role));
    put("epoch", json!(local_status.state.epoch().0));
    if is_answering {
        match &own.postgres {
            PostgresStatus::Primary(primary) => {
                put_primary(&mut put, primary, local_status, has_role);
            }
            PostgresStatus::Standby(standby) => put_standby(&mut put, standby, &health),
            _ => {}
        }
        if let Some(version) = own.server_version {
            put("server_version", json!(version));
        }
    }
    if local_status.state.pause.is_some() {
        put("pause", json!(true));
    }
    if !own.pending_restart().is_empty() {
        put("pending_restart", json!(true));
        if has_role {
            let reasons = pending_restart_reasons(own.pending_restart());
            put("pending_restart_reason", reasons);
        }
    }
    if let Some(schedule) = local_status
        .state
        .scheduled(&ScheduleSlot::Restart(local_status.me.clone()))
    {
        put("scheduled_restart", scheduled_restart(schedule));
    }
    if local_status.state.granted().is_none()
        && local_status.state.current_standby_leader().is_none()
    {
        put("cluster_unlocked", json!(true));
    }
    let last_seen = wall.saturating_sub(lease.now().since(local_status.merged_at));
    put("dcs_last_seen", json!(last_seen.as_secs()));
    if !health.tags.is_empty() {
        put("tags", tags_document(&health.tags));
    }
    if let Some(identifier) = own
        .system_identifier
        .or(local_status.state.system_identifier)
    {
        put("database_system_identifier", json!(identifier.to_string()));
    }
    put(
        "patroni",
        json!({ "version": PATRONI_VERSION, "scope": scope(local_status), "name": local_status.me.as_str() }),
    );
    put("clusterd", json!({ "version": VERSION }));
    Value::Object(body)
}

/// Builds `tags`. The values are strings, except for a `nostream` that is off, because clients take
/// the string `"false"` for true. The other built-in switches are absent when they are off.
fn tags_document(tags: &BTreeMap<String, String>) -> Value {
    let mut body = json!(tags);
    if body[archive_only::KEY] == "false" {
        body[archive_only::KEY] = json!(false);
    }
    body
}

/// Builds Patroni's `pending_restart_reason`: the old and new value of each parameter.
fn pending_restart_reasons(pending: &[PendingRestart]) -> Value {
    let entries = pending.iter().map(|parameter| {
        let values = json!({ "old_value": parameter.from, "new_value": parameter.to });
        (parameter.name.clone(), values)
    });
    Value::Object(entries.collect())
}

fn put_primary(
    put: &mut impl FnMut(&str, Value) -> Option<Value>,
    primary: &Primary,
    local_status: &LocalStatus,
    has_role: bool,
) {
    put(
        "postmaster_start_time",
        json!(timestamp(primary.started_unix_ms)),
    );
    put("timeline", json!(primary.timeline.0));
    put("xlog", json!({ "location": primary.flushed.0 }));
    let members = || local_status.state.members.keys();
    let senders: Vec<Value> = primary
        .senders
        .iter()
        .filter(|sender| has_role || members().any(|name| sender.holds_slot_of(name)))
        .map(|sender| {
            json!({
                "usename": has_role.then_some(&sender.user),
                "application_name": sender.application_name,
                "client_addr": sender.client,
                "state": sender.state,
                "sync_state": sender.sync_state,
                "sync_priority": sender.sync_priority,
            })
        })
        .collect();
    if !senders.is_empty() {
        put("replication", Value::Array(senders));
    }
}

fn put_standby(
    put: &mut impl FnMut(&str, Value) -> Option<Value>,
    standby: &Standby,
    health: &Health,
) {
    put(
        "postmaster_start_time",
        json!(timestamp(standby.started_unix_ms)),
    );
    put("timeline", json!(standby.timeline.0));
    put(
        "xlog",
        json!({
            "received_location": standby.end_of_wal().0,
            "replayed_location": standby.replayed.0,
            "replayed_timestamp": standby.replayed_at_unix_ms.map(timestamp),
            "paused": standby.replay_paused,
        }),
    );
    if let Some(state) = health.replication_state {
        put("replication_state", json!(state.as_str()));
    }
    if health.is_sync {
        put("sync_standby", json!(true));
    }
    if health.is_quorum {
        put("quorum_standby", json!(true));
    }
}

/// Returns Patroni's role name for the observed state of PostgreSQL, regardless of the role it was
/// granted.
pub fn patroni_role(postgres: &PostgresStatus) -> &'static str {
    match postgres {
        PostgresStatus::Primary(_)
        | PostgresStatus::Unresponsive {
            was_primary: true, ..
        } => "primary",
        PostgresStatus::Stopped(stopped) if !stopped.was_in_recovery => "demoted",
        PostgresStatus::Empty => "uninitialized",
        _ => "replica",
    }
}

fn scope(local_status: &LocalStatus) -> &str {
    local_status
        .state
        .identity
        .as_ref()
        .map_or("", |identity| identity.name.as_str())
}

/// Builds the body of `/cluster`. Witnesses have no PostgreSQL and are listed separately from
/// `members`.
pub fn cluster(
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    is_https: bool,
    has_role: bool,
) -> Value {
    let all = topology::members(local_status, lease.now());
    let newest_timeline = all.iter().filter_map(|facts| facts.timeline).max();
    let (witnesses, members): (Vec<_>, Vec<_>) =
        all.iter().partition(|facts| facts.role == Role::Witness);
    let mut body = json!({
        "members": members.into_iter().map(|m| member(local_status, m, newest_timeline, is_https, has_role)).collect::<Vec<_>>(),
        "scope": scope(local_status),
        "epoch": local_status.state.epoch().0,
        "durability": durability(local_status, lease.now()),
    });
    if !witnesses.is_empty() {
        let names: Vec<_> = witnesses
            .into_iter()
            .map(|facts| json!({ "name": facts.name.as_str(), "state": facts.state.as_str() }))
            .collect();
        body["witnesses"] = Value::Array(names);
    }
    if local_status.state.pause.is_some() {
        body["pause"] = json!(true);
    }
    if let Some(schedule) = local_status.state.scheduled(&ScheduleSlot::Switchover) {
        body["scheduled_switchover"] = scheduled_switchover(schedule);
    }
    body
}

/// Builds Patroni's `{at, from?, to?}`.
fn scheduled_switchover(schedule: &Schedule) -> Value {
    let mut body = json!({ "at": schedule.due.text });
    if let ScheduledAction::Switchover { from, to } = &schedule.work {
        for (key, name) in [("from", from), ("to", to)] {
            if let Some(name) = name {
                body[key] = json!(name.as_str());
            }
        }
    }
    body
}

/// Builds Patroni's `{schedule, role?, postgres_version?, timeout?, restart_pending?}`.
fn scheduled_restart(schedule: &Schedule) -> Value {
    let mut body = json!({ "schedule": schedule.due.text });
    if let ScheduledAction::Restart { conditions, .. } = &schedule.work {
        if let Some(role) = conditions.role {
            body["role"] = json!(role.as_str());
        }
        if let Some(version) = conditions.older_than {
            body["postgres_version"] = json!(version_text(version));
        }
        if let Some(limit_ms) = conditions.limit_ms {
            body["timeout"] = json!(limit_ms / 1000);
        }
        if conditions.pending {
            body["restart_pending"] = json!(true);
        }
    }
    body
}

/// Describes the synchronous standbys and the failures that cause no data loss. Not part of
/// Patroni's format.
fn durability(local_status: &LocalStatus, now: BootTime) -> Value {
    let mode = local_status.state.settings.mode;
    let sync_status = local_status.with_view(now, sync_status::sync_status);
    json!({
        "mode": mode.as_str(),
        "k": sync_status.in_force.as_ref().map(|quorum| quorum.k),
        "rule": sync_status.in_force.as_ref().map(|quorum| quorum.id.0),
        "live_rules": local_status.state.live_quorums.iter().map(|quorum| quorum.id.0).collect::<Vec<_>>(),
        "confirming": sync_status.names().map(ToString::to_string).collect::<Vec<_>>(),
        "writes_wait": sync_status.writes_wait,
        "survivable_standbys": sync_status.survivable.standbys,
        "survivable_with_primary": sync_status.survivable.with_primary,
    })
}

fn member(
    local_status: &LocalStatus,
    facts: &MemberFacts<'_>,
    newest_timeline: Option<TimelineId>,
    is_https: bool,
    has_role: bool,
) -> Value {
    let role = match facts.role {
        Role::Primary => "leader",
        Role::SyncStandby => "sync_standby",
        Role::QuorumStandby => "quorum_standby",
        Role::StandbyLeader => "standby_leader",
        Role::Standby | Role::Witness => "replica",
    };
    let scheme = if is_https { "https" } else { "http" };
    let addresses = &facts.member.addresses;
    let mut body =
        json!({ "name": facts.name.as_str(), "role": role, "state": facts.state.as_str() });
    if !addresses.http.is_empty() {
        body["api_url"] = json!(format!("{scheme}://{}/patroni", addresses.http));
    }
    if let Some((host, port)) = topology::host_and_port(&addresses.postgres) {
        body["host"] = json!(host);
        body["port"] = json!(port);
    }
    if !addresses.proxy.is_empty() {
        body["proxy_url"] = json!(format!("postgres://{}/postgres", addresses.proxy));
    }
    // check_patroni fails on a member without this key, and on a leader without a number.
    let timeline = facts.timeline.or(match facts.role {
        Role::Primary => local_status.state.followable().map(|epoch| epoch.timeline),
        Role::StandbyLeader => newest_timeline,
        Role::Standby | Role::SyncStandby | Role::QuorumStandby | Role::Witness => None,
    });
    body["timeline"] = json!(timeline.map(|timeline| timeline.0));
    let announced = facts
        .report
        .map_or(&facts.member.tags, |report| &report.tags);
    let tags = effective_tags(&local_status.state.effective_tags(facts.name, announced));
    if !tags.is_empty() {
        body["tags"] = tags_document(&tags);
    }
    if !facts.pending().is_empty() {
        body["pending_restart"] = json!(true);
        if has_role {
            body["pending_restart_reason"] = pending_restart_reasons(facts.pending());
        }
    }
    if let Some(schedule) = local_status
        .state
        .scheduled(&ScheduleSlot::Restart(facts.name.clone()))
    {
        body["scheduled_restart"] = scheduled_restart(schedule);
    }
    if facts.role != Role::Primary {
        let lsn = |at: Option<Lsn>| at.map_or(json!("unknown"), |at| json!(at.to_string()));
        let lag = |lag: Option<u64>| lag.map_or(json!("unknown"), |lag| json!(lag));
        let newest = facts.receive.max(facts.replay);
        body["lsn"] = lsn(newest);
        body["lag"] = lag(facts.receive_lag().min(facts.replay_lag()));
        body["receive_lsn"] = lsn(facts.receive);
        body["receive_lag"] = lag(facts.receive_lag());
        body["replay_lsn"] = lsn(facts.replay);
        body["replay_lag"] = lag(facts.replay_lag());
    }
    body
}

/// Builds the body of `/history`: for each ancestor of the latest timeline, the switch point,
/// reason, time and new primary.
pub fn history(local_status: &LocalStatus) -> Value {
    let ledger = &local_status.state.ledger;
    let Some(newest) = ledger
        .entries
        .iter()
        .rev()
        .find(|entry| entry.fork.is_some())
    else {
        return json!([]);
    };
    let mut lines: Vec<Value> = ledger
        .lineage(newest.timeline)
        .map(|entry| history_line(local_status, entry))
        .collect();
    lines.reverse();
    Value::Array(lines)
}

fn history_line(local_status: &LocalStatus, entry: &LedgerEntry) -> Value {
    let find_event = |kind: EventKind| {
        local_status
            .state
            .history
            .iter()
            .find(|event| event.epoch == entry.epoch && event.what == kind)
    };
    let reason = find_event(EventKind::Granted).map_or("", |event| event.reason.as_str());
    let at = find_event(EventKind::Promoted).or_else(|| find_event(EventKind::Granted));
    json!([
        entry.parent.0,
        entry.fork().0,
        reason,
        at.map_or_else(String::new, |event| timestamp_iso(event.at_unix_ms)),
        entry.member.as_str(),
    ])
}
