//! Writes the configuration and waits until the server has reloaded it, with or without SQL.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::options::{ConfigInputs, Gate};
use crate::server::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, Sessions, durable_file, limits, sql};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Sessions {
    /// When the server last read its configuration files, in Unix microseconds.
    pub(crate) async fn config_loaded(&self) -> Result<i64, Error> {
        let row = self
            .query_one(limits::STATEMENT, sql::CONFIG_LOADED, &[])
            .await?;
        Ok(row.get(0))
    }
}

impl Postgres {
    /// Requests a reload and waits for a load time later than `before`. The caller holds the change
    /// lock, so another reload cannot be mistaken for this one.
    ///
    /// The postmaster reloads before any of its children, so a newer load time in our session
    /// proves that `pg_hba.conf` is in effect too.
    pub(crate) async fn reload_after(&self, before: i64) -> Result<(), Error> {
        let limit = limits::STATEMENT;
        let session = self.sessions().shared().await?;
        self.supervisor().reload().await?;
        let begin = Instant::now();
        loop {
            let row = session.query_one(limit, sql::CONFIG_LOADED, &[]).await?;
            if row.get::<_, i64>(0) > before {
                return Ok(());
            }
            limits::check(begin, limit, "reloading")?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes the files and, if the server runs, reloads them.
    pub async fn apply_config(&self, inputs: &ConfigInputs) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.apply_config_locked(inputs).await
    }

    pub(crate) async fn apply_config_locked(&self, inputs: &ConfigInputs) -> Result<(), Error> {
        // Clients are not admitted until the server has reloaded the file. After a failure the flag
        // stays set, because it is unknown what the server has read.
        if inputs.gate == Gate::Open && self.config().inputs().gate == Gate::Closed {
            self.inner.is_opening.store(true, Ordering::Release);
        }
        if inputs.upstream != self.config().inputs().upstream {
            *self.inner.upstream_loaded.lock() = None;
        }
        let (postgres, wanted) = (self.clone(), inputs.clone());
        let writing = durable_file::blocking(move || postgres.config().write(&wanted));
        let (written, process) = tokio::join!(writing, self.postmaster().process());
        written??;
        if let ServerProcess::Running { pid, .. } = process? {
            if inputs.gate == Gate::Closed
                && let Err(error) = self.hold_connections().await
            {
                tracing::debug!(%error, "could not hold new connections");
            }
            let reloaded = self.reload_with_sql(inputs).await;
            let is_unverified = reloaded.is_err();
            match reloaded.map_err(|error| self.sessions().explain_timeout(pid, error)) {
                Err(error) if error.is_refusal() || error.is_disconnect() => {
                    self.reload_without_sql(pid).await?
                }
                reloaded => reloaded?,
            }
            if self.is_opening() && inputs.gate == Gate::Open {
                self.accept_connections().await?;
            }
            self.inner
                .is_reload_unverified
                .store(is_unverified, Ordering::Release);
            // Only `detach` can establish that there is no upstream any more.
            if inputs.upstream.is_some() {
                self.note_upstream_loaded(pid);
            }
        }
        self.inner.is_opening.store(false, Ordering::Release);
        Ok(())
    }

    /// Records that this postmaster uses the configured upstream, or lack of one.
    pub(crate) fn note_upstream_loaded(&self, postmaster: i32) {
        *self.inner.upstream_loaded.lock() = Some((postmaster, Instant::now()));
    }

    /// When that was recorded, unless the upstream has changed since.
    pub(crate) fn upstream_loaded_at(&self, postmaster: i32) -> Option<Instant> {
        let (pid, at) = (*self.inner.upstream_loaded.lock())?;
        (pid == postmaster).then_some(at)
    }

    /// Whether `pg_hba.conf` admits clients but the server may not have reloaded it yet.
    pub(crate) fn is_opening(&self) -> bool {
        self.inner.is_opening.load(Ordering::Acquire)
    }

    async fn reload_with_sql(&self, inputs: &ConfigInputs) -> Result<(), Error> {
        let before = self.sessions().config_loaded().await?;
        self.revert_invalid_access_lines(inputs).await?;
        self.reload_after(before).await
    }

    /// The postmaster rereads its files and signals its children before it sleeps again.
    async fn reload_without_sql(&self, postmaster: i32) -> Result<(), Error> {
        let limit = limits::STATEMENT;
        self.supervisor().reload().await?;
        let begin = Instant::now();
        while !processes::has_handled_sighup(postmaster) {
            limits::check(begin, limit, "reloading")?;
            if !matches!(
                self.postmaster().process().await?,
                ServerProcess::Running { .. }
            ) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Repeats a reload that was done without SQL, so that its hba lines are validated.
    ///
    /// # Errors
    /// The reload failed.
    pub async fn verify_reload(&self) -> Result<(), Error> {
        if self.inner.is_reload_unverified.load(Ordering::Acquire) {
            self.edit_config(|_| {}).await?;
        }
        Ok(())
    }
}
