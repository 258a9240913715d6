//! Runs keepalived for the addresses that lead straight to PostgreSQL, and passes it the claims to all.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::endpoint::state::setting::{AddressKind, Endpoint};
use cluster_core::features::endpoint::state::{AddressesReport, ClientPorts};
use cluster_pooler::services::{self, Request, claim_file, runs_keepalived};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::announcements::Announcements;
use super::claims::{Claim, Claims, Facts};
use super::previous_clients::{self, Listeners, PreviousClients};
use super::services::Services;
use super::{EndpointTasks, connections};
use crate::features::endpoint::status::working_others;

const TICK: Duration = Duration::from_secs(1);
/// A fault is reported once it has lasted this long, which a move or a restart does not.
const GRACE: Duration = Duration::from_secs(10);
const REMEDY: &str = "see `journalctl -u 'clusterd-vip@*'` on the database hosts; clusterd restarts keepalived by itself, and no other program may assign the address";

/// The results of the steps that can take long, which a claim must not wait for.
#[derive(Default)]
struct Units {
    /// The setting that was last applied, with a note or the error.
    applied: Option<(Endpoint, Result<Option<String>, String>)>,
    clients: Vec<ClientPorts>,
}

/// The virtual IP addresses that this host has.
pub(super) fn held(endpoint: &Endpoint) -> io::Result<BTreeSet<AddressKind>> {
    let interfaces = services::interfaces()?;
    let held = endpoint
        .vips()
        .filter(|(_, vip)| interfaces.iter().any(|(_, network)| network.addr() == *vip));
    Ok(held.map(|(kind, _)| kind).collect())
}

/// The claim files are in memory, so using them does not block.
fn is_started() -> bool {
    AddressKind::DIRECT
        .iter()
        .any(|kind| claim_file(*kind).exists())
}

fn pass_claim(kind: AddressKind, claim: Claim) -> Result<(), String> {
    write_claim(kind, claim)
        .map_err(|error| format!("could not write {}: {error}", claim_file(kind).display()))
}

/// Overwrites the file in place, because keepalived would read an empty one as a claim.
fn write_claim(kind: AddressKind, claim: Claim) -> io::Result<()> {
    let (file, text) = (claim_file(kind), format!("{:4}\n", claim.priority()));
    if std::fs::read_to_string(&file)? != text {
        OpenOptions::new()
            .write(true)
            .open(file)?
            .write_all(text.as_bytes())?;
        tracing::info!(
            address = kind.as_str(),
            ?claim,
            "changed the claim to an address"
        );
    }
    Ok(())
}

/// Sends a request that nothing waits for.
fn send_in_background(request: Request, purpose: &'static str) {
    tokio::spawn(async move {
        if let Err(error) = request.send().await {
            tracing::warn!(error, "could not {purpose}");
        }
    });
}

/// When to restart each keepalived that does not follow its claim. It may hang, or not know that the
/// host has the address.
#[derive(Default)]
struct Restarts(BTreeMap<AddressKind, Instant>);

impl Restarts {
    /// Passes the claim on, and fails until keepalived has followed it.
    fn apply(
        &mut self,
        endpoint: &Endpoint,
        kind: AddressKind,
        claim: Claim,
        facts: &Facts,
    ) -> Result<(), String> {
        let (due, now) = (self.0.remove(&kind), Instant::now());
        let Some(vip) = endpoint.address(kind).vip else {
            return Ok(());
        };
        pass_claim(kind, claim)?;
        let problem = match (claim != Claim::Release, facts.held.contains(&kind)) {
            _ if !runs_keepalived(kind) => {
                return Err(format!("keepalived is not running for {vip}"));
            }
            (true, false) => format!("this host should have {vip}, but does not"),
            (false, true) => format!("this host has {vip}, but should not"),
            (true, true) | (false, false) => return Ok(()),
        };
        let is_due = due.is_some_and(|due| due <= now);
        if is_due {
            tracing::warn!(problem, "restarting keepalived");
            send_in_background(Request::Restart(kind), "restart keepalived");
        }
        // A busy host can be slow to take an address, and a restart would delay that further.
        let patience = if claim == Claim::Release {
            GRACE / 3
        } else {
            GRACE
        };
        self.0
            .insert(kind, due.filter(|_| !is_due).unwrap_or(now + patience));
        Err(problem)
    }
}

impl EndpointTasks {
    /// Follows the setting `endpoint` until the status is no longer published.
    pub(super) async fn maintain_addresses(self: Arc<Self>) {
        if self
            .status
            .clone()
            .wait_for(|it| self.knows_setting(it))
            .await
            .is_err()
        {
            return;
        }
        let units = watch::Sender::default();
        tokio::select! {
            () = Box::pin(self.follow_roles(&units)) => {}
            () = Box::pin(self.maintain_units(&units)) => {}
            () = Box::pin(self.list_clients(&units)) => {}
        }
    }

    fn listeners(&self, endpoint: &Endpoint) -> Listeners {
        let port = |kind| match kind {
            AddressKind::Pooler => endpoint.port,
            AddressKind::Primary | AddressKind::Read => self.postgres.options().port,
        };
        endpoint
            .vips()
            .map(|(kind, vip)| (kind, SocketAddr::new(vip, port(kind))))
            .collect()
    }

    async fn follow_roles(&self, units: &watch::Sender<Units>) {
        let (mut updates, mut failing_since, mut is_checked) = (self.status.clone(), None, false);
        let (mut restarts, mut announcements) = (Restarts::default(), Announcements::default());
        let (mut claims, mut previous) = (Claims::default(), PreviousClients::default());
        while !matches!(timeout(TICK / 2, updates.changed()).await, Ok(Err(_))) {
            let endpoint = self.setting();
            let was_checked = std::mem::replace(
                &mut is_checked,
                endpoint
                    .iter()
                    .any(|it| it.has_direct_address() || it.pooler_vip().is_some()),
            );
            match (was_checked, is_checked) {
                (false, true) => self.findings.require_check(Code::EndpointAddresses, GRACE),
                (true, false) => self.findings.withdraw_check(Code::EndpointAddresses),
                _ => {}
            }
            let Some(endpoint) = endpoint else {
                self.findings
                    .set_addresses(is_started().then(AddressesReport::default));
                continue;
            };
            // The check becomes unknown if this keeps failing.
            let Ok(held) = held(&endpoint) else { continue };
            let (status, is_leaving) = (self.latest(), *self.leaving.borrow());
            let facts = Facts {
                status: &status,
                lease: self.lease.as_ref(),
                held: &held,
                is_leaving,
            };
            let serves_reads = runs_keepalived(AddressKind::Read) && claims.serves_reads(&facts);
            let primary = restarts.apply(
                &endpoint,
                AddressKind::Primary,
                claims.primary(&facts),
                &facts,
            );
            let read = claims.read(&facts, serves_reads);
            let followed = primary.and(restarts.apply(&endpoint, AddressKind::Read, read, &facts));
            // The pooler's own check decides whether this host is fit, so its claim is only a priority.
            let pooler = claims.shared(AddressKind::Pooler, &facts);
            let followed = followed.and(match claim_file(AddressKind::Pooler).exists() {
                true => pass_claim(AddressKind::Pooler, pooler),
                false => Ok(()),
            });
            let (units, listeners) = (units.borrow(), self.listeners(&endpoint));
            for request in previous.requests(&status, &listeners, &held, &units.clients) {
                send_in_background(
                    request,
                    "reset the connections to the previous holder of an address",
                );
            }
            let now = self.lease.now();
            let is_in_contact = working_others(&status, now).is_some();
            let due = announcements.due(&held, is_in_contact, &status.times, now);
            for (_, vip) in endpoint.vips().filter(|(kind, _)| due.contains(kind)) {
                send_in_background(Request::Announce(vip), "announce an address");
            }
            let applied = units
                .applied
                .as_ref()
                .filter(|(setting, _)| *setting == endpoint);
            let result =
                applied.map(|(_, result)| result.clone().and_then(|note| followed.map(|()| note)));
            if is_checked {
                self.record_check(result.as_ref(), &mut failing_since);
            }
            self.findings.set_addresses(Some(AddressesReport {
                verified: matches!(result, Some(Ok(_))).then(|| endpoint.to_string()),
                held,
                serves_reads,
                clients: units.clients.clone(),
                notes: result.and_then(Result::ok).flatten().into_iter().collect(),
            }));
        }
    }

    fn record_check<T>(
        &self,
        result: Option<&Result<T, String>>,
        failing_since: &mut Option<Instant>,
    ) {
        *failing_since =
            matches!(result, Some(Err(_))).then(|| failing_since.unwrap_or_else(Instant::now));
        let check = match result {
            Some(Ok(_)) => CheckResult::Passed,
            Some(Err(text)) if failing_since.is_some_and(|since| since.elapsed() > GRACE) => {
                CheckResult::failed(text, REMEDY)
            }
            Some(Err(_)) | None => return,
        };
        self.findings
            .set_check(Code::EndpointAddresses, Some(check));
    }

    async fn maintain_units(&self, units: &watch::Sender<Units>) {
        let mut services = Services::default();
        loop {
            let endpoint = self.setting();
            let result = self
                .run_keepalived(&endpoint.clone().unwrap_or_default(), &mut services)
                .await;
            let applied = match endpoint {
                Some(endpoint) => {
                    let names = self.check_names(&self.latest(), &endpoint).await;
                    Some((endpoint, result.and(names)))
                }
                None => None,
            };
            units.send_modify(|units| units.applied = applied);
            sleep(TICK).await;
        }
    }

    async fn run_keepalived(
        &self,
        endpoint: &Endpoint,
        services: &mut Services,
    ) -> Result<(), String> {
        let mut wanted = Vec::new();
        for kind in AddressKind::DIRECT {
            if let Some(address) = endpoint.address(kind).vip {
                wanted.push((kind, self.vip(&self.latest(), address).await?));
            }
        }
        if wanted.is_empty() && !is_started() {
            return Ok(());
        }
        let is_down = wanted
            .iter()
            .any(|(kind, _)| !runs_keepalived(*kind) || !claim_file(*kind).exists());
        services
            .request(Request::Addresses(wanted), is_down.then_some(TICK))
            .await;
        services.outcome()
    }

    async fn list_clients(&self, units: &watch::Sender<Units>) {
        loop {
            let endpoint = self.setting().unwrap_or_default();
            let is_holder =
                endpoint.vips().next().is_some() && held(&endpoint).is_ok_and(|it| !it.is_empty());
            let had_clients = !units.borrow().clients.is_empty();
            if (is_holder || had_clients)
                && let Ok(all) = connections::list().await
            {
                let clients = previous_clients::own(&self.listeners(&endpoint), &all);
                units.send_modify(|units| units.clients = clients);
            }
            sleep(TICK / 2).await;
        }
    }
}
