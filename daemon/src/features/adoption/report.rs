//! Formats the takeover report. Blockers come last, where they are most visible.

use std::fmt::Write as _;

use cluster_core::MemberKind;
use cluster_postgres::{ServerFacts, UnmanagedServer, UnmanagedStandby};

use super::checks::Findings;
use super::estimate;
use super::rollback::WAY_BACK;
use crate::config::Config;

/// Longer parameter values are truncated.
const MAX_VALUE_CHARS: usize = 60;

/// Parameters whose values may hold a password.
const SECRETS: [&str; 3] = ["primary_conninfo", "restore_command", "archive_command"];

/// Formats the complete report.
pub fn report(
    config: &Config,
    old: &UnmanagedServer,
    facts: &ServerFacts,
    findings: &Findings,
) -> String {
    let mut text = String::new();
    // Writing to a `String` cannot fail.
    let _ = writeln!(
        text,
        "PostgreSQL {} of {}\n  process {} on port {}, system identifier {}, {} of data",
        facts.version,
        config
            .postgres
            .as_ref()
            .map(|postgres| postgres.data_dir.display().to_string())
            .unwrap_or_default(),
        old.pid,
        old.port,
        facts.system_identifier,
        size(facts.bytes),
    );
    if let Some(standby) = &facts.standby {
        write_standby_position(&mut text, standby);
    }
    write_imported(&mut text, facts, findings);
    section(
        &mut text,
        "Parameters that clusterd will manage",
        findings
            .replaced
            .iter()
            .map(|(name, value)| format!("{name} (was {})", display_value(name, value))),
    );
    section(
        &mut text,
        "Parameters overridden by this member's config file",
        findings.overridden.iter().map(|(name, old, new)| {
            format!(
                "{name} = {} (was {})",
                display_value(name, new),
                display_value(name, old)
            )
        }),
    );
    section(&mut text, "Warnings", findings.warnings.iter().cloned());
    match &facts.standby {
        Some(_) => write_standby_steps(&mut text),
        None => write_primary_steps(&mut text, config, facts),
    }
    section(
        &mut text,
        "Rollback steps",
        WAY_BACK.lines().map(str::to_owned),
    );
    section(
        &mut text,
        "REFUSED",
        findings
            .blockers
            .iter()
            .map(|blocker| format!("{}\n    fix: {}", blocker.problem, blocker.fix)),
    );
    text
}

fn write_standby_position(text: &mut String, standby: &UnmanagedStandby) {
    let follows = match (&standby.upstream, standby.is_streaming) {
        (Some(upstream), true) => format!("streaming from {upstream}"),
        (_, _) => "not streaming".to_owned(),
    };
    let _ = writeln!(
        text,
        "  standby: {follows}, on timeline {}, replayed up to {}",
        standby.timeline, standby.replayed
    );
}

fn write_standby_steps(text: &mut String) {
    let steps = [
        "1. this member joins the cluster; the old standby is not changed and keeps streaming",
        "2. nothing happens here until its primary belongs to the cluster",
        "3. a fast shutdown here, then a start under clusterd with the existing data; the \
         standby follows the cluster's primary, and is cloned only if its WAL has diverged",
    ];
    section(
        text,
        "Takeover steps",
        steps.iter().map(|step| (*step).to_owned()),
    );
}

fn write_imported(text: &mut String, facts: &ServerFacts, findings: &Findings) {
    let parameters = &findings.imported.parameters;
    section(
        text,
        "Imported: parameters",
        parameters
            .iter()
            .map(|(name, value)| format!("{name} = {}", display_value(name, value))),
    );
    section(
        text,
        "Imported: pg_hba.conf, below the rules of clusterd and of the config file",
        findings.imported.hba.iter().cloned(),
    );
    section(
        text,
        "Imported: pg_ident.conf",
        findings.imported.ident.iter().cloned(),
    );
    section(
        text,
        "Imported: replication slots",
        facts.slots.iter().map(|slot| {
            let kind = if slot.is_logical {
                "logical"
            } else {
                "physical"
            };
            let usage = if slot.is_active { "in use" } else { "idle" };
            format!("{} ({kind}, {usage})", slot.name)
        }),
    );
    section(
        text,
        "Imported: tablespaces",
        facts
            .tablespaces
            .iter()
            .map(|(name, location)| format!("{name} at {}", location.display())),
    );
    section(
        text,
        "Imported: roles and users",
        facts.roles.iter().map(|role| {
            let login = if role.can_login { "" } else { ", no login" };
            let superuser = if role.is_superuser { ", superuser" } else { "" };
            format!("{}{superuser}{login}", role.name)
        }),
    );
}

fn write_primary_steps(text: &mut String, config: &Config, facts: &ServerFacts) {
    let others: Vec<String> = config
        .members
        .iter()
        .filter(|member| member.name != config.name && member.kind == MemberKind::Database)
        .map(|member| member.name.to_string())
        .collect();
    let others = if others.is_empty() {
        "none".to_owned()
    } else {
        others.join(", ")
    };
    let steps = [
        "the cluster forms; the old server is not changed".to_owned(),
        format!(
            "a CHECKPOINT while clients are still served ({} of WAL since the last one)",
            size(facts.since_checkpoint_bytes)
        ),
        "the takeover's restart: a fast shutdown, and a start under clusterd. Clients see a few seconds \
         of downtime, which is measured and logged"
            .to_owned(),
        format!(
            "the other database members attach ({others}): an existing standby that is taken \
             over keeps its data, and an empty member is cloned"
        ),
    ];
    let steps = steps
        .iter()
        .zip(1..)
        .map(|(step, number)| format!("{number}. {step}"));
    section(text, "Takeover steps", steps);
    let downtime = estimate::describe(&facts.activity, facts.since_checkpoint_bytes);
    section(text, "Estimated downtime", downtime.into_iter());
}

fn section(text: &mut String, title: &str, lines: impl Iterator<Item = String>) {
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() {
        return;
    }
    let _ = writeln!(text, "\n{title}");
    for line in lines {
        let _ = writeln!(text, "  {line}");
    }
}

fn display_value(name: &str, value: &str) -> String {
    if SECRETS.contains(&name) && !value.is_empty() {
        return "not shown".to_owned();
    }
    match value.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("'{}…'", &value[..end]),
        None => format!("'{value}'"),
    }
}

fn size(bytes: u64) -> String {
    match bytes {
        0..0x10_0000 => format!("{} kB", bytes >> 10),
        0x10_0000..0x4000_0000 => format!("{} MB", bytes >> 20),
        _ => format!("{} GB", bytes >> 30),
    }
}
