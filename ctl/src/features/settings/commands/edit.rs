//! `settings edit` and `settings apply`: changes the settings from an editor or a file.

use std::fmt::Write as _;
use std::process::Command;

use cluster_core::features::settings::key;
use cluster_proto::v1;

use super::input;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings::args::ApplySettings;
use crate::options::ChangeArgs;
use crate::output::confirm;
use crate::request::requester;

/// Opens the settings in an editor until they are accepted or the operator cancels.
///
/// # Errors
/// The editor fails, the operator declines, or the request is refused, reaches no member or times
/// out.
pub async fn edit(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    confirm::require_terminal(false, "settings edit").map_err(|_| {
        CliError::new(
            ExitKind::Usage,
            "settings edit needs a terminal; in a script, use `clusterctl settings apply FILE`",
        )
    })?;
    let reply = super::settings(context).await?;
    let before = text(&reply);
    let mut file = tempfile::Builder::new()
        .prefix("clusterctl-settings-")
        .suffix(".conf")
        .tempfile()
        .map_err(CliError::unexpected)?;
    std::io::Write::write_all(&mut file, before.as_bytes()).map_err(CliError::unexpected)?;
    loop {
        run_editor(file.path())?;
        let after = cluster_host::text::read(file.path()).map_err(CliError::unexpected)?;
        if after == before {
            return Err(CliError::new(ExitKind::Usage, "nothing was changed"));
        }
        let result = match request(change, "", &after) {
            Ok((mut message, origins)) => {
                add_removals(&reply.rows, &mut message.assignments);
                let message = v1::ChangeSettingsRequest {
                    replaces: true,
                    expected_revision: Some(reply.revision),
                    ..message
                };
                let result = super::change(context, message, "settings edit").await;
                result.map_err(|error| origins.locate("", error))
            }
            Err(error) => Err(error),
        };
        match result {
            Err(error) if error.kind == ExitKind::Refused => {
                confirm::prompt(&format!("{}\nThe editor will be reopened.", error.message))?;
            }
            result => return result,
        }
    }
}

/// A member keeps some settings that a document omits, because older files lack them. In the editor,
/// a line is deleted on purpose.
fn add_removals(shown: &[v1::SettingsRow], assignments: &mut Vec<v1::Assignment>) {
    // An emptied document is refused, not taken for a reset.
    if assignments.is_empty() {
        return;
    }
    let kept: Vec<String> = assignments
        .iter()
        .map(|one| input::typed(one).row_key())
        .collect();
    for row in shown.iter().filter(|row| !kept.contains(&row.key)) {
        if key::is_access_line(&row.key)
            || row.key.ends_with("_preload_libraries")
            || matches!(row.key.split_once('.'), Some(("security" | "webhooks", _)))
        {
            assignments.push(input::removal(&row.key));
        }
    }
}

/// Applies the settings in a file, or in stdin if the file name is `-`.
///
/// # Errors
/// The file cannot be read, or the request is refused, reaches no member or times out.
pub async fn apply(context: &Context, args: &ApplySettings) -> Result<(), CliError> {
    let text = if args.file.as_os_str() == "-" {
        cluster_host::text::read_from(std::io::stdin())
    } else {
        cluster_host::text::read(&args.file)
    };
    let text = text.map_err(|error| {
        let path = args.file.display();
        CliError::new(ExitKind::Usage, format!("could not read {path}: {error}"))
    })?;
    let name = match args.file.to_str() {
        Some("-") => "standard input: ".to_owned(),
        _ => format!("{}: ", args.file.display()),
    };
    let (mut message, origins) = request(&args.change, &name, &text)?;
    message.replaces = args.replace;
    let result = super::change(context, message, "settings apply").await;
    result.map_err(|error| origins.locate(&name, error))
}

/// The request that merges a file, whose errors begin with `prefix`.
fn request(
    change: &ChangeArgs,
    prefix: &str,
    text: &str,
) -> Result<(v1::ChangeSettingsRequest, input::Origins), CliError> {
    let mut input = input::read(text).map_err(|problems| {
        let lines: Vec<String> = problems.iter().map(|it| format!("{prefix}{it}")).collect();
        CliError::new(ExitKind::Refused, lines.join("\n"))
    })?;
    let origins = std::mem::take(&mut input.origins);
    let message = v1::ChangeSettingsRequest {
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
        assignments: input.accept(),
        ..v1::ChangeSettingsRequest::default()
    };
    Ok((message, origins))
}

fn run_editor(path: &std::path::Path) -> Result<(), CliError> {
    let chosen = ["VISUAL", "EDITOR"].iter().find_map(|name| {
        std::env::var(name)
            .ok()
            .filter(|value| !value.trim().is_empty())
    });
    let editor = chosen.unwrap_or_else(|| "vi".to_owned());
    let mut arguments = editor.split_whitespace();
    let program = arguments.next().unwrap_or("vi");
    let status = Command::new(program).args(arguments).arg(path).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(CliError::new(
            ExitKind::Usage,
            format!("editor `{editor}` failed ({status}); nothing was changed"),
        )),
        Err(error) => Err(CliError::new(
            ExitKind::Usage,
            format!("could not start editor `{editor}` ({error}); set EDITOR"),
        )),
    }
}

/// Returns the document to edit.
pub fn text(reply: &v1::SettingsReply) -> String {
    let mut text = format!(
        "# Cluster settings, revision {}. One KEY = VALUE per line, as in postgresql.conf.\n\
         # Deleting a line resets the setting to its default.\n\
         # List of keys: clusterctl settings set --help\n",
        reply.revision
    );
    for row in &reply.rows {
        let _ = writeln!(text, "{}", input::line(row));
    }
    text
}

#[cfg(test)]
mod tests {
    use cluster_core::{Assignment, Settings, SettingsChange};

    use super::*;
    use crate::options::Format;
    use crate::output::Paint;

    fn applied(text: &str) -> Settings {
        let input = input::read(text).expect(text);
        let assignments: Vec<Assignment> = input.assignments.iter().map(input::typed).collect();
        let (change, problems) = SettingsChange::read(&assignments);
        assert_eq!(problems, Vec::<String>::new(), "{text}");
        change.applied_to(&Settings::default())
    }

    /// What a member with these settings replies, for a cluster of the member `a`.
    fn reply(settings: &Settings) -> v1::SettingsReply {
        let rows = settings.rows();
        let under = |prefix: &str| -> Vec<(String, String)> {
            let strip = |(key, value): &(String, String)| {
                Some((key.strip_prefix(prefix)?.to_owned(), value.clone()))
            };
            rows.iter().filter_map(strip).collect()
        };
        let own = settings.members.values().next().expect("a member");
        let member = v1::MemberSettings {
            nosync: own.nosync,
            sync_priority: own.sync_priority,
            nofailover: own.nofailover,
            failover_priority: own.failover_priority,
            noloadbalance: own.noloadbalance,
            clonefrom: own.clonefrom,
            parameters: own.parameters.clone().into_iter().collect(),
            tags: own.tags.clone().into_iter().collect(),
        };
        let access = rows.iter().filter(|(key, _)| key.starts_with("hba."));
        let encoded = v1::Settings {
            zones: under("zones.").into_iter().collect(),
            slots: under("slots.").into_iter().collect(),
            parameters: under("parameters.").into_iter().collect(),
            primary_parameters: under("primary.parameters.").into_iter().collect(),
            standby_parameters: under("standby.parameters.").into_iter().collect(),
            access: access.cloned().collect(),
            members: [("a".to_owned(), member)].into(),
            ..v1::Settings::default()
        };
        let row = |(key, value): (String, String)| v1::SettingsRow { key, value };
        v1::SettingsReply {
            settings: Some(encoded),
            priorities: vec![v1::SyncPriority {
                member: "a".to_owned(),
                priority: 1,
                is_set: true,
            }],
            rows: rows.into_iter().map(row).collect(),
            ..v1::SettingsReply::default()
        }
    }

    #[test]
    fn every_output_format_is_read_back_unchanged() {
        let settings = applied(
            r#"mode = strict
            rpo = 90s
            scrub_rate = 2MB
            maximum_lag_on_failover = 0
            backup_schedule = 30 2 * * mon-fri
            standby_cluster = db:5432 slot=dr
            zones.a = 1
            slots.cdc = logical app pgoutput
            hba.10 = host "a b" all all reject # why
            parameters.search_path = '"$user", public'
            parameters.log_line_prefix = '%m # '
            parameters.application_name = '''a'' \\ b'
            parameters.app.key = ********
            primary.parameters.jit = off
            standby.parameters.temp_tablespaces = ''
            members.a.nosync = off
            members.a.sync_priority = 2
            members.a.nofailover = off
            members.a.failover_priority = 3
            members.a.noloadbalance = on
            members.a.clonefrom = on
            members.a.nostream = on
            members.a.apply_delay = 1h
            members.a.tags.Rack no = '7 # top'"#,
        );
        let reply = reply(&settings);
        assert_eq!(applied(&text(&reply)), settings);
        let report = super::super::render(&reply, Paint::plain());
        for format in [Format::Json, Format::Yaml, Format::Tsv] {
            let shown = report.text(format).expect("serializable");
            assert_eq!(applied(&shown), settings, "{shown}");
        }
    }
}
