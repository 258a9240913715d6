//! `init --follow`: creates a standby cluster whose only member is this host, and pairs it with the
//! cluster that a string from `invite --site` names.
//!
//! The active site changes last, in the pairing. Only that admits the clone, so PostgreSQL has the
//! copied settings at its first start.

use std::time::Duration;

use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::settings::{key, literal};
use cluster_proto::v1;

use super::args::Init;
use super::init::{self, FOLLOWING, UNFINISHED};
use super::invite::{self, paired_site};
use super::join::{self, authority, enroll, member};
use super::join_string::{JoinString, Purpose};
use crate::client::{Admin, Client};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings;
use crate::features::sites::args::SitePair;
use crate::features::sites::pair;
use crate::host::{
    self, Existing, GRPC_PORT, Host, Peer, Postgres, Secrets, config_path, files, refused,
};
use crate::options::Global;
use crate::output::Paint;
use crate::request::requester;

const REASON: &str = "clusterctl init --follow";
/// The active site's CA, which verifies its servers until the pairing supplies the current ones.
const SOURCE_CA: &str = "source-ca.crt";
/// How long each site may take to receive the other's first report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// These are valid only with enough members.
const DURABILITY_KEYS: [&str; 3] = ["mode", "k", "k_min"];

/// Runs the command. `argument` is the value of `--follow`.
pub(super) async fn run(global: &Global, args: &Init, argument: &str) -> Result<(), CliError> {
    let string = JoinString::read(argument, Purpose::Site)?;
    let hba = init::clients::rules(&args.allow)?;
    let (host, existing) = init::open(args)?;
    let marker = format!("{FOLLOWING}{}\n", hex::encode(string.authority));
    let unfinished = init::unfinished(existing.as_ref())?;
    let is_finished = existing.is_some() && unfinished.is_none();
    let name = match existing {
        None => Box::pin(configure(&host, args, &string, hba, &marker)).await?,
        Some(existing) if unfinished.is_some_and(|text| text != marker) => {
            let cause = "whose `init` began without --follow, or with another cluster's string";
            return Err(occupied(&existing, cause));
        }
        Some(existing) => existing.name,
    };
    host.start()?;
    if args.host.dry_run && !is_finished {
        let what = "copy the active site's settings, pair the sites and clone the database";
        host.step(what, || Ok(()))?;
    }
    if args.host.dry_run {
        return init::dry_run_report(&name, host.changed()).write(global.output);
    }
    let existing = Existing::read()?.ok_or_else(|| refused("clusterd.toml has been removed"))?;
    let own = context(global, Box::pin(host.connect()).await?);
    let no_quorum = |status: &v1::Status| status.is_stale().then(|| "a quorum".to_owned());
    let status = Box::pin(host.wait(&own.client, &name, no_quorum)).await?;
    if paired_site(&status).is_none() {
        if is_finished {
            let cause = "which is not paired; see `clusterctl site pair`";
            return Err(occupied(&existing, cause));
        }
        Box::pin(init::require_tls(&host, &own.client)).await?;
        Box::pin(pair(&own, &string)).await.map_err(incomplete)?;
    }
    if !is_finished {
        host.mark_changed();
        let revoked = async { invite::revoke_used(&authority::connect(&string).await?).await };
        if let Err(error) = Box::pin(revoked).await {
            eprintln!("clusterctl: warning: the string stays valid until it expires: {error}");
        }
    }
    eprintln!("Waiting for {name} to stream");
    Box::pin(join::wait_until_ready(&host, &own.client, &name)).await?;
    let status = Box::pin(host.wait(&own.client, &name, awaited_report)).await?;
    host.forbid_forming()?;
    Box::pin(init::conclude(
        global,
        &host,
        &own.client,
        &existing,
        &status,
    ))
    .await
}

pub(super) fn context(global: &Global, client: Client) -> Context {
    Context {
        client,
        global: global.clone(),
        paint: Paint::for_stdout(),
    }
}

fn occupied(existing: &Existing, cause: &str) -> CliError {
    let (name, cluster) = (&existing.name, &existing.cluster);
    refused(format!(
        "this host is already member {name} of cluster {cluster}, {cause}"
    ))
}

/// Once the host is set up, the exit code must not say that nothing changed.
fn incomplete(error: CliError) -> CliError {
    let kind = match error.kind {
        ExitKind::TimedOut => ExitKind::TimedOut,
        _ => ExitKind::Failed,
    };
    let text = format!("this host is set up, but the site is not: {error}");
    CliError::new(kind, text)
}

/// Checks this host and the active site, and writes the configuration. Returns the member's name.
async fn configure(
    host: &Host,
    args: &Init,
    string: &JoinString,
    hba: Vec<String>,
    marker: &str,
) -> Result<String, CliError> {
    let name = host::member_name(&args.host)?;
    let client = Box::pin(authority::connect(string)).await?;
    let towards = client.endpoints().first().map(String::as_str);
    let own = Peer {
        name,
        peer: host::endpoint(&host::address(&args.host, towards)?, GRPC_PORT),
        is_witness: false,
    };
    let request = |dry_run| v1::EnrollRequest {
        is_other_site: true,
        by: requester(Some(REASON)),
        ..enroll::request(&own, dry_run)
    };
    // The token comes first, so that an expired string is reported before anything else.
    enroll::fetch(&client, request(true)).await?;
    let status = Box::pin(enroll::status(&client)).await?;
    let cluster = args.cluster.clone().unwrap_or_default();
    let source = source(&status, &cluster)?;
    let postgres = Postgres::find(&args.host, Some(member::major_version(&status)?))?;
    enroll::check_primary(&status).await?;
    let fetching = enroll::fetch_if_reachable(&client, &own, request(args.host.dry_run));
    let reply = Box::pin(fetching).await?;

    let mut first = member::describe(&status, &reply, &own, Some(postgres))?;
    (first.cluster, first.members) = (cluster, vec![own.clone()]);
    first.preset = args.preset.clone().or(first.preset);
    first.keys.remove("join_only");
    let table = entry("standby_cluster", source.to_string());
    first.keys.insert("settings".into(), table);
    let read = client.read(v1::GetSettingsRequest {}, Admin::get_settings);
    let rows = Box::pin(read).await?.rows.into_iter();
    let copied: Vec<_> = rows.map(|row| (row.key, row.value)).collect();
    init::clients::admit(&mut first, &hba, &copied)?;
    host.check(&first)?;
    Box::pin(host::sizing::warn_if_too_small(&client, &first)).await?;

    let mut secrets = init::secrets()?;
    if !args.host.dry_run {
        let path = config_path(SOURCE_CA);
        files::write(&path, &reply.authority, 0o644)?;
        let table = entry("ssl_ca", path.display().to_string());
        first.keys.insert("standby_cluster".into(), table);
        secrets = Secrets {
            cluster_secret: secrets.cluster_secret,
            admin_token: secrets.admin_token,
            ..member::secrets(reply)
        };
        files::write(&config_path(UNFINISHED), marker, 0o644)?;
    }
    host.configure(&first, &secrets)?;
    Ok(own.name)
}

/// A table with one key.
fn entry(key: &str, value: String) -> toml::Value {
    toml::Table::from_iter([(key.to_owned(), value.into())]).into()
}

/// The servers of the active site, if a new site named `cluster` can follow it.
fn source(status: &v1::Status, cluster: &str) -> Result<RemotePrimary, CliError> {
    invite::check_can_be_followed(status)?;
    let active = &status.cluster;
    if active == cluster {
        return Err(refused(format!(
            "the active site is named {active}; choose another name with --cluster"
        )));
    }
    let servers = init::servers(status);
    let Some(first) = servers.first().filter(|_| status.primary().is_some()) else {
        return Err(refused(format!(
            "{active} has no primary; see `clusterctl status` there"
        )));
    };
    if servers.iter().any(|server| server.port() != first.port()) {
        return Err(refused(format!(
            "the PostgreSQL servers of {active} must all use one port"
        )));
    }
    Ok(RemotePrimary {
        hosts: servers.iter().map(|it| it.host().to_owned()).collect(),
        port: first.port(),
        slot: None,
    })
}

/// Copies the active site's settings, and pairs the sites.
async fn pair(own: &Context, string: &JoinString) -> Result<(), CliError> {
    let active = context(&own.global, Box::pin(authority::connect(string)).await?);
    // Without a valid token, the settings would have their secrets masked.
    let check = v1::EnrollRequest {
        dry_run: true,
        ..v1::EnrollRequest::default()
    };
    enroll::fetch(&active.client, check).await?;
    let status = Box::pin(enroll::status(&active.client)).await?;
    // If the active site is paired, an interrupted run has copied them before.
    if paired_site(&status).is_none() {
        eprintln!("- copy the settings of {}", status.cluster);
        let rows = settings::commands::settings(&active).await?.rows;
        assign(own, &rows, is_copied).await?;
        // An automatic number follows this site's own members.
        let is_automatic = rows.iter().any(|row| row.key == "auto_sync_standbys");
        let is_wanted = |key: &str| DURABILITY_KEYS.contains(&key) && !(is_automatic && key == "k");
        if let Err(error) = assign(own, &rows, is_wanted).await {
            eprintln!(
                "clusterctl: warning: set the durability mode of {} here once the other hosts \
                 have joined: {error}",
                status.cluster
            );
        }
    }
    eprintln!("- pair with {}", status.cluster);
    let mut args = SitePair {
        timeout: REPORT_TIMEOUT,
        ..SitePair::default()
    };
    args.change.reason = Some(REASON.to_owned());
    Box::pin(pair::pair_with(own, active, &args))
        .await
        .map(drop)
}

/// Whether applications depend on a setting. The daemon refuses parameters that name a command or a path to code.
fn is_copied(name: &str) -> bool {
    key::parameter(name).is_some() || key::is_access_line(name) || name.starts_with("slots.")
}

async fn assign(
    context: &Context,
    rows: &[v1::SettingsRow],
    is_wanted: impl Fn(&str) -> bool,
) -> Result<(), CliError> {
    let rows = rows.iter().filter(|row| is_wanted(&row.key));
    let assignments = rows.map(|row| v1::Assignment {
        key: row.key.clone(),
        value: literal::write(&row.key, &row.value),
        member: String::new(),
    });
    let message = v1::ChangeSettingsRequest {
        assignments: assignments.collect(),
        by: requester(Some(REASON)),
        ..v1::ChangeSettingsRequest::default()
    };
    if !message.assignments.is_empty() {
        settings::commands::send(context, message).await?;
    }
    Ok(())
}

fn awaited_report(status: &v1::Status) -> Option<String> {
    match paired_site(status) {
        Some(other) if other.is_reachable() => None,
        Some(other) => {
            let cause = other.error.as_deref().unwrap_or("no answer yet");
            Some(format!("a report of {} ({cause})", other.cluster))
        }
        None => Some("the pairing".to_owned()),
    }
}
