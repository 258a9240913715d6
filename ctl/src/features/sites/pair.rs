//! `site pair` and `site unpair`.

use std::fmt::Write as _;

use cluster_proto::v1::{self, sites_client::SitesClient};
use serde_json::json;
use tokio::time::Instant;

use super::args::SitePair;
use crate::client::Client;
use crate::client::config::ClientConfig;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::status::wait;
use crate::options::{ChangeArgs, Global};
use crate::output::{Report, confirm};
use crate::request::requester;

/// Pairs the two clusters, and waits until each has received the other's report.
pub(crate) async fn pair_sites(context: &Context, args: &SitePair) -> Result<Report, CliError> {
    Box::pin(pair_with(context, other_context(context, args)?, args)).await
}

/// Like [`pair_sites`], with a client for the other cluster in place of the one in `args`.
pub(crate) async fn pair_with(
    context: &Context,
    other_context: Context,
    args: &SitePair,
) -> Result<Report, CliError> {
    let own = describe(
        context,
        "this cluster",
        [&args.peers, &args.postgres, &args.networks],
    );
    let own = Box::pin(own).await?;
    let overrides = [
        &args.other_peers,
        &args.other_postgres,
        &args.other_networks,
    ];
    let other = Box::pin(describe(&other_context, "the other cluster", overrides)).await?;
    // The active site goes first, so that the slot exists when the passive one asks for it.
    let mut sites = [(context, &own, &other), (&other_context, &other, &own)];
    sites.sort_by_key(|(_, site, _)| site.is_passive);

    let pairing_id = format!("{:032x}", rand::random::<u128>());
    let request = |other: &v1::SiteDescription, dry_run| v1::PairSiteRequest {
        other: Some(other.clone()),
        pairing_id: pairing_id.clone(),
        by: requester(args.change.reason.as_deref()),
        dry_run,
    };
    let mut changes = Vec::new();
    for (context, site, other) in sites {
        let reply = Box::pin(send(context, request(other, true))).await;
        let reply = reply.map_err(|error| of_site(&site.cluster, error))?;
        changes.push((site.cluster.clone(), reply.changes));
    }
    if args.change.dry_run {
        return Ok(report(&changes, true, "Nothing was changed."));
    }

    let mut indexes = Vec::new();
    for (context, site, other) in sites {
        let reply = Box::pin(send(context, request(other, false))).await;
        let reply = reply.map_err(|error| incomplete(&site.cluster, error))?;
        indexes.push(reply.applied_index);
    }
    let deadline = Instant::now() + args.timeout;
    for ((context, site, _), index) in sites.into_iter().zip(indexes) {
        let left = deadline.saturating_duration_since(Instant::now());
        let received = wait::until(context, left, |status| missing_report(status, index));
        let received = Box::pin(received).await;
        received.map_err(|error| incomplete(&site.cluster, error))?;
    }
    let (active, passive) = (&sites[0].1.cluster, &sites[1].1.cluster);
    let text = format!("{active} and {passive} are paired, and each has the other's report.");
    Ok(report(&changes, false, &text))
}

/// Makes this cluster forget the other site, which may no longer exist.
pub(super) async fn unpair(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    if !change.dry_run {
        confirm::require_terminal(context.global.yes, "site unpair")?;
    }
    let cluster = context.status().await?.cluster;
    let consequence = "Unpaired sites do not fence each other, and the passive one can no longer \
                       replicate unless the active one has its own access rules and slot for it.";
    if !change.dry_run && !context.global.yes {
        confirm::prompt(&format!("Unpair {cluster}. {consequence}"))?;
    }
    let message = v1::UnpairSiteRequest {
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
    };
    let call = SitesClient::unpair_site;
    let reply = context.client.change(None, message, call).await?;
    let text = if change.dry_run {
        format!("{consequence} Nothing was changed.")
    } else {
        format!("{cluster} is not paired. Unpair the other site too, if it still exists.")
    };
    context.write(&report(&[(cluster, reply.changes)], change.dry_run, &text))
}

/// The context of the other cluster. It never uses this cluster's token.
pub(crate) fn other_context(context: &Context, args: &SitePair) -> Result<Context, CliError> {
    let global = Global {
        endpoints: args.other_endpoints.clone(),
        token_file: Some(args.other_token_file.clone()),
        tls_ca: (args.other_tls_ca.clone()).or_else(|| context.global.tls_ca.clone()),
        ..context.global.clone()
    };
    let config = ClientConfig::load(&global);
    Ok(Context {
        client: Client::new(config.map_err(|error| of_site("the other cluster", error))?),
        global,
        paint: context.paint,
    })
}

/// Fetches a cluster's description, and replaces each list of addresses that was given.
async fn describe(
    context: &Context,
    label: &str,
    overrides: [&Vec<String>; 3],
) -> Result<v1::SiteDescription, CliError> {
    let call = SitesClient::describe_site;
    let site = context
        .client
        .change(None, v1::DescribeSiteRequest {}, call);
    let mut site = site.await.map_err(|error| of_site(label, error))?;
    let lists = [&mut site.peers, &mut site.postgres, &mut site.networks];
    let names = ["peers", "postgres", "networks"];
    for ((list, name), given) in lists.into_iter().zip(names).zip(overrides) {
        if !given.is_empty() {
            list.clone_from(given);
            site.overridden.push(name.to_owned());
        }
    }
    Ok(site)
}

async fn send(
    context: &Context,
    message: v1::PairSiteRequest,
) -> Result<v1::SitePairingReply, CliError> {
    let call = SitesClient::pair_site;
    context.client.change(None, message, call).await
}

/// What a site lacks until it has a report under the pairing that was applied at `index`.
fn missing_report(status: &v1::Status, index: u64) -> Vec<String> {
    let other = status.site.as_ref().and_then(|site| site.other.as_ref());
    match other.filter(|_| status.applied_index >= index) {
        Some(other) if other.is_reachable() => Vec::new(),
        Some(other) => {
            let cause = other.error.as_deref().unwrap_or("no answer yet");
            vec![format!("a report of {}: {cause}", other.cluster)]
        }
        None => vec!["the pairing to be applied".to_owned()],
    }
}

fn of_site(name: &str, error: CliError) -> CliError {
    CliError::new(error.kind, format!("{name}: {}", error.message))
}

/// An error after the first change.
fn incomplete(name: &str, error: CliError) -> CliError {
    let kind = match error.kind {
        ExitKind::TimedOut => ExitKind::TimedOut,
        _ => ExitKind::Failed,
    };
    let advice = "the pairing may be incomplete; fix the cause and repeat the command";
    CliError::new(kind, format!("{name}: {}; {advice}", error.message))
}

/// Renders the changes of each cluster.
fn report(sites: &[(String, Vec<String>)], is_dry_run: bool, conclusion: &str) -> Report {
    let mut human = String::new();
    let mut rows = vec![vec!["cluster".to_owned(), "change".to_owned()]];
    for (cluster, changes) in sites {
        let suffix = if changes.is_empty() { " no change" } else { "" };
        let _ = writeln!(human, "{cluster}:{suffix}");
        for change in changes {
            let _ = writeln!(human, "  {change}");
            rows.push(vec![cluster.clone(), change.clone()]);
        }
    }
    let _ = writeln!(human, "{conclusion}");
    let sites: Vec<_> = sites
        .iter()
        .map(|(cluster, changes)| json!({ "cluster": cluster, "changes": changes }))
        .collect();
    let data = json!({ "dry_run": is_dry_run, "sites": sites });
    Report { human, data, rows }
}
