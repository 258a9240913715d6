//! Pauses the PgBouncer instances in `pgbouncer.addresses` during a switchover or a planned restart of
//! the primary, so that new clients and those of transaction pooling see only a delay.
//!
//! The old primary's daemon pauses the instances just before writes are stopped, and resumes them
//! once the request has ended and a primary accepts clients. Two safeguards keep an instance from
//! staying paused:
//! - A marker file exists from before the first PAUSE until every instance has acknowledged RESUME.
//!   A daemon that finds it at startup resumes them.
//! - Every new primary also resumes them, because the old primary's daemon may have stopped.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::lease::BootTime;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::{ClusterState, Epoch, PostgresStatus, RequestId};
use cluster_host::atomic_file::{self, Options};
use cluster_host::files::{self, if_exists};
use cluster_pooler::console::{Console, Session};
use cluster_pooler::driver::MAX_PAUSE;
use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::config::PgbouncerConfig;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::tasks::auxiliary;

/// The name of the marker file in the state directory.
const MARKER_FILE: &str = "pgbouncers-paused";
/// The timeout of one RESUME.
const RESUME_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between RESUME attempts.
const RESUME_RETRY_DELAY: Duration = Duration::from_millis(300);
/// An instance that has not responded for this long is assumed to have stopped; it is not paused
/// when it restarts.
const RESUME_DEADLINE: Duration = Duration::from_secs(600);
/// Time for a load balancer between PgBouncer and PostgreSQL to detect the new primary; the sample
/// configuration checks every 200 ms while a server is down. Clients resumed earlier would get an
/// error.
const LOAD_BALANCER_DELAY: Duration = Duration::from_millis(800);
/// Interval at which to check whether the primary accepts clients.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which to check whether a paused instance still has transactions.
const DRAIN_INTERVAL: Duration = Duration::from_millis(4);

/// The configured PgBouncer instances; cheap to clone. With none configured, every method returns
/// immediately.
#[derive(Clone, Default)]
pub struct ListedPoolers(Option<Arc<Inner>>);

struct Inner {
    /// One command at a time per instance, so that a late RESUME cannot follow the PAUSE of the
    /// next request.
    consoles: Vec<Mutex<(Address, Console)>>,
    pause_limit: Duration,
    /// Locked while the marker file and `active_pause` change, so that they stay consistent.
    marker: Mutex<PathBuf>,
    /// The request for which the instances are, or may be, paused.
    active_pause: watch::Sender<Option<ActivePause>>,
}

#[derive(Clone, Debug, PartialEq)]
struct ActivePause {
    request: RequestId,
    since: Instant,
    /// The epoch that a restart ends. The request may time out before the shutdown begins, so its
    /// end does not show that the primary is back. Unknown after a restart of the daemon, which
    /// also ends the shutdown action.
    ends: Option<Epoch>,
}

impl ActivePause {
    /// Whether the work that the instances were paused for has ended, and no other has begun.
    fn is_over(&self, state: &ClusterState) -> bool {
        has_ended(state, &self.request)
            && self.ends.is_none_or(|epoch| state.epoch() > epoch)
            && !is_planned_stop_in_progress(state)
    }
}

impl ListedPoolers {
    /// Sets up the configured instances. If an earlier daemon left them paused, they are resumed
    /// after [`Self::start`].
    ///
    /// # Errors
    /// An address is invalid or the marker file could not be read.
    pub fn open(
        config: Option<&PgbouncerConfig>,
        state_dir: &Path,
    ) -> anyhow::Result<ListedPoolers> {
        let Some(config) = config else {
            return Ok(ListedPoolers::default());
        };
        let consoles = config.addresses.iter().map(|address| {
            let address: Address = address.parse()?;
            let console = Console::over_tcp(&address, &config.user, config.password.as_ref());
            anyhow::Ok(Mutex::new((address, console)))
        });
        let marker = state_dir.join(MARKER_FILE);
        // A partially written marker names no known request, which also leads to a resume.
        let interrupted_pause = if_exists(files::read_lossy(&marker))?.map(|text| ActivePause {
            request: RequestId(text),
            since: Instant::now(),
            ends: None,
        });
        Ok(ListedPoolers(Some(Arc::new(Inner {
            consoles: consoles.collect::<Result<_, _>>()?,
            pause_limit: config.pause_limit,
            marker: Mutex::new(marker),
            active_pause: watch::Sender::new(interrupted_pause),
        }))))
    }

    /// How long a pause waits for transactions; `None` without a `[pgbouncer]` table.
    pub fn pause_limit(&self) -> Option<Duration> {
        self.0.as_ref().map(|inner| inner.pause_limit)
    }

    /// Pauses all instances, waiting at most the pause limit. A failure does not block the
    /// switchover; the sessions of that instance are terminated as they would be without PgBouncer.
    /// If the request `ends` an epoch, they stay paused until a later one has a primary.
    /// Returns the backends that clients keep as their sessions, which a pause does not free.
    pub async fn pause(&self, request: &RequestId, ends: Option<Epoch>) -> Vec<u32> {
        let Some(inner) = &self.0 else {
            return Vec::new();
        };
        let begin = Instant::now();
        let deadline = begin + inner.pause_limit;
        let pause = ActivePause {
            request: request.clone(),
            since: begin,
            ends,
        };
        // A stalled disk must not block the request.
        let written = timeout_at(deadline, inner.record_pause(pause)).await;
        if let Err(error) = written.unwrap_or_else(|_| Err(anyhow::anyhow!("timed out"))) {
            tracing::warn!(%error, "not pausing PgBouncer: could not write the pause marker file");
            return Vec::new();
        }
        let attempts = inner.consoles.iter().map(async |console| {
            let console = timeout_at(deadline, console.lock()).await.ok()?;
            let left = deadline.saturating_duration_since(Instant::now());
            let paused = console.1.run(left, async |session| {
                let pausing = tokio::try_join!(console.1.connect(), console.1.connect())?;
                Session::begin_pause(pausing.into()).await?;
                loop {
                    let backends = session.backends().await?;
                    if backends.transactions.is_empty() {
                        return Ok(backends.sessions);
                    }
                    sleep(DRAIN_INTERVAL).await;
                }
            });
            let warn = |error: &_| {
                tracing::warn!(pgbouncer = %console.0, %error, "could not pause PgBouncer");
            };
            paused.await.inspect_err(warn).ok()
        });
        let sessions = Vec::from_iter(join_all(attempts).await.into_iter().flatten());
        let (all, ms) = (inner.consoles.len(), begin.elapsed().as_millis());
        tracing::info!(%request, paused = sessions.len(), all, ms, "PgBouncers are paused");
        sessions.concat()
    }

    /// Spawns the tasks that resume the instances until shutdown.
    pub fn start(&self, local_status: watch::Receiver<Arc<LocalStatus>>, clock: fn() -> BootTime) {
        if let Some(inner) = self.0.clone() {
            let input = (inner, local_status);
            tokio::spawn(auxiliary(
                "resuming PgBouncer",
                input.clone(),
                move |(it, status)| async move { it.resume_when_ready(status, clock).await },
            ));
            tokio::spawn(auxiliary(
                "resuming PgBouncer",
                input,
                |(it, status)| async move { it.resume_as_primary(status).await },
            ));
        }
    }
}

impl Inner {
    async fn resume_when_ready(
        &self,
        local_status: watch::Receiver<Arc<LocalStatus>>,
        clock: fn() -> BootTime,
    ) {
        let mut held = self.active_pause.subscribe();
        loop {
            let Ok(active) = held
                .wait_for(Option::is_some)
                .await
                .map(|pause| pause.clone())
            else {
                return;
            };
            let Some(active) = active else { continue };
            let should_resume = || {
                let local_status = local_status.borrow().clone();
                active.since.elapsed() >= MAX_PAUSE
                    || active.is_over(&local_status.state)
                        && (local_status.has_open_primary(clock())
                            || local_status.state.settings.standby_cluster.is_some())
            };
            if !should_resume() {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let primary = primary_address(&local_status.borrow().state);
            let attempts = self.consoles.iter().map(async |console| {
                self.wait_for_route(console, primary.as_ref()).await;
                // Check again: another switchover may have started, or the new primary may have
                // failed.
                should_resume() && self.resume(console, &active).await
            });
            if join_all(attempts).await.into_iter().all(|is_done| is_done) {
                self.clear_pause(&active).await;
            }
        }
    }

    /// Waits until this instance would route clients to the primary: as soon as it points there
    /// directly, otherwise after the time that a load balancer needs.
    async fn wait_for_route(&self, console: &Mutex<(Address, Console)>, primary: Option<&Address>) {
        let direct_route = async {
            let primary = primary?;
            let session = console.lock().await.1.clone().connect().await.ok()?;
            while !session.points_to(primary).await.ok()? {
                sleep(POLL_INTERVAL).await;
            }
            Some(())
        };
        let begin = Instant::now();
        if !matches!(
            timeout(LOAD_BALANCER_DELAY, direct_route).await,
            Ok(Some(()))
        ) {
            sleep(LOAD_BALANCER_DELAY.saturating_sub(begin.elapsed())).await;
        }
    }

    /// After this member becomes primary, resumes any instances that the old primary left paused.
    /// Runs once per new epoch, and not merely because the daemon restarted.
    async fn resume_as_primary(&self, mut local_status: watch::Receiver<Arc<LocalStatus>>) {
        let mut handled_epoch = Epoch::NONE;
        let mut opened = None;
        loop {
            let latest = Arc::clone(&local_status.borrow_and_update());
            if handled_epoch == Epoch::NONE {
                handled_epoch = latest.state.epoch();
            }
            let new_epoch = own_open_epoch(&latest).filter(|epoch| *epoch > handled_epoch);
            opened = new_epoch.map(|epoch| match opened {
                Some((known, since)) if known == epoch => (epoch, since),
                _ => (epoch, Instant::now()),
            });
            if let Some((epoch, since)) = opened
                && !is_planned_stop_in_progress(&latest.state)
                && (self.resume_left_behind(&local_status).await
                    || since.elapsed() > RESUME_DEADLINE)
            {
                tracing::info!(
                    "finished checking for a PgBouncer pause left by the previous primary"
                );
                handled_epoch = epoch;
            }
            let retry = async {
                match opened {
                    Some(_) => sleep(RESUME_RETRY_DELAY).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = local_status.changed() => if changed.is_err() { return },
                () = retry => {}
            }
        }
    }

    /// Resumes the instances unless this member has paused them for its own request. Returns
    /// whether no RESUME failed.
    async fn resume_left_behind(&self, local_status: &watch::Receiver<Arc<LocalStatus>>) -> bool {
        let primary = primary_address(&local_status.borrow().state);
        let attempts = self.consoles.iter().map(async |console| {
            self.wait_for_route(console, primary.as_ref()).await;
            let console = console.lock().await;
            if self.active_pause.borrow().is_some() || is_planned_stop_in_progress(&local_status.borrow().state) {
                return true;
            }
            let result = console.1.run(RESUME_TIMEOUT, async |session| session.resume().await).await;
            if let Err(error) = &result {
                tracing::debug!(pgbouncer = %console.0, %error, "could not resume PgBouncer after the promotion; retrying");
            }
            result.is_ok()
        });
        join_all(attempts)
            .await
            .into_iter()
            .all(|is_resumed| is_resumed)
    }

    /// Retries RESUME. Returns true on success or after giving up, and false if the instance has
    /// since been paused for another request.
    async fn resume(&self, console: &Mutex<(Address, Console)>, active: &ActivePause) -> bool {
        let begin = Instant::now();
        let mut has_failed = false;
        loop {
            let console = console.lock().await;
            if self.active_pause.borrow().as_ref() != Some(active) {
                return false;
            }
            let pgbouncer = console.0.to_string();
            let error = match console
                .1
                .run(RESUME_TIMEOUT, async |session| session.resume().await)
                .await
            {
                Ok(()) => {
                    let ms = active.since.elapsed().as_millis();
                    tracing::info!(pgbouncer, ms, request = %active.request, "PgBouncer is resumed");
                    return true;
                }
                Err(error) => error,
            };
            if begin.elapsed() > RESUME_DEADLINE {
                tracing::error!(pgbouncer, %error, "could not resume PgBouncer; if it is running, issue RESUME manually");
                return true;
            }
            if !has_failed {
                tracing::warn!(pgbouncer, %error, "could not resume PgBouncer; retrying");
            }
            has_failed = true;
            drop(console);
            sleep(RESUME_RETRY_DELAY).await;
        }
    }

    async fn record_pause(&self, pause: ActivePause) -> anyhow::Result<()> {
        let path = self.marker.lock().await;
        let (marker, text) = (path.clone(), pause.request.to_string());
        let write = move || atomic_file::replace(&marker, text.as_bytes(), Options::default());
        tokio::task::spawn_blocking(write).await??;
        self.active_pause.send_replace(Some(pause));
        Ok(())
    }

    /// Removes the record of this pause, unless a newer request has replaced it.
    async fn clear_pause(&self, active: &ActivePause) {
        let path = self.marker.lock().await;
        if self.active_pause.borrow().as_ref() != Some(active) {
            return;
        }
        self.active_pause.send_replace(None);
        let marker = path.clone();
        let removed = tokio::task::spawn_blocking(move || fs::remove_file(marker)).await;
        if !matches!(removed, Ok(Ok(()))) {
            tracing::warn!("could not remove the PgBouncer pause marker file");
        }
    }
}

/// Returns the epoch in which this member is the primary, once it accepts clients.
fn own_open_epoch(local_status: &LocalStatus) -> Option<Epoch> {
    let epoch_state = local_status.state.granted()?;
    let is_open =
        matches!(&local_status.own.postgres, PostgresStatus::Primary(primary) if primary.is_open);
    (epoch_state.is_activated && epoch_state.holder == local_status.me && is_open)
        .then_some(epoch_state.epoch)
}

/// Whether a switchover, failover, demotion or restart of the primary is in progress. The primary
/// has paused the instances or is about to, and a RESUME now would send clients to a server that
/// rejects them.
fn is_planned_stop_in_progress(state: &ClusterState) -> bool {
    let mut open = state.open_requests().into_iter();
    // A restart reaches `Moving` only if its member is the primary.
    open.any(|request| request.kind.moves_primary() || matches!(request.step, Step::Moving { .. }))
        || state.site.stops_primary()
}

/// Whether the request has ended or is no longer in the cluster state.
fn has_ended(state: &ClusterState, request: &RequestId) -> bool {
    state
        .requests
        .get(request)
        .is_none_or(|stored| !stored.is_open())
}

fn primary_address(state: &ClusterState) -> Option<Address> {
    state
        .members
        .get(&state.granted()?.holder)?
        .addresses
        .postgres
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use cluster_core::{MemberName, Request, RequestKind};

    use super::*;

    fn pause_until_after(ends: Option<Epoch>) -> ActivePause {
        ActivePause {
            request: RequestId("ended".to_owned()),
            since: Instant::now(),
            ends,
        }
    }

    #[test]
    fn a_restart_keeps_the_pause_until_its_epoch_ends_even_if_its_request_has() {
        let state = ClusterState::default();
        assert!(pause_until_after(None).is_over(&state));
        assert!(!pause_until_after(Some(state.epoch())).is_over(&state));
    }

    #[test]
    fn only_a_restart_of_the_primary_prolongs_an_earlier_pause() -> anyhow::Result<()> {
        let member: MemberName = "m1".parse()?;
        let moving = Step::Moving { to: member.clone() };
        for (step, is_over) in [(Step::Accepted, true), (moving, false)] {
            let request = Request {
                id: RequestId("restart".to_owned()),
                kind: RequestKind::Restart {
                    member: member.clone(),
                },
                by: "test".to_owned(),
                at_unix_ms: 0,
                index: 1,
                step,
                limit_ms: None,
            };
            let mut state = ClusterState::default();
            state.requests.insert(request.id.clone(), request);
            assert_eq!(pause_until_after(None).is_over(&state), is_over);
        }
        Ok(())
    }

    #[tokio::test]
    async fn clearing_an_old_pause_keeps_the_marker_of_a_newer_one() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let marker = directory.path().join(MARKER_FILE);
        let inner = Inner {
            consoles: Vec::new(),
            pause_limit: MAX_PAUSE,
            marker: Mutex::new(marker.clone()),
            active_pause: watch::Sender::new(None),
        };
        let [old, new] = ["old", "new"].map(|id| ActivePause {
            request: RequestId(id.to_owned()),
            since: Instant::now(),
            ends: None,
        });
        inner.record_pause(old.clone()).await?;
        inner.record_pause(new.clone()).await?;
        inner.clear_pause(&old).await;
        assert_eq!(fs::read_to_string(&marker)?, "new");
        inner.clear_pause(&new).await;
        assert!(!marker.exists());
        Ok(())
    }
}
