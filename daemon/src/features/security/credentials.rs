//! Checks the logins between members and rotates their passwords.
//!
//! Standbys test the logins, because an established stream hides a broken one until a failover.
//! The primary restores privileges at any time. It sets passwords only on a reload or when every
//! standby is locked out, so that it does not undo an operator's `ALTER ROLE`.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::base::postgres::{Primary, Sender};
use cluster_core::{Epoch, PostgresStatus};
use cluster_host::error_chain;
use cluster_postgres::{Error, Upstream};
use tokio::time::Instant;

use super::passwords;
use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const REMEDY: &str = "make sure that the upstream is reachable and that all members have the same \
                      password in their configuration, then run `clusterctl reload`";
const SITE_REMEDY: &str = "make sure that the upstream is reachable, that its certificate is trusted \
                           and that the members of both sites have the same password in their \
                           configuration, then run `clusterctl reload` at the active site and here";

const TICK: Duration = Duration::from_secs(1);
/// How often the roles are read from the catalogs while nothing fails.
const CATALOG_INTERVAL: Duration = Duration::from_secs(3);
/// How often working logins are tested while nothing changes. Each test starts a process.
const RECHECK: Duration = Duration::from_secs(25);
/// The same for the rewind role. It takes the same path, and a change of the role triggers a test.
const REWIND_RECHECK: Duration = Duration::from_secs(600);
/// How often failing logins are tested.
const RETRY: Duration = Duration::from_secs(2);

/// The state of the login tests against one upstream.
struct Logins {
    upstream: Upstream,
    /// The roles' fingerprint and whether WAL was streaming; a change triggers a test.
    conditions: (Option<String>, bool),
    due: Instant,
    rewind_due: Instant,
    has_failed: bool,
}

impl BackgroundTasks {
    /// On a standby: maintains the checks `replication-login` and `rewind-login`.
    pub(crate) async fn check_logins(self) {
        self.findings.require_check(Code::ReplicationLogin, RECHECK);
        let mut tick = interval(TICK);
        let mut state: Option<Logins> = None;
        let mut read_at = Instant::now();
        loop {
            tick.tick().await;
            let target = self.login_target();
            let upstream = target.as_ref().map(|(upstream, _)| upstream);
            if state
                .take_if(|logins| Some(&logins.upstream) != upstream)
                .is_some()
            {
                self.findings.set_check(Code::ReplicationLogin, None);
                self.findings.set_check(Code::RewindLogin, None);
            }
            if target.is_none() {
                if self.needs_no_login() {
                    self.findings.set_check(Code::ReplicationLogin, None);
                } else {
                    self.findings.forget_check(Code::ReplicationLogin);
                }
            }
            let Some((upstream, is_streaming)) = target.filter(|_| !self.is_primary_moving())
            else {
                continue;
            };
            let is_quiet = state.as_ref().is_some_and(|logins| {
                logins.conditions.1 == is_streaming && logins.due > Instant::now()
            });
            if is_quiet && read_at.elapsed() < CATALOG_INTERVAL {
                continue;
            }
            read_at = Instant::now();
            let conditions = (self.postgres.roles().fingerprint().await.ok(), is_streaming);
            let logins = state.get_or_insert_with(|| Logins {
                upstream,
                conditions: conditions.clone(),
                due: Instant::now(),
                rewind_due: Instant::now(),
                has_failed: false,
            });
            if logins.conditions != conditions || logins.due <= Instant::now() {
                if logins.conditions != conditions || logins.has_failed {
                    logins.rewind_due = Instant::now();
                }
                logins.conditions = conditions;
                self.test_logins(logins).await;
            }
        }
    }

    /// Whether this server works without an upstream from clusterd, as opposed to having none yet.
    fn needs_no_login(&self) -> bool {
        match &*self.postgres_status.borrow() {
            PostgresStatus::Standby(standby) => {
                standby.is_streaming() || standby.archive_silent_for_ms.is_some()
            }
            other => matches!(other, PostgresStatus::Primary(_)),
        }
    }

    /// The upstream of this standby, and whether WAL is streaming from it.
    fn login_target(&self) -> Option<(Upstream, bool)> {
        let PostgresStatus::Standby(standby) = &*self.postgres_status.borrow() else {
            return None;
        };
        let is_streaming = standby.is_streaming();
        let upstream = self.postgres.config().inputs().upstream?;
        (!upstream.is_forward && !upstream.only_named).then_some((upstream, is_streaming))
    }

    async fn test_logins(&self, logins: &mut Logins) {
        let upstream = &logins.upstream;
        let replication = self
            .postgres
            .remote()
            .check_replication_login(upstream)
            .await;
        let is_reachable = replication.is_ok();
        let mut results = vec![(Code::ReplicationLogin, "replication", replication)];
        let state = Arc::clone(&self.state.borrow().state);
        let is_passive = state.settings.standby_cluster.is_some();
        let remedy = if is_passive { SITE_REMEDY } else { REMEDY };
        // Only a paired source is known to admit the rewind role. After a site switchover, this
        // site's password would replace the other's.
        if is_passive && (state.site.pairing.is_none() || !is_reachable) {
            self.findings.set_check(Code::RewindLogin, None);
            logins.rewind_due = Instant::now();
        } else if logins.rewind_due <= Instant::now() {
            logins.rewind_due = Instant::now() + REWIND_RECHECK;
            let rewind = self.postgres.remote().check_rewind_login(upstream).await;
            results.push((Code::RewindLogin, "pg_rewind", rewind.map(drop)));
        }
        let has_failed = results.iter().any(|(_, _, result)| result.is_err());
        if has_failed && Box::pin(passwords::follow(&self.secrets, &self.postgres, upstream)).await
        {
            (logins.due, logins.rewind_due) = (Instant::now(), Instant::now());
            return;
        }
        for (name, purpose, result) in results {
            let cause = match result {
                Ok(()) => {
                    self.findings.set_check(name, Some(CheckResult::Passed));
                    continue;
                }
                // One failure may be a restart or a reload in progress.
                Err(_) if !logins.has_failed => continue,
                Err(Error::SourceUnreachable { why }) => why,
                Err(error) => error_chain(&error),
            };
            let message = format!(
                "cannot log in to {} for {purpose}: {cause}",
                upstream.member
            );
            self.findings
                .set_check(name, Some(CheckResult::failed(message, remedy)));
        }
        logins.due = Instant::now()
            + match (has_failed, logins.has_failed) {
                (false, _) => RECHECK,
                (true, false) => Duration::ZERO,
                (true, true) => RETRY,
            };
        logins.has_failed = has_failed;
    }

    /// On the primary: keeps the members' roles and their database usable.
    pub(crate) async fn maintain_roles(mut self) {
        // A daemon that starts next to a running primary was reloaded, perhaps with new passwords.
        let first = self.postgres_status.wait_for(|seen| {
            !matches!(
                seen,
                PostgresStatus::Unknown { .. } | PostgresStatus::Unresponsive { .. }
            )
        });
        let mut sets_passwords = first
            .await
            .is_ok_and(|seen| matches!(*seen, PostgresStatus::Primary(_)));
        let mut unlocked_in = Epoch::NONE;
        let mut last_error = None;
        let mut repaired: Option<(Epoch, Instant)> = None;
        let mut tick = interval(TICK);
        loop {
            tick.tick().await;
            let seen = self.postgres_status.borrow().clone();
            let PostgresStatus::Primary(primary) = seen else {
                sets_passwords &= !matches!(seen, PostgresStatus::Standby(_));
                continue;
            };
            let Some(epoch) = self.writable_epoch() else {
                continue;
            };
            if unlocked_in < epoch && self.are_standbys_locked_out(&primary) {
                tracing::warn!("no standby can log in; applying the configured passwords");
                (unlocked_in, sets_passwords) = (epoch, true);
            }
            let is_recent =
                repaired.is_some_and(|(of, at)| of == epoch && at.elapsed() < CATALOG_INTERVAL);
            if is_recent && !sets_passwords {
                continue;
            }
            let error = self.repair_roles(&mut sets_passwords).await.err();
            repaired = error.is_none().then(|| (epoch, Instant::now()));
            let error = error.map(|error| error.server_message());
            if error.is_some() && error != last_error {
                tracing::warn!(error, "could not maintain the replication and rewind roles");
                last_error = error;
            }
        }
    }

    async fn repair_roles(&self, sets_passwords: &mut bool) -> Result<(), Error> {
        if *sets_passwords {
            self.postgres.roles().apply().await?;
            *sets_passwords = false;
        }
        self.postgres
            .sessions()
            .ensure_maintenance_database()
            .await?;
        self.postgres.roles().restore_privileges().await
    }

    /// The epoch of this primary, unless writing WAL would disturb a promotion or a switchover.
    fn writable_epoch(&self) -> Option<Epoch> {
        if self.is_primary_moving() || self.postgres.sql_refusal().is_some() {
            return None;
        }
        let applied = self.state.borrow();
        let epoch_state = applied.state.granted()?;
        (epoch_state.holder == self.me && epoch_state.fork.is_some()).then_some(epoch_state.epoch)
    }

    fn are_standbys_locked_out(&self, primary: &Primary) -> bool {
        let role = &self.postgres.options().replication.name;
        let reports = self.merged.borrow();
        // A member that still follows the previous primary reports on that one.
        let mut followers = reports.values().filter(|seen| {
            matches!(&seen.report.postgres, PostgresStatus::Standby(standby)
                if standby.follows.as_ref().is_some_and(|follows| follows.member == self.me)
                    && standby.unattached_for_ms.map(Duration::from_millis) >= Some(TICK))
        });
        // Another site uses the same role, under names that are not those of members.
        let is_member =
            |sender: &Sender| sender.user == *role && !sender.application_name.starts_with('_');
        !primary.senders.iter().any(is_member)
            && followers.any(|seen| {
                let check = seen
                    .report
                    .health
                    .status
                    .checks
                    .get(Code::ReplicationLogin.name());
                check.and_then(CheckResult::problem).is_some()
            })
    }
}
