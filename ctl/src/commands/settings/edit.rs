//! `settings edit` and `settings apply`: replaces all settings from an editor or a file. Omitted
//! settings are reset to their defaults.

use std::fmt::Write as _;
use std::process::Command;

use cluster_proto::v1;

use super::Context;
use crate::cli::{ApplySettings, ChangeArgs};
use crate::commands::request::requester;
use crate::exit::{CliError, ExitKind};
use crate::output::confirm;

/// Opens the settings in an editor until they are accepted or the operator cancels.
///
/// # Errors
/// The editor fails, the operator declines, or the request is refused, reaches no member or times
/// out.
pub async fn edit(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    confirm::require_terminal(false, "settings edit")?;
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
        let after = std::fs::read_to_string(file.path()).map_err(CliError::unexpected)?;
        if after == before {
            return Err(CliError::new(ExitKind::Usage, "nothing was changed"));
        }
        match replace(
            context,
            "settings edit",
            change,
            &after,
            Some(reply.revision),
        )
        .await
        {
            Err(error) if error.kind == ExitKind::Refused => {
                confirm::prompt(&format!("{}\nThe editor will be reopened.", error.message))?;
            }
            result => return result,
        }
    }
}

/// Applies the settings in a file, or in stdin if the file name is `-`.
///
/// # Errors
/// The file cannot be read, or the request is refused, reaches no member or times out.
pub async fn apply(context: &Context, args: &ApplySettings) -> Result<(), CliError> {
    let read = if args.file.as_os_str() == "-" {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(&args.file)
    };
    let text = read.map_err(|error| {
        let path = args.file.display();
        CliError::new(ExitKind::Usage, format!("could not read {path}: {error}"))
    })?;
    replace(context, "settings apply", &args.change, &text, None).await
}

async fn replace(
    context: &Context,
    verb: &str,
    change: &ChangeArgs,
    text: &str,
    expected_revision: Option<u64>,
) -> Result<(), CliError> {
    let read = assignments(text);
    let assignments =
        read.map_err(|problems| CliError::new(ExitKind::Refused, problems.join("\n")))?;
    let message = v1::ChangeSettingsRequest {
        assignments,
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
        replaces: true,
        expected_revision,
        restore_revision: None,
    };
    super::change(context, message, verb).await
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
        "# Cluster settings, revision {}. One KEY = VALUE per line. Deleting a line resets \
         the setting to\n# its default. List of keys: clusterctl settings set --help\n",
        reply.revision
    );
    for row in &reply.rows {
        let _ = writeln!(text, "{} = {}", row.key, row.value);
    }
    text
}

/// Parses an edited document into assignments.
///
/// # Errors
/// Returns one message for each malformed line.
pub fn assignments(text: &str) -> Result<Vec<v1::Assignment>, Vec<String>> {
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // Skip the header row of `settings show -o tsv`.
        if line == "key\tvalue" {
            continue;
        }
        let parts = line.split_once('\t').or_else(|| line.split_once('='));
        let Some((key, value)) = parts else {
            problems.push(format!("line {}: `{line}` is not KEY = VALUE", number + 1));
            continue;
        };
        let (key, value) = (key.trim(), value.trim().to_owned());
        let member_key = key
            .strip_prefix("members.")
            .and_then(|rest| rest.split_once('.'));
        let (member, key) = member_key.unwrap_or(("", key));
        found.push(v1::Assignment {
            key: key.to_owned(),
            value,
            member: member.to_owned(),
        });
    }
    if problems.is_empty() {
        Ok(found)
    } else {
        Err(problems)
    }
}
