//! Polls the paired site. Every member does, so that a new Raft leader already has a report.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::Lsn;
use cluster_core::features::sites::state::{Pairing, SiteReport};
use cluster_host::clock::now_unix_ms;
use clusterd_guard::mutants::{self, Mutant};
use tokio::sync::watch;

use crate::features::sites::link::{PollError, SiteClient};
use crate::features::sites::other_site::{OtherSite, ReceivedSiteReport};
use crate::fencing::host_clock::now;
use crate::reconcile::backend::Backend;
use crate::sys::timers;

/// Interval while neither site changes its role.
const NORMAL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval while either site changes its role.
const FAST_INTERVAL: Duration = Duration::from_millis(20);
/// The same after a failed poll.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The last logged state: reachable, or unreachable with this kind of error.
type Logged = Option<Result<(), Discriminant<PollError>>>;

impl Backend {
    /// Whether the paired site is reachable and reports a change of its role.
    pub fn is_other_site_changing_role(&self) -> bool {
        let applied = self.store.state();
        let other = self.other_site.borrow();
        other.is_changing_role(&applied.state, now())
    }

    /// Whether this site or the paired one is changing its role.
    pub(crate) fn is_any_site_changing_role(&self) -> bool {
        self.store.state().state.site.is_changing_role() || self.is_other_site_changing_role()
    }

    /// Polls whichever site this cluster is paired with, until `shutdown`.
    pub async fn poll_other_site(self: Arc<Self>, mut shutdown: watch::Receiver<bool>) {
        let mut applied = self.store.watch();
        loop {
            let pairing = applied.borrow_and_update().state.site.pairing.clone();
            self.other_site.send_replace(Arc::default());
            let changed = async {
                let changed = applied.wait_for(|applied| applied.state.site.pairing != pairing);
                changed.await.is_ok()
            };
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                is_running = changed => if !is_running { return },
                () = Box::pin(self.poll_forever(pairing.clone())) => {}
            }
        }
    }

    async fn poll_forever(&self, pairing: Option<Pairing>) {
        let Some(pairing) = pairing else {
            return std::future::pending().await;
        };
        let mut client = SiteClient::new(&self.peers, pairing.clone());
        let mut other = OtherSite {
            pairing: Some(pairing.clone()),
            ..OtherSite::default()
        };
        let mut logged: Logged = None;
        loop {
            let asked_at = now();
            match client.fetch().await {
                Ok(mut report) => {
                    if mutants::is_on(Mutant::FinalPositionNotChecked) {
                        falsify_positions(&mut report);
                    }
                    let received = ReceivedSiteReport {
                        report,
                        asked_at,
                        at_unix_ms: now_unix_ms(),
                    };
                    other.receive(&self.store.state().state, received);
                }
                Err(error) => other.error = Some(error),
            }
            other.weakness = client.weakness();
            log_change(&pairing, &other, &mut logged);
            self.other_site.send_replace(Arc::new(other.clone()));
            if let Some(key) = client.new_key() {
                self.follow_site_key(&pairing, key).await;
            }
            self.wait_for_next_poll(other.error.is_some()).await;
        }
    }

    async fn wait_for_next_poll(&self, has_failed: bool) {
        if self.is_any_site_changing_role() {
            let delay = if has_failed {
                RETRY_DELAY
            } else {
                FAST_INTERVAL
            };
            return tokio::time::sleep(delay).await;
        }
        let mut applied = self.store.watch();
        let begun = async {
            let begun = applied.wait_for(|applied| applied.state.site.is_changing_role());
            begun.await.is_ok()
        };
        tokio::select! {
            true = begun => {}
            () = timers::sleep(NORMAL_INTERVAL) => {}
        }
    }
}

/// For a mutant: makes every comparison with the final WAL position succeed.
fn falsify_positions(report: &mut SiteReport) {
    if let Some(offer) = &mut report.offer {
        offer.end.lsn = Lsn(0);
    } else if let (true, Some(end)) = (report.is_passive, &mut report.end) {
        end.lsn = Lsn(u64::MAX);
    }
}

/// Logs a change of the contact. A failed poll is not one while the last report is still recent.
fn log_change(pairing: &Pairing, other: &OtherSite, logged: &mut Logged) {
    let error = other.error.as_ref();
    let error = error.filter(|_| other.recent(now()).is_none());
    let state = error.map_or(Ok(()), |error| Err(discriminant(error)));
    if logged.replace(state) == Some(state) {
        return;
    }
    let site = pairing.other_name.as_str();
    match error {
        None => tracing::info!(site, "the paired site is reachable"),
        Some(error) => tracing::warn!(
            site,
            %error,
            "the paired site is unreachable; {}",
            error.remedy()
        ),
    }
}
