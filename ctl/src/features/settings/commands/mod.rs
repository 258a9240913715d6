//! `settings`: shows and changes the cluster-wide settings.

pub mod consent;
pub mod edit;
pub mod input;
pub mod revisions;

use std::collections::BTreeSet;
use std::fmt::Write as _;

use cluster_core::features::settings::{readable, table};
use cluster_proto::v1;

use super::args::{SetSettings, SettingsCommand};
use super::document::{document, overrides};
use crate::client::Admin;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Paint, Report};
use crate::request::requester;

const UNKNOWN: &str = "unknown";

/// Runs a `settings` subcommand.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn run(context: &Context, command: &SettingsCommand) -> Result<(), CliError> {
    match command {
        SettingsCommand::Show => {
            let reply = settings(context).await?;
            context.write(&render(&reply, context.paint))
        }
        SettingsCommand::Set(args) => set(context, args).await,
        SettingsCommand::Edit(change) => edit::edit(context, change).await,
        SettingsCommand::Apply(args) => edit::apply(context, args).await,
        SettingsCommand::Diff(args) => {
            context.write(&revisions::diff(&settings(context).await?, args)?)
        }
        SettingsCommand::History => context.write(&revisions::history(
            &settings(context).await?,
            context.paint,
        )),
        SettingsCommand::Rollback(args) => revisions::rollback(context, args).await,
    }
}

/// Fetches the current settings.
///
/// # Errors
/// No member responds.
pub async fn settings(context: &Context) -> Result<v1::SettingsReply, CliError> {
    context
        .client
        .read(v1::GetSettingsRequest {}, Admin::get_settings)
        .await
}

/// Renders the settings as a table.
pub fn render(settings: &v1::SettingsReply, paint: Paint) -> Report {
    let mut rows: Vec<(&str, &str)> = settings
        .rows
        .iter()
        .map(|row| (&*row.key, &*row.value))
        .collect();
    for source in settings.sources.iter().filter(|it| it.value.is_some()) {
        if rows.iter().all(|(key, _)| *key != source.key) {
            rows.push((&source.key, ""));
        }
    }
    let cells = rows.iter().map(|(key, value)| {
        vec![
            table::name(key).to_owned(),
            readable::value(key, value),
            describe_sources(settings, key),
        ]
    });
    let names = ["Key", "Value", "Source"];
    let mut report = Report::listing("", &names, cells.collect(), document(settings), paint);
    // TSV contains only the settings, so that `settings apply` can read it back.
    report.rows.truncate(1 + settings.rows.len());
    for (cells, row) in report.rows.iter_mut().skip(1).zip(&settings.rows) {
        cells[1].clone_from(&row.value);
    }
    let unknown = settings.sources.iter().filter(|it| it.source == UNKNOWN);
    let unknown: BTreeSet<&str> = unknown
        .flat_map(|it| &it.members)
        .map(String::as_str)
        .collect();
    if !unknown.is_empty() {
        let names = Vec::from_iter(unknown).join(", ");
        let _ = writeln!(
            report.human,
            "The config files of {names} are unknown, and may set other keys."
        );
    }
    if !settings.host_rules.is_empty() {
        let rules = settings.host_rules.join("\n  ");
        let _ = writeln!(
            report.human,
            "Access rules that are not settings, and apply after them:\n  {rules}"
        );
    }
    for member in &settings.priorities {
        let overrides = describe_overrides(&overrides(settings, &member.member));
        let text = match member.priority {
            0 => "never a synchronous standby".to_owned(),
            priority => format!("synchronous priority {priority}"),
        };
        let _ = writeln!(report.human, "{:<12} {text}{overrides}", member.member);
    }
    report
}

/// Such as `cluster setting; config file of db1, db2: 1GB; unknown on db3`.
fn describe_sources(settings: &v1::SettingsReply, key: &str) -> String {
    let describe = |it: &v1::SettingSource| {
        let mut text = it.source.replace('_', " ");
        if !it.members.is_empty() {
            let is_owned = matches!(it.source.as_str(), "config_file" | "member_setting");
            let _ = write!(
                text,
                " {} {}",
                if is_owned { "of" } else { "on" },
                it.members.join(", ")
            );
        }
        text.extend(it.value.iter().map(|value| format!(": {value}")));
        text
    };
    let of_key = settings.sources.iter().filter(|it| it.key == key);
    let all: Vec<String> = of_key.map(describe).collect();
    if all.is_empty() {
        UNKNOWN.to_owned()
    } else {
        all.join("; ")
    }
}

/// Formats the overrides of the synchronous priority in brackets, if there are any.
fn describe_overrides(own: &v1::MemberSettings) -> String {
    let nosync = own.nosync.map(|it| format!("nosync={it}"));
    let priority = own.sync_priority.map(|it| format!("sync_priority={it}"));
    let set: Vec<String> = nosync.into_iter().chain(priority).collect();
    if set.is_empty() {
        String::new()
    } else {
        format!(" [set: {}]", set.join(", "))
    }
}

/// Parses the `KEY=VALUE` arguments.
///
/// # Errors
/// An argument is malformed or ambiguous.
pub fn assignments(args: &SetSettings) -> Result<Vec<v1::Assignment>, CliError> {
    let mut found: Vec<v1::Assignment> = Vec::new();
    let mut errors = Vec::new();
    for text in &args.assignments {
        match input::read_argument(text) {
            Ok(input) => found.extend(input.accept()),
            Err(problems) => errors.extend(problems),
        }
    }
    // A saved document may use a stored key, and so do the requests of 0.4.0, but an argument may not.
    for assignment in &found {
        if let Some(it) =
            table::find(&assignment.key).filter(|it| it.key == assignment.key && it.key != it.name)
        {
            errors.push(format!("{}: renamed to {}", it.key, it.name));
        }
    }
    if let Some(member) = &args.member {
        for assignment in &mut found {
            if assignment.member.is_empty() {
                assignment.member.clone_from(member);
            } else if assignment.member != *member {
                let other = &assignment.member;
                errors.push(format!("members.{other} contradicts --member {member}"));
            }
        }
    }
    if errors.is_empty() {
        Ok(found)
    } else {
        Err(CliError::new(ExitKind::Usage, errors.join("; ")))
    }
}

async fn set(context: &Context, args: &SetSettings) -> Result<(), CliError> {
    let message = v1::ChangeSettingsRequest {
        assignments: assignments(args)?,
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
        expected_revision: args.expected_revision,
        ..v1::ChangeSettingsRequest::default()
    };
    change(context, message, "settings set").await
}

/// Applies a change and prints the result. Prompts first if the change weakens protection.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn change(
    context: &Context,
    mut message: v1::ChangeSettingsRequest,
    verb: &str,
) -> Result<(), CliError> {
    if !message.dry_run && !context.global.yes {
        let dry_run_request = v1::ChangeSettingsRequest {
            dry_run: true,
            ..message.clone()
        };
        let preview = send(context, dry_run_request).await?;
        if consent::ask(context, &preview, verb)? {
            // The answer covers only the settings that were shown.
            message.expected_revision.get_or_insert(preview.revision);
        }
    }
    let is_dry_run = message.dry_run;
    let reply = send(context, message).await?;
    if !reply.ineffective_on.is_empty() {
        let members = reply.ineffective_on.join(", ");
        eprintln!("clusterctl: warning: the change is not in effect on {members}");
    }
    context.write(&changed(&reply, is_dry_run))
}

pub(crate) async fn send(
    context: &Context,
    message: v1::ChangeSettingsRequest,
) -> Result<v1::ChangeSettingsReply, CliError> {
    context
        .client
        .change(None, message, Admin::change_settings)
        .await
}

/// Renders what was, or would be, changed.
pub fn changed(reply: &v1::ChangeSettingsReply, is_dry_run: bool) -> Report {
    let head = match (reply.changes.is_empty(), is_dry_run) {
        (true, _) => "The settings already have these values.",
        (false, true) => "Would change:",
        (false, false) if reply.ineffective_on.is_empty() => "Changed:",
        (false, false) => "Stored, but not in effect on every member:",
    };
    let mut human = format!("{head}\n");
    for change in &reply.changes {
        let _ = writeln!(human, "  {}", readable::changes(change));
    }
    let warnings = reply
        .lowers
        .iter()
        .chain(&reply.weakens)
        .map(|text| format!("WARNING: {text}"));
    for note in warnings.chain(reply.notes.iter().cloned()) {
        let _ = writeln!(human, "  - {note}");
    }
    if is_dry_run {
        human.push_str("Nothing was changed.\n");
    }
    let mut rows = vec![vec!["change".to_owned()]];
    rows.extend(reply.changes.iter().map(|change| vec![change.clone()]));
    let mut data = serde_json::json!({
        "dry_run": is_dry_run,
        "changes": reply.changes,
        "lowers": reply.lowers,
        "notes": reply.notes,
    });
    if !reply.ineffective_on.is_empty() {
        data["ineffective_on"] = reply.ineffective_on.clone().into();
    }
    if !reply.weakens.is_empty() {
        data["weakens"] = reply.weakens.clone().into();
    }
    Report { human, data, rows }
}
