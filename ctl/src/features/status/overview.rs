//! `overview`: shows whether each member is consistent with the cluster, and if not, why.

use cluster_proto::json::format_lsn;
use cluster_proto::v1;
use serde_json::json;

use crate::output::{Align, Paint, Report, table};

const COLUMNS: [(&str, Align); 8] = [
    ("Member", Align::Left),
    ("Role", Align::Left),
    ("State", Align::Left),
    ("TL", Align::Right),
    ("LSN", Align::Right),
    ("Lag in MB", Align::Right),
    ("Consistent", Align::Left),
    ("Why", Align::Left),
];

/// Older reports are not trusted. Based on the lease of the slowest preset.
const MAX_REPORT_AGE_MS: u64 = 10_000;

/// Renders the overview.
pub fn report(status: &v1::Status, paint: Paint) -> Report {
    let results: Vec<(&v1::MemberStatus, Option<String>)> = status
        .members
        .iter()
        .map(|member| (member, inconsistency(status, member)))
        .collect();
    let cells: Vec<Vec<String>> = results
        .iter()
        .map(|(number, problem)| cells(number, problem))
        .collect();
    let mut rows = vec![COLUMNS.iter().map(|(name, _)| (*name).to_owned()).collect()];
    rows.extend(cells.clone());
    let consistent = results
        .iter()
        .filter(|(_, problem)| problem.is_none())
        .count();
    let title = match status.cluster.as_str() {
        "" => "Cluster: not formed yet".to_owned(),
        name => format!("Cluster: {name} ({})", status.cluster_id),
    };
    let summary = format!("{consistent} of {} members are consistent", results.len());
    let all_consistent = consistent == results.len() && consistent > 0;
    let mut human = table(&title, &COLUMNS, &cells, paint);
    human.push_str(&if all_consistent {
        paint.good(&summary)
    } else {
        paint.bad(&summary)
    });
    human.push_str(&summary_suffix(status));
    human.push('\n');
    let members = results.iter().map(|(member, problem)| {
        json!({
            "name": member.name,
            "role": member.role().name(),
            "state": member.state,
            "timeline": member.timeline,
            "lsn": lsn(member),
            "lag_bytes": member.replay_lag_bytes,
            "is_consistent": problem.is_none(),
            "why": problem,
        })
    });
    let members: Vec<serde_json::Value> = members.collect();
    Report {
        human,
        data: json!({
            "cluster": status.cluster,
            "cluster_id": status.cluster_id,
            "epoch": status.epoch,
            "primary": status.primary(),
            "is_consistent": all_consistent,
            "members": members,
        }),
        rows,
    }
}

fn summary_suffix(status: &v1::Status) -> String {
    match (&status.standby_cluster, &status.reign) {
        (Some(remote), _) => format!(" with the cluster of {remote}"),
        (None, Some(epoch)) => format!(" on timeline {}", epoch.timeline),
        (None, None) => ": there has been no primary yet".to_owned(),
    }
}

fn lsn(member: &v1::MemberStatus) -> Option<String> {
    member.replay_lsn.or(member.receive_lsn).map(format_lsn)
}

fn cells(member: &v1::MemberStatus, problem: &Option<String>) -> Vec<String> {
    let lag = if member.is_witness() || member.is_primary() {
        None
    } else {
        member.replay_lag_bytes.map(|bytes| bytes / (1024 * 1024))
    };
    let text = |value: Option<u64>| value.map(|number| number.to_string()).unwrap_or_default();
    vec![
        member.name.clone(),
        member.role().name().to_owned(),
        member.state.clone(),
        text(member.timeline.map(u64::from)),
        lsn(member).unwrap_or_default(),
        text(lag),
        if problem.is_none() { "yes" } else { "no" }.to_owned(),
        problem.clone().unwrap_or_default(),
    ]
}

/// Returns why a member cannot be verified as consistent, or `None` if it is consistent.
///
/// The primary must hold the current epoch and accept clients. A standby must stream on the
/// primary's timeline and in its epoch. A witness must be reachable.
fn inconsistency(status: &v1::Status, member: &v1::MemberStatus) -> Option<String> {
    let Some(age) = member.report_age_ms else {
        return Some("has not reported yet".to_owned());
    };
    if age > MAX_REPORT_AGE_MS || member.state == "unknown" {
        return Some(format!("last seen {} s ago", age / 1000));
    }
    if !member.is_voter {
        return Some("not a voter yet".to_owned());
    }
    if member.is_witness() {
        return None;
    }
    if status.standby_cluster.is_some() {
        return (!member.is_replicating()).then(|| format!("PostgreSQL is {}", member.state));
    }
    let Some(epoch) = &status.reign else {
        return Some("there has been no primary yet".to_owned());
    };
    if epoch.phase != "granted" {
        return Some("there is no primary".to_owned());
    }
    if member.timeline != Some(epoch.timeline) && !member.needs_no_stream {
        let timeline = member.timeline.map(|number| number.to_string());
        return Some(format!(
            "on timeline {}, but the cluster is on {}",
            timeline.unwrap_or_else(|| "unknown".to_owned()),
            epoch.timeline
        ));
    }
    if status.epoch_of(member) != Some(status.epoch) {
        return Some(format!("not following {} yet", epoch.holder));
    }
    let expected_state = if member.is_primary() {
        "running"
    } else {
        "streaming"
    };
    if member.state != expected_state && !member.needs_no_stream {
        return Some(match &member.busy {
            Some(busy) => format!("operation in progress: {}", busy.with),
            None => format!("PostgreSQL is {}", member.state),
        });
    }
    if member.is_primary() && !epoch.is_activated {
        return Some("not accepting connections yet".to_owned());
    }
    None
}
