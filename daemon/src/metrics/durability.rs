//! Commits and the members that confirm them.

use cluster_core::decide;
use cluster_core::model::lease::Moment;

use crate::api::status;
use crate::api::topology::{self, Role};
use crate::board::Board;

use super::sheet::{Sheet, number};

/// Commits: who must confirm them, who does, what may be lost now.
pub(super) fn durability(sheet: &mut Sheet, board: &Board, now: Moment) {
    let found = board.look(now, decide::confirming);
    let mode = board.state.settings.mode.word();
    sheet.gauges(
        "clusterd_sync_mode",
        "1 for the durability mode in the settings.",
        &["mode"],
        &[(vec![mode], 1.0)],
    );
    sheet.gauge(
        "clusterd_sync_k_wanted",
        "Confirmations a commit should have when everybody is there, 0 in mode async.",
        f64::from(found.wanted_k),
    );
    if let Some(rule) = &found.in_force {
        sheet.gauge(
            "clusterd_sync_k",
            "Confirmations a commit needs now.",
            f64::from(rule.k),
        );
        sheet.gauge(
            "clusterd_sync_rule",
            "Number of the rule commits go by.",
            number(rule.id.0),
        );
    }
    let rows: Vec<_> = found
        .standbys
        .iter()
        .map(|it| (vec![it.member.as_str()], f64::from(u8::from(it.confirms))))
        .collect();
    sheet.gauge(
        "clusterd_sync_confirming_standbys",
        "Standbys that confirm commits now.",
        number(found.names().count() as u64),
    );
    sheet.gauges(
        "clusterd_sync_confirms",
        "1 if a standby confirms commits now.",
        &["member"],
        &rows,
    );
    sheet.flag(
        "clusterd_sync_writes_wait",
        "1 while fewer standbys confirm than the rule asks for.",
        found.writes_wait,
    );
    // -1: not even that.
    let survivable = |count: Option<u32>| count.map_or(-1.0, f64::from);
    sheet.gauge(
        "clusterd_sync_survivable_standbys",
        "Standbys that may be lost at once while writes go on, -1 if writes wait already.",
        survivable(found.survivable.standbys),
    );
    sheet.gauge(
        "clusterd_sync_survivable_with_primary",
        "Standbys that may be lost together with the primary without losing an acknowledged write, \
         -1 if not even the primary alone.",
        survivable(found.survivable.with_primary),
    );
    let blocked = board.look(now, decide::blocked);
    let missing: Vec<_> = blocked
        .iter()
        .flat_map(|blocked| &blocked.missing)
        .map(|(member, _)| (vec![member.as_str()], 1.0))
        .collect();
    sheet.flag(
        "clusterd_promotion_blocked",
        "1 while nobody is promoted because an acknowledged write may be on missing members only.",
        blocked.is_some(),
    );
    sheet.gauges(
        "clusterd_missing_member",
        "1 for a member whose word a promotion waits for.",
        &["member"],
        &missing,
    );
    sheet.gauge(
        "clusterd_live_rules",
        "Rules under which an acknowledgement may exist.",
        number(board.state.live_rules.len() as u64),
    );
    let health = &board.own.health;
    if !health.cancelled_waits_unknown {
        sheet.counter(
            "clusterd_sync_cancelled_waits_total",
            "Commits on this member whose wait for a confirmation was cancelled.",
            number(health.cancelled_waits),
        );
    }
    sheet.counter(
        "clusterd_sync_strangers_ended_total",
        "Connections ended that confirmed commits and were no member's standby.",
        number(health.strangers_ended),
    );
    sheet.gauge(
        "clusterd_sync_commit_overrides",
        "Files, roles, databases, functions and sessions here whose commits do not wait as the mode promises.",
        number(health.commit_overrides.len() as u64),
    );
    sheet.counter(
        "clusterd_sync_rule_changes_total",
        "Rules made since the cluster was formed.",
        number(board.state.last_rule.0),
    );
}

pub(super) fn members(sheet: &mut Sheet, board: &Board, now: Moment) {
    let all = topology::members(board, now);
    let databases = || all.iter().filter(|facts| facts.role != Role::Witness);
    let by_member = &["member"];
    let rows = |value: &dyn Fn(&topology::Facts<'_>) -> Option<u64>| -> Vec<_> {
        databases()
            .filter_map(|facts| Some((vec![facts.name.as_str()], number(value(facts)?))))
            .collect()
    };
    sheet.gauges(
        "clusterd_receive_lag_bytes",
        "Bytes a member's received WAL is behind the primary.",
        by_member,
        &rows(&|facts| facts.receive_lag()),
    );
    sheet.gauges(
        "clusterd_replay_lag_bytes",
        "Bytes a member's replayed WAL is behind the primary.",
        by_member,
        &rows(&|facts| facts.replay_lag()),
    );
    let seconds = |value: &dyn Fn(&topology::Facts<'_>) -> Option<u64>| -> Vec<_> {
        databases()
            .filter_map(|facts| Some((vec![facts.name.as_str()], number(value(facts)?) / 1000.0)))
            .collect()
    };
    sheet.gauges(
        "clusterd_receive_lag_seconds",
        "For how long something the primary has flushed has been missing on a standby that is connected.",
        by_member,
        &seconds(&|facts| status::receive_delay(board, facts.name)),
    );
    sheet.gauges(
        "clusterd_replay_lag_seconds",
        "How old the newest transaction is that a standby has not replayed, as the standby says.",
        by_member,
        &seconds(&|facts| status::replay_delay(facts)),
    );
    let ages: Vec<_> = all
        .iter()
        .filter_map(|facts| Some((vec![facts.name.as_str()], facts.age?.as_secs_f64())))
        .collect();
    sheet.gauges(
        "clusterd_report_age_seconds",
        "Since a member was last heard by the leader, as known here.",
        by_member,
        &ages,
    );
    let up: Vec<_> = all
        .iter()
        .map(|facts| {
            (
                vec![facts.name.as_str()],
                f64::from(u8::from(facts.is_fresh)),
            )
        })
        .collect();
    sheet.gauges(
        "clusterd_member_up",
        "1 if the member was heard lately.",
        by_member,
        &up,
    );
}
