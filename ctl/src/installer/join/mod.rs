//! `join`: makes this host a member of the cluster that a join string names.
//!
//! Every check comes before the first change. The member is added last, when its daemon already
//! runs, so a host that fails to start leaves nothing behind in the cluster.

mod adopt;
pub(crate) mod authority;
pub(super) mod enroll;
pub(super) mod member;
mod progress;
mod report;
pub(super) mod standby;

use std::time::Duration;

use cluster_proto::v1;
use tokio::time::Instant;

use super::args::join::Join;
use super::join_string::{JoinString, Purpose, fingerprints};
use crate::client::Client;
use crate::client::config::Published;
use crate::exit::{CliError, ExitKind};
use crate::host::{self, Existing, Host, Peer, Postgres, Secrets};
use crate::options::Global;
use progress::CloneProgress;
use standby::Standby;

/// How long the synchronous quorum gets to settle. Tags or another join can prevent that.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `join`.
///
/// # Errors
/// The string or this host is unsuitable, the cluster refuses, or the member is not ready in time.
pub async fn run(global: &Global, args: &Join) -> Result<(), CliError> {
    let join_string = JoinString::read(&args.join_string, Purpose::Member)?;
    let host = Host::open(&args.host)?;
    let name = match Existing::read()? {
        None => Box::pin(set_up(&host, args, &join_string, global.yes)).await?,
        Some(existing) => Box::pin(resume(&host, args, &join_string, &existing)).await?,
    };
    if args.host.dry_run {
        return report::dry_run(&name, host.changed()).write(global.output);
    }
    let client = Box::pin(host.connect()).await?;
    if standby::is_unfinished()? {
        Box::pin(adopt::finish(global, &host, &client)).await?;
    }
    // Before the member can become a synchronous standby.
    host.set_zone(&client, &name).await?;
    let status = Box::pin(wait_until_ready(&host, &client, &name)).await?;
    let joined = Box::pin(report::joined(&client, &status, &name, host.changed())).await?;
    joined.write(global.output)?;
    for warning in report::warnings(&status, &name) {
        eprintln!("clusterctl: warning: {warning}");
    }
    Ok(())
}

/// Configures, starts and adds a host that has no configuration. Returns its name.
async fn set_up(
    host: &Host,
    args: &Join,
    join_string: &JoinString,
    yes: bool,
) -> Result<String, CliError> {
    let standby = Standby::find(args)?;
    let mut args = args.clone();
    if let Some(standby) = &standby {
        args.host = standby.arguments(&args.host)?;
    }
    let name = host::member_name(&args.host)?;
    let client = Box::pin(authority::connect(join_string)).await?;
    let towards = client.endpoints().first().map(String::as_str);
    let own = Peer {
        name,
        peer: host::endpoint(&host::address(&args.host, towards)?, host::GRPC_PORT),
        is_witness: args.witness,
    };
    let dry_run = args.host.dry_run;
    // The token comes first, so that an expired string is reported before anything else.
    enroll::fetch(&client, enroll::request(&own, true)).await?;
    let status = Box::pin(enroll::status(&client)).await?;
    member::check_vacant(&status, &own)?;
    let mut postgres = None;
    if !own.is_witness {
        let major = member::major_version(&status)?;
        postgres = Some(Postgres::find(&args.host, Some(major))?);
        enroll::check_primary(&status).await?;
    }
    let request = enroll::request(&own, dry_run);
    let reply = Box::pin(enroll::fetch_if_reachable(&client, &own, request)).await?;
    let mut configuration = member::describe(&status, &reply, &own, postgres)?;
    match &standby {
        Some(standby) => {
            standby.configure(&mut configuration)?;
            adopt::review(host, standby, &configuration, &status, yes || dry_run)?;
        }
        None => host.check(&configuration)?,
    }
    Box::pin(host::sizing::warn_if_too_small(&client, &configuration)).await?;
    if !dry_run {
        Standby::record(standby.as_ref(), &configuration)?;
    }

    // A dry run receives no secrets, but validates the configuration.
    let secrets = if dry_run {
        Secrets::generate()
    } else {
        member::secrets(reply.clone())
    };
    host.configure(&configuration, &secrets)?;
    host.store_secrets(&reply)?;
    Box::pin(adopt::start(host, &args.host)).await?;
    if !dry_run {
        eprintln!("Adding {} to cluster {}", own.name, status.cluster);
        Box::pin(enroll::add(&client, &own)).await?;
    }
    Ok(own.name)
}

/// Finishes an earlier run. Returns this member's name.
async fn resume(
    host: &Host,
    args: &Join,
    join_string: &JoinString,
    existing: &Existing,
) -> Result<String, CliError> {
    existing.check_flags(&args.host)?;
    let own = Peer {
        name: existing.name.clone(),
        peer: existing.peer.clone(),
        is_witness: existing.is_witness,
    };
    let conflict = |cause: &str| {
        let (name, cluster) = (&existing.name, &existing.cluster);
        let text = format!("this host is set up as {name} of cluster {cluster}, {cause}");
        CliError::new(ExitKind::Refused, text)
    };
    match (own.is_witness, args.witness) {
        (true, false) => return Err(conflict("which is a witness; add --witness")),
        (false, true) => return Err(conflict("which is not a witness; omit --witness")),
        (true, true) | (false, false) => {}
    }
    // Only a member receives the CA. It needs no token any more, so the string may have expired.
    let published = Published::read(&existing.config.state_dir);
    let bundle = published.map(|published| published.ca).unwrap_or_default();
    let trusted = fingerprints(bundle.as_bytes());
    if trusted.contains(&join_string.authority) {
        Box::pin(adopt::start(host, &args.host)).await?;
        return Ok(own.name);
    }
    if !trusted.is_empty() {
        return Err(conflict(
            "but the join string is from another cluster or from before a rotation of the CA",
        ));
    }
    let dry_run = args.host.dry_run;
    let client = Box::pin(authority::connect(join_string)).await?;
    let reply = enroll::fetch(&client, enroll::request(&own, dry_run)).await?;
    if !dry_run && !existing.has_secret(&reply.cluster_secret)? {
        return Err(conflict("and has the secret of another cluster"));
    }
    let status = Box::pin(enroll::status(&client)).await?;
    let listed = member::find_own(&status, &own)?;
    if listed.is_some_and(|member| !member.is_joining) {
        eprintln!(
            "If {name} has lost its state directory, run `clusterctl members replace {name}` on \
             another member.",
            name = own.name
        );
    }
    host.mark_changed();
    host.store_secrets(&reply)?;
    Box::pin(adopt::start(host, &args.host)).await?;
    if listed.is_none() && !dry_run {
        Box::pin(enroll::add(&client, &own)).await?;
    }
    Ok(own.name)
}

/// Waits until the member votes and streams, and shows the progress of its clone.
pub(super) async fn wait_until_ready(
    host: &Host,
    client: &Client,
    name: &str,
) -> Result<v1::Status, CliError> {
    let mut progress = CloneProgress::default();
    let mut ready_since: Option<Instant> = None;
    let unmet = |status: &v1::Status| {
        let own = status.members.iter().find(|member| member.name == name);
        progress.update(own.and_then(|member| member.busy.as_ref()));
        member::unmet(status, name).or_else(|| {
            let waited = ready_since.get_or_insert_with(Instant::now).elapsed();
            // Until then, losing the primary could lose commits or block the failover.
            let is_settling = status.confirming().is_settling || member::lacks_sync_standby(status);
            (is_settling && waited < SYNC_TIMEOUT).then(|| "synchronous replication".to_owned())
        })
    };
    Box::pin(host.wait(client, name, unmet)).await
}
