//! The new passive site that `handoff protect` optionally pairs with.

use std::time::Duration;

use crate::context::Context;
use crate::exit::CliError;
use crate::features::sites::args::SitePair;
use crate::features::sites::args::handoff::Protect;
use crate::features::sites::pair::pair_sites;
use crate::options::ChangeArgs;
use crate::output::Report;

/// How long each site may take to receive the other's report.
const PAIRING_TIMEOUT: Duration = Duration::from_secs(30);

/// Pairs this site with the standby cluster that `args` name, as `site pair` does. `None` if they
/// name none.
pub(super) async fn pair(
    context: &Context,
    args: &Protect,
    dry_run: bool,
) -> Result<Option<Report>, CliError> {
    let Some(token_file) = &args.other_token_file else {
        return Ok(None);
    };
    let pair = SitePair {
        other_endpoints: args.other_endpoints.clone(),
        other_token_file: token_file.clone(),
        other_tls_ca: args.other_tls_ca.clone(),
        peers: Vec::new(),
        postgres: Vec::new(),
        networks: Vec::new(),
        other_peers: Vec::new(),
        other_postgres: Vec::new(),
        other_networks: Vec::new(),
        timeout: PAIRING_TIMEOUT,
        change: ChangeArgs {
            dry_run,
            reason: args.step.change.reason.clone(),
        },
    };
    Box::pin(pair_sites(context, &pair)).await.map(Some)
}

/// Adds the result of the pairing to that of the step.
pub(super) fn with_pairing(mut step: Report, pairing: Option<Report>) -> Report {
    if let Some(pairing) = pairing {
        step.human.push_str(&pairing.human);
        step.data["pairing"] = pairing.data;
    }
    step
}
