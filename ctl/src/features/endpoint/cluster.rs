//! `endpoint enable`, `disable` and `status`.

use std::fmt::Write as _;
use std::time::Duration;

use cluster_core::features::endpoint::dsn::{Dsn, Target};
use cluster_core::features::endpoint::state::setting::{
    AddressKind, Endpoint, InvalidEndpoint, SharedAddress,
};
use cluster_core::features::planned_work::state::shutdown::Shutdown;
use cluster_proto::v1::{self, poolers_client::PoolersClient};
use tokio::time::Instant;

use super::args::{DisableEndpoint, EnableEndpoint};
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::{Client, absent, require_started};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings;
use crate::options::ChangeArgs;
use crate::output::{Paint, Report, confirm};
use crate::request::requester;

/// A member retries by itself, and its report may describe the previous options.
const FAILURE_LIMIT: Duration = Duration::from_secs(12);
/// An address that is moving is not broken.
const MOVE_LIMIT: Duration = Duration::from_secs(3);

pub(super) async fn fetch(client: &Client) -> Result<v1::EndpointStatus, CliError> {
    let call = PoolersClient::get_endpoint;
    Box::pin(client.read(v1::GetEndpointRequest {}, call)).await
}

pub(super) async fn status(context: &Context) -> Result<(), CliError> {
    let (deadline, mut status) = (Deadline::after(MOVE_LIMIT), fetch(&context.client).await?);
    while status.members.iter().any(|it| it.state == "starting") && deadline.pause().await {
        status = fetch(&context.client).await?;
    }
    context.write(&render(&status, context.paint))?;
    match unmet(&status).filter(|_| status.setting.is_some()) {
        Some(text) => Err(CliError::new(ExitKind::NotReady, text)),
        None => Ok(()),
    }
}

pub(super) async fn enable(context: &Context, args: &EnableEndpoint) -> Result<(), CliError> {
    let usage = |error: InvalidEndpoint| CliError::new(ExitKind::Usage, error.for_flags());
    // An invalid option is reported whatever the state of the cluster.
    with_options(None, args).map_err(usage)?;
    require_started(&context.client.topology().await?)?;
    let current = fetch(&context.client).await?.setting;
    let endpoint = current
        .map(|text| text.parse())
        .transpose()
        .and_then(|current| with_options(current, args)?.checked());
    let value = endpoint.map_err(usage)?.to_string();
    change(
        context,
        "endpoint enable",
        Some(value),
        &args.change,
        args.timeout,
    )
    .await
}

pub(super) async fn disable(context: &Context, args: &DisableEndpoint) -> Result<(), CliError> {
    change(
        context,
        "endpoint disable",
        None,
        &args.change,
        args.timeout,
    )
    .await
}

/// An option that is not given keeps its value.
fn with_options(
    current: Option<Endpoint>,
    args: &EnableEndpoint,
) -> Result<Endpoint, InvalidEndpoint> {
    let mut has_pooler = args.pooler || current.as_ref().is_some_and(|it| it.has_pooler);
    let mut endpoint = current.clone().unwrap_or_default();
    let mut changes_direct_address = false;
    for (kind, is_removed, vip, names) in [
        (AddressKind::Pooler, args.no_pooler, &args.vip, &args.name),
        (
            AddressKind::Primary,
            args.no_primary_address,
            &args.primary_vip,
            &args.primary_name,
        ),
        (
            AddressKind::Read,
            args.no_read_address,
            &args.read_vip,
            &args.read_name,
        ),
    ] {
        if is_removed {
            *endpoint.address_mut(kind) = SharedAddress::default();
        } else if !names.is_empty() {
            endpoint.address_mut(kind).names.clear();
        }
        let options = vip
            .iter()
            .map(|it| ("vip", it))
            .chain(names.iter().map(|it| ("name", it)));
        for (option, value) in options {
            endpoint.set(&format!("{}{option}", kind.option_prefix()), value.trim())?;
        }
        let is_given = is_removed || vip.is_some() || !names.is_empty();
        match kind {
            AddressKind::Pooler => has_pooler |= is_given,
            AddressKind::Primary | AddressKind::Read => changes_direct_address |= is_given,
        }
    }
    if args.no_vip {
        endpoint.address_mut(AddressKind::Pooler).vip = None;
    }
    for (option, value) in [
        ("port", &args.port),
        ("pool_size", &args.pool_size),
        ("wait", &args.wait),
    ] {
        if let Some(value) = value {
            endpoint.set(option, value.trim())?;
            has_pooler = true;
        }
    }
    if let Some(mode) = args.pooling.chosen()? {
        (endpoint.pool_mode, has_pooler) = (mode, true);
    }
    endpoint.has_pooler = !args.no_pooler && (has_pooler || !changes_direct_address);
    endpoint.inherit_pool_mode(current.as_ref());
    Ok(endpoint)
}

/// Has every member check the new value, sets it, and waits until it is in effect.
async fn change(
    context: &Context,
    command: &str,
    value: Option<String>,
    change: &ChangeArgs,
    timeout: Duration,
) -> Result<(), CliError> {
    let request = |dry_run| v1::ChangeSettingsRequest {
        assignments: vec![v1::Assignment {
            key: "endpoint".to_owned(),
            value: value.clone().unwrap_or_else(|| "off".to_owned()),
            ..v1::Assignment::default()
        }],
        by: requester(change.reason.as_deref()),
        dry_run,
        ..v1::ChangeSettingsRequest::default()
    };
    let preview = settings::commands::send(context, request(true)).await?;
    if change.dry_run {
        return context.write(&settings::commands::changed(&preview, true));
    }
    for note in &preview.notes {
        eprintln!("clusterctl: {note}");
    }
    for warning in &preview.lowers {
        warn_or_ask(context.global.yes, command, warning)?;
    }
    if !preview.changes.is_empty() {
        settings::commands::send(context, request(false)).await?;
    }
    let began = Instant::now();
    let poll = async || {
        let status = fetch(&context.client).await?;
        let has_failed = status.members.iter().any(|member| member.problem.is_some());
        let mut awaited = status.clone();
        if began.elapsed() > absent::REPORT_GRACE {
            let down = absent::known(&context.client).await;
            awaited
                .members
                .retain(|it| it.state != "unreachable" || !down.contains(&it.member));
        }
        match unmet(&awaited) {
            _ if status.setting != value => Ok(Progress::Stale),
            None => Ok(Progress::Done(status)),
            Some(text) if has_failed && value.is_some() && began.elapsed() > FAILURE_LIMIT => {
                let text =
                    format!("the endpoint is enabled, but does not work on every host: {text}");
                Err(CliError::new(ExitKind::Failed, text))
            }
            // Until then, a problem is most likely a service that is still starting.
            Some(text) if began.elapsed() > FAILURE_LIMIT => {
                Ok(Progress::Stage(format!("waiting for {text}")))
            }
            Some(text) => Ok(Progress::Waiting(text)),
        }
    };
    let unfinished =
        |last: &str| format!("the setting is stored, but not in effect on every host: {last}");
    let status = Box::pin(follow(Deadline::after(timeout), poll, unfinished)).await?;
    let down = status.members.iter().filter(|it| it.state == "unreachable");
    let down: Vec<String> = down.map(|it| it.member.clone()).collect();
    absent::warn(&down, "a member applies the change when it returns");
    context.write(&render(&status, context.paint))
}

/// With `--yes`, the consequence is still shown.
pub(super) fn warn_or_ask(yes: bool, command: &str, consequence: &str) -> Result<(), CliError> {
    if yes {
        eprintln!("clusterctl: warning: {consequence}");
        return Ok(());
    }
    if let Err(error) = confirm::require_terminal(false, command) {
        return Err(CliError::new(
            error.kind,
            format!("{} ({consequence})", error.message),
        ));
    }
    confirm::prompt(&format!("Warning: {consequence}."))
}

/// What keeps the setting from being in effect.
fn unmet(status: &v1::EndpointStatus) -> Option<String> {
    if status.members.iter().any(|it| it.state == "stopped") {
        return Some(Shutdown::REFUSAL.to_owned());
    }
    let members = status.members.iter();
    let members = members
        .filter(|member| !["serving", "standing by", "off"].contains(&member.state.as_str()));
    let describe = |member: &v1::EndpointMember| {
        format!(
            "{}: {}",
            member.member,
            member.problem.as_ref().unwrap_or(&member.state)
        )
    };
    let all: Vec<String> = members
        .map(describe)
        .chain(status.vip_problem.iter().map(|it| format!("the VIP: {it}")))
        .collect();
    (!all.is_empty()).then(|| all.join("\n"))
}

/// The forms of a connection string, for people.
pub(super) fn connection_strings(title: &str, dsn: &Dsn) -> String {
    let plain = dsn.plain().map(|url| format!("  Plain  {url}\n"));
    format!(
        "{title}:\n{}  libpq  {}\n  URL    {}\n  JDBC   {}\n",
        plain.unwrap_or_default(),
        dsn.libpq(),
        dsn.url(),
        dsn.jdbc()
    )
}

fn render(status: &v1::EndpointStatus, paint: Paint) -> Report {
    let row = |member: &v1::EndpointMember| {
        let vip = if member.holds_vip { "yes" } else { "" };
        vec![
            member.member.clone(),
            member.state.clone(),
            vip.to_owned(),
            member.clients.to_string(),
            member.addresses.join(", "),
        ]
    };
    let rows = status.members.iter().map(row).collect();
    let names = ["Member", "State", "VIP", "Clients", "Addresses"];
    let mut report = Report::listing("", &names, rows, serde_json::json!(status), paint);
    // For people, the column VIP repeats Addresses, and only a pooler counts its clients.
    let count = if status.servers.is_empty() { 3 } else { 4 };
    let shown = |member| {
        let cells = row(member);
        [0, 1, 4, 3].map(|index| cells[index].clone())[..count].to_vec()
    };
    let (names, rows) = (
        ["Member", "State", "Addresses", "Pooled clients"],
        status.members.iter().map(shown).collect(),
    );
    report.human = Report::listing("", &names[..count], rows, serde_json::Value::Null, paint).human;
    let text = &mut report.human;
    match &status.setting {
        Some(setting) => text.insert_str(0, &format!("Endpoint: {setting}\n")),
        None => *text = "The endpoint is off on the database hosts.\n".to_owned(),
    }
    let endpoint = status
        .setting
        .as_ref()
        .and_then(|it| it.parse::<Endpoint>().ok());
    if let Some(pooler) = endpoint.filter(|it| it.has_pooler) {
        let _ = writeln!(text, "Pool mode: {}", pooler.pool_mode);
    }
    for name in &status.attached {
        let _ = writeln!(text, "Attached: {}", crate::terminal::escape(name));
    }
    for note in &status.notes {
        let _ = writeln!(text, "Note: {}", crate::terminal::escape(note));
    }
    for (title, servers, target) in [
        (
            "The primary (`clusterctl dsn`)",
            status.primary_address.as_slice(),
            Target::First,
        ),
        (
            "Reads (`clusterctl dsn --role replica`)",
            status.read_address.as_slice(),
            Target::First,
        ),
        (
            "The pooler (`clusterctl dsn --pooled`)",
            &status.servers[..],
            Target::Pooler,
        ),
    ] {
        let servers: Vec<_> = servers.iter().filter_map(|it| it.parse().ok()).collect();
        if !servers.is_empty() {
            let _ = write!(
                text,
                "\n{}",
                connection_strings(
                    title,
                    &Dsn::new(servers, target).with_tls(status.requires_tls)
                )
            );
        }
    }
    if status.setting.is_some() && status.requires_tls {
        let _ = writeln!(
            text,
            "\nNote: {}.",
            cluster_core::features::endpoint::dsn::CA_NOTE
        );
    }
    if status.setting.is_some() && !status.other_site_peers.is_empty() {
        text.push_str(
            "\nThese strings name only this site. `clusterctl dsn` includes the paired site.\n",
        );
    }
    report
}
