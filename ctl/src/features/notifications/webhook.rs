//! `webhook`. Every member gets the URL and the key first, and a setting then puts them to use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::notifications::state::{Service, Severity, Webhook};
use cluster_proto::v1::{self, secrets_client::SecretsClient};
use serde_json::json;
use tokio::time::Instant;

use super::args::{AddWebhook, RemoveWebhook, TestWebhook, WebhookCommand};
use crate::client::follow::Deadline;
use crate::context::Context;
use crate::exit::{CliError, ExitKind, refused, usage};
use crate::features::security::secrets::{Member, UNENCRYPTED, read_secret, require_all};
use crate::features::settings;
use crate::options::ChangeArgs;
use crate::output::Report;
use crate::output::confirm;
use crate::request::requester;
use crate::units::format_timestamp;

const PREFIX: &str = "webhooks.";
/// How long the members may take to apply the setting.
const APPLY_LIMIT: Duration = Duration::from_secs(15);

pub(crate) async fn run(context: &Context, command: &WebhookCommand) -> Result<(), CliError> {
    match command {
        WebhookCommand::Add(args) => Box::pin(add(context, args)).await,
        WebhookCommand::List => Box::pin(list(context)).await,
        WebhookCommand::Test(args) => Box::pin(test(context, args)).await,
        WebhookCommand::Remove(args) => Box::pin(remove(context, args)).await,
    }
}

/// The webhooks of the settings, by name.
async fn shared(context: &Context) -> Result<BTreeMap<String, Webhook>, CliError> {
    let mut all = BTreeMap::new();
    for row in settings::commands::settings(context).await?.rows {
        if let Some(name) = row.key.strip_prefix(PREFIX) {
            all.insert(
                name.to_owned(),
                row.value.parse::<Webhook>().map_err(CliError::unexpected)?,
            );
        }
    }
    Ok(all)
}

/// The state of each webhook that a member reports, by name.
fn jobs(status: &v1::Status) -> BTreeMap<&str, &v1::Job> {
    let jobs = status
        .jobs
        .iter()
        .filter(|job| job.kind == JobKind::Webhook.as_str());
    jobs.map(|job| (job.target.as_str(), job)).collect()
}

async fn assign(
    context: &Context,
    name: &str,
    hook: Option<&Webhook>,
    change: &ChangeArgs,
    dry_run: bool,
) -> Result<v1::ChangeSettingsReply, CliError> {
    let message = v1::ChangeSettingsRequest {
        assignments: vec![v1::Assignment {
            key: format!("{PREFIX}{name}"),
            value: hook.map(ToString::to_string).unwrap_or_default(),
            member: String::new(),
        }],
        by: requester(change.reason.as_deref()),
        dry_run,
        ..v1::ChangeSettingsRequest::default()
    };
    Box::pin(settings::commands::send(context, message)).await
}

/// Reads the URL and the key. The format and the severity default to those of `old`.
fn read(
    args: &AddWebhook,
    old: Option<&Webhook>,
) -> Result<(Webhook, v1::StoreWebhookRequest), CliError> {
    let (stdin, format) = (Path::new("-"), args.format.or(old.map(|old| old.format)));
    let default_url = format.and_then(Service::default_url);
    let url = match (
        args.url_file.as_deref(),
        args.url.as_deref().or(default_url),
    ) {
        (None, Some(url)) => url.to_owned(),
        (file, _) => read_secret("URL (--url-file)", file.unwrap_or(stdin))?,
    };
    let url = url.trim().to_owned();
    let key_file = args.key_file.as_deref().or(default_url.map(|_| stdin));
    let is_slack = url.starts_with("https://hooks.slack.com/");
    let hook = Webhook {
        format: format.unwrap_or(if is_slack {
            Service::Slack
        } else {
            Service::Json
        }),
        min_severity: args
            .min_severity
            .or(old.map(|old| old.min_severity))
            .unwrap_or(Severity::Warning),
        id: format!("{:08x}", rand::random::<u32>()),
    };
    let message = v1::StoreWebhookRequest {
        by: requester(args.change.reason.as_deref()),
        dry_run: true,
        name: args.name.clone(),
        id: hook.id.clone(),
        url,
        api_key: key_file
            .map(|file| read_secret("key (--key-file)", file))
            .transpose()?,
    };
    Ok((hook, message))
}

async fn add(context: &Context, args: &AddWebhook) -> Result<(), CliError> {
    let name = args.name.as_str();
    // A URL in place of the name must not be sent or printed.
    if name.is_empty()
        || !name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
    {
        return Err(usage(
            "expected a name of lower-case letters, digits, - and _",
        ));
    }
    let old = shared(context).await?.remove(name);
    let (hook, mut message) = read(args, old.as_ref())?;
    let status = context.status().await?;
    let members = Member::all(&context.client, &status);
    require_all(&members, async |member: &Member| {
        store(member, &message).await
    })
    .await?;
    let mut plan = assign(context, name, Some(&hook), &args.change, true).await?;
    if old.is_some() || jobs(&status).contains_key(name) {
        plan.lowers.push(format!(
            "This replaces the URL and the key of the webhook {name}."
        ));
    }
    if !context.client.uses_tls() {
        plan.lowers.push(UNENCRYPTED.to_owned());
    }
    if args.change.dry_run {
        return context.write(&settings::commands::changed(&plan, true));
    }
    confirm::warnings(context.global.yes, &plan.lowers)?;
    message.dry_run = false;
    for member in &members {
        store(member, &message).await?;
    }
    let mut reply = assign(context, name, Some(&hook), &args.change, false).await?;
    let (deadline, began) = (Deadline::after(APPLY_LIMIT), Instant::now());
    for member in &members {
        while let Err(error) = send_test(member, name, Some(reply.revision)).await {
            if !deadline.next_poll(began).await {
                let text = format!(
                    "the webhook was added, but is not confirmed by {}",
                    error.message
                );
                return Err(CliError::new(ExitKind::Failed, text));
            }
        }
    }
    reply.notes.push(format!(
        "`clusterctl webhook test {name}` sends a test event"
    ));
    context.write(&settings::commands::changed(&reply, false))
}

async fn store(member: &Member, message: &v1::StoreWebhookRequest) -> Result<(), CliError> {
    let call = SecretsClient::store_webhook;
    Box::pin(member.call(message.clone(), call)).await.map(drop)
}

/// With a revision of the settings, only checks that the member has it and could send.
async fn send_test(member: &Member, name: &str, revision: Option<u64>) -> Result<(), CliError> {
    let message = v1::TestWebhookRequest {
        by: requester(None),
        dry_run: revision.is_some(),
        name: name.to_owned(),
        revision: revision.unwrap_or_default(),
    };
    let call = SecretsClient::test_webhook;
    match Box::pin(member.call(message, call)).await?.failure {
        Some(cause) => Err(CliError::new(
            ExitKind::Failed,
            format!("{}: the event was not delivered: {cause}", member.name),
        )),
        None => Ok(()),
    }
}

async fn test(context: &Context, args: &TestWebhook) -> Result<(), CliError> {
    let status = context.status().await?;
    let sender = status.raft_leader().unwrap_or(&status.answered_by);
    let mut members = Member::all(&context.client, &status);
    members.retain(|member| args.all_members || member.name == sender);
    if members.is_empty() {
        return Err(refused("the cluster has not formed yet"));
    }
    let (mut senders, mut errors) = (Vec::new(), Vec::new());
    for member in &members {
        match send_test(member, &args.name, None).await {
            Ok(()) => senders.push(member.name.as_str()),
            Err(error) => errors.push(error),
        }
    }
    if !senders.is_empty() {
        let text = format!(
            "{} accepted a test event from {}.",
            args.name,
            senders.join(", ")
        );
        context.write(&Report::single("text", &text))?;
    }
    let Some(first) = errors.first() else {
        return Ok(());
    };
    let kind = if senders.is_empty() {
        first.kind
    } else {
        ExitKind::Failed
    };
    let lines: Vec<String> = errors.into_iter().map(|error| error.message).collect();
    Err(CliError::new(kind, lines.join("\n")))
}

async fn remove(context: &Context, args: &RemoveWebhook) -> Result<(), CliError> {
    let (name, change) = (args.name.as_str(), &args.change);
    if !shared(context).await?.contains_key(name) {
        return Err(refused(
            if jobs(&context.status().await?).contains_key(name) {
                "this webhook is in the members' files; remove it from [[webhooks]] and reload"
            } else {
                "there is no such webhook; see `clusterctl webhook list`"
            },
        ));
    }
    if !change.dry_run {
        confirm::warnings(
            context.global.yes,
            &[format!(
                "{name} gets no more events, and its URL and key are deleted."
            )],
        )?;
    }
    let reply = assign(context, name, None, change, change.dry_run).await?;
    context.write(&settings::commands::changed(&reply, change.dry_run))
}

async fn list(context: &Context) -> Result<(), CliError> {
    let (shared, status) = (shared(context).await?, context.status().await?);
    let jobs = jobs(&status);
    let names: BTreeSet<&str> = shared
        .keys()
        .map(String::as_str)
        .chain(jobs.keys().copied())
        .collect();
    let (mut rows, mut data) = (Vec::new(), Vec::new());
    for name in names {
        let (hook, job) = (shared.get(name), jobs.get(name));
        let source = if hook.is_some() { "settings" } else { "file" };
        let format = hook.map(|hook| hook.format.as_str());
        let severity = hook.map(|hook| hook.min_severity.as_str());
        let state = job.map_or("unknown", |job| job.state.as_str());
        let delivered = job.and_then(|job| job.last_success_unix_ms);
        let time = delivered.map_or_else(|| "never".to_owned(), format_timestamp);
        let cells = [
            name,
            source,
            format.unwrap_or_default(),
            severity.unwrap_or_default(),
            state,
            time.as_str(),
        ];
        rows.push(cells.map(str::to_owned).to_vec());
        data.push(json!({
            "name": name,
            "source": source,
            "format": format,
            "min_severity": severity,
            "state": state,
            "last_success_unix_ms": delivered,
            "problem": job.and_then(|job| job.problem.as_ref()),
        }));
    }
    let columns = ["Name", "Source", "Format", "Severity", "State", "Delivered"];
    let mut report = Report::listing("Webhooks", &columns, rows, json!(data), context.paint);
    for problem in jobs.values().filter_map(|job| job.problem.as_ref()) {
        report.human += &format!("{}: {}\n", problem.summary, problem.cause);
    }
    context.write(&report)
}
