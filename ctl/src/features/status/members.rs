//! `list` and `topology`: shows members with the columns of `patronictl list`.

use cluster_proto::json::{format_lsn, non_empty};
use cluster_proto::v1;
use serde_json::{Map, Value};

use cluster_core::base::address::Address;

use crate::output::{Align, Paint, Report, table_without, text, wide_table};
use crate::units::format_timestamp;

/// A column. `title` is its table heading and `name` its key in JSON, YAML and TSV.
struct Column {
    title: &'static str,
    name: &'static str,
    align: Align,
    cell: fn(&v1::MemberStatus, &v1::Status) -> Value,
}

const COLUMNS: [Column; 14] = [
    Column {
        title: "Member",
        name: "Member",
        align: Align::Left,
        cell: |m, _| text(&m.name),
    },
    Column {
        title: "Host",
        name: "Host",
        align: Align::Left,
        cell: |m, s| text(&host(m, s)),
    },
    Column {
        title: "Role",
        name: "Role",
        align: Align::Left,
        cell: |m, _| text(m.role().name()),
    },
    Column {
        title: "State",
        name: "State",
        align: Align::Left,
        cell: |m, _| text(&m.state),
    },
    Column {
        title: "TL",
        name: "TL",
        align: Align::Right,
        cell: |m, _| number(m.timeline),
    },
    Column {
        title: "Receive LSN",
        name: "Receive LSN",
        align: Align::Right,
        cell: |m, _| position(m, m.receive_lsn),
    },
    Column {
        title: "Lag",
        name: "Receive Lag",
        align: Align::Right,
        cell: |m, _| megabytes(m, m.receive_lag_bytes),
    },
    Column {
        title: "Replay LSN",
        name: "Replay LSN",
        align: Align::Right,
        cell: |m, _| position(m, m.replay_lsn),
    },
    Column {
        title: "Lag",
        name: "Replay Lag",
        align: Align::Right,
        cell: |m, _| megabytes(m, m.replay_lag_bytes),
    },
    Column {
        title: "Epoch",
        name: "Epoch",
        align: Align::Right,
        cell: |m, s| number(s.epoch_of(m)),
    },
    Column {
        title: "Pending restart",
        name: "Pending restart",
        align: Align::Left,
        cell: |m, _| text(if m.pending_restart { "*" } else { "" }),
    },
    Column {
        title: "Pending restart reason",
        name: RESTART_REASON_COLUMN,
        align: Align::Left,
        cell: |m, _| text(&text::pending_changes(m)),
    },
    Column {
        title: "Scheduled restart",
        name: "Scheduled restart",
        align: Align::Left,
        cell: |m, s| text(&scheduled_restart(m, s)),
    },
    Column {
        title: "Tags",
        name: "Tags",
        align: Align::Left,
        cell: |m, _| text(&text::tags(m)),
    },
];

/// Number of columns that are always shown. The others need a non-empty cell or `--extended`.
const FIXED_COLUMNS: usize = 10;

/// The column that is shown only with `--extended`.
const RESTART_REASON_COLUMN: &str = "Pending restart reason";

/// Renders `list`.
pub fn list(status: &v1::Status, paint: Paint) -> Report {
    render_members(status, false, paint)
}

/// Renders `list --extended`.
pub fn extended(status: &v1::Status, paint: Paint) -> Report {
    render_members(status, true, paint)
}

fn render_members(status: &v1::Status, show_all: bool, paint: Paint) -> Report {
    let members: Vec<(String, &v1::MemberStatus)> = status
        .members
        .iter()
        .map(|member| (member.name.clone(), member))
        .collect();
    report(status, &members, show_all, paint)
}

/// Renders `topology`: the primary, its standbys, then the witnesses.
pub fn topology(status: &v1::Status, paint: Paint) -> Report {
    let is_root = |member: &&v1::MemberStatus| member.is_primary() || member.is_standby_leader();
    let has_root = status.members.iter().any(|member| is_root(&member));
    let mut members: Vec<(String, &v1::MemberStatus)> = Vec::new();
    for member in status.members.iter().filter(is_root) {
        members.push((member.name.clone(), member));
    }
    let rest = status.members.iter().filter(|member| !is_root(member));
    for member in rest.clone().filter(|member| !member.is_witness()) {
        let branch = if has_root { "+ " } else { "" };
        members.push((format!("{branch}{}", member.name), member));
    }
    for member in rest.filter(|member| member.is_witness()) {
        members.push((member.name.clone(), member));
    }
    report(status, &members, false, paint)
}

fn report(
    status: &v1::Status,
    members: &[(String, &v1::MemberStatus)],
    show_all: bool,
    paint: Paint,
) -> Report {
    let cells = |column: &Column| -> Vec<Value> {
        members
            .iter()
            .map(|(_, member)| (column.cell)(member, status))
            .collect()
    };
    let shown: Vec<(&Column, Vec<Value>)> = COLUMNS
        .iter()
        .enumerate()
        .map(|(index, column)| (index, column, cells(column)))
        .filter(|(index, column, cells)| {
            let has_value = || cells.iter().any(|cell| !plain(cell).is_empty());
            show_all
                || *index < FIXED_COLUMNS
                || column.name != RESTART_REASON_COLUMN && has_value()
        })
        .map(|(_, column, cells)| (column, cells))
        .collect();
    let mut human_rows = Vec::new();
    let mut rows = vec![
        std::iter::once("Cluster")
            .chain(shown.iter().map(|(c, _)| c.name))
            .map(str::to_owned)
            .collect(),
    ];
    let mut data = Vec::new();
    for (row, (label, _)) in members.iter().enumerate() {
        let texts: Vec<String> = shown.iter().map(|(_, cells)| plain(&cells[row])).collect();
        rows.push([vec![status.cluster.clone()], texts.clone()].concat());
        let mut human = texts;
        human[0].clone_from(label);
        human_rows.push(human);
        let mut object = Map::new();
        object.insert("Cluster".to_owned(), text(&status.cluster));
        for (column, cells) in &shown {
            if !plain(&cells[row]).is_empty() {
                object.insert(column.name.to_owned(), cells[row].clone());
            }
        }
        data.push(Value::Object(object));
    }
    let columns: Vec<(&str, Align)> = shown.iter().map(|(c, _)| (c.title, c.align)).collect();
    let mut human = if show_all {
        wide_table(&title(status), &columns, &human_rows, paint)
    } else {
        table_without(&title(status), &columns, &["Epoch"], &human_rows, paint)
    };
    human += &footer(status, paint);
    Report {
        human,
        data: Value::Array(data),
        rows,
    }
}

/// Returns a title such as `Cluster: main (7012345678901234567)`.
fn title(status: &v1::Status) -> String {
    if status.cluster.is_empty() {
        return "Cluster: not formed yet".to_owned();
    }
    let identifier = match (status.system_identifier, status.initializer.as_str()) {
        (0, "") => "uninitialized".to_owned(),
        (0, _) => "initializing".to_owned(),
        (identifier, _) => identifier.to_string(),
    };
    format!("Cluster: {} ({identifier})", status.cluster)
}

fn footer(status: &v1::Status, paint: Paint) -> String {
    let mut lines = String::new();
    if let Some(pause) = &status.pause {
        let text = format!(
            " Maintenance mode: on (since {}, by {})",
            format_timestamp(pause.at_unix_ms),
            pause.by
        );
        lines.push_str(&format!("{}\n", paint.warn(&text)));
    }
    for maintenance in &status.maintenance {
        let text = format!(
            " Maintenance of {}: until {}, by {}",
            maintenance.member,
            format_timestamp(maintenance.until_unix_ms),
            maintenance.by
        );
        lines.push_str(&format!("{}\n", paint.warn(&text)));
    }
    let mut schedules = status.schedules.iter();
    if let Some((schedule, switchover)) = schedules.find_map(|it| Some((it, it.switchover()?))) {
        lines.push_str(&format!(" Switchover scheduled at: {}\n", schedule.due));
        for (label, name) in [("from", &switchover.from), ("to", &switchover.to)] {
            if !name.is_empty() {
                lines.push_str(&format!("{label:>24}: {name}\n"));
            }
        }
    }
    for request in status.requests.iter().filter(|request| request.is_open()) {
        let to = request.member().unwrap_or("the best standby");
        lines.push_str(&format!(
            " In progress: {} to {to}, {}\n",
            request.verb(),
            text::stage(request.step().name())
        ));
    }
    lines
}

/// Returns the time of a scheduled restart and its version condition, in Patroni's format.
fn scheduled_restart(member: &v1::MemberStatus, status: &v1::Status) -> String {
    let all = status.schedules.iter();
    let mut restarts = all.filter_map(|schedule| Some((schedule, schedule.restart()?)));
    match restarts.find(|(_, restart)| restart.member == member.name) {
        Some((schedule, restart)) => match non_empty(&restart.older_than) {
            Some(version) => format!("{} if version < {version}", schedule.due),
            None => schedule.due.clone(),
        },
        None => String::new(),
    }
}

/// Returns the host that clients connect to, with the port if any member does not use 5432 or two
/// share a host.
fn host(member: &v1::MemberStatus, status: &v1::Status) -> String {
    let split = |address: &str| -> (String, String) {
        match address.parse::<Address>() {
            Ok(address) => (address.host().to_owned(), address.port().to_string()),
            Err(_) => (address.to_owned(), String::new()),
        }
    };
    if member.addresses().postgres.is_empty() {
        return split(&member.addresses().peer).0;
    }
    let all: Vec<(String, String)> = status
        .members
        .iter()
        .filter(|m| !m.addresses().postgres.is_empty())
        .map(|m| split(&m.addresses().postgres))
        .collect();
    let repeats = all
        .iter()
        .enumerate()
        .any(|(i, (host, _))| all[..i].iter().any(|(h, _)| h == host));
    if repeats || all.iter().any(|(_, port)| port != "5432") {
        member.addresses().postgres.clone()
    } else {
        split(&member.addresses().postgres).0
    }
}

fn text(text: &str) -> Value {
    Value::from(text)
}

fn number(number: Option<impl Into<Value>>) -> Value {
    number.map_or(Value::from(""), Into::into)
}

/// Returns the LSN cell: `unknown` for a standby without an LSN, empty for the primary and
/// witnesses.
fn position(member: &v1::MemberStatus, lsn: Option<u64>) -> Value {
    if member.is_primary() || member.is_witness() {
        return Value::from("");
    }
    Value::from(lsn.map_or_else(|| "unknown".to_owned(), format_lsn))
}

/// Rounds to whole megabytes, as Patroni does.
fn megabytes(member: &v1::MemberStatus, bytes: Option<u64>) -> Value {
    if member.is_primary() || member.is_witness() {
        return Value::from("");
    }
    if member.is_standby_leader() && bytes.is_none() {
        return Value::from("unknown");
    }
    number(bytes.map(|bytes| (bytes + (1 << 19)) >> 20))
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
