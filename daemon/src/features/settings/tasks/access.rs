//! Watches who `pg_hba.conf` admits: keeps the members' addresses current, reports lines that can
//! never match, and keeps other hosts from acting as synchronous standbys.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::base::postgres::Sender;
use cluster_host::error_chain;
use cluster_postgres::ShadowedLine;

use super::parameters::role;
use crate::reconcile::background::BackgroundTasks;
use crate::reconcile::other_members::member_addresses;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const FILES_INTERVAL: Duration = Duration::from_secs(5);

impl BackgroundTasks {
    /// Keeps member addresses in `pg_hba.conf` current. Otherwise a member that is new or has moved
    /// to another host could not stream from this server, which may be a standby leader.
    pub(crate) async fn admit_members(mut self) {
        let mut tick = interval(CHECK_INTERVAL);
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = self.state.changed() => {}
            }
            if role(&self.postgres_status.borrow()).is_none() {
                continue;
            }
            let state = Arc::clone(&self.state.borrow().state);
            let members = member_addresses(&self.me, &state);
            match self.postgres.admit_members(&members).await {
                Ok(true) => tracing::info!("updated the member addresses in pg_hba.conf"),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(%error, "could not update the member addresses in pg_hba.conf")
                }
            }
        }
    }

    /// Maintains the check `access-files`. Logins that depend on an edit would fail after a failover.
    pub(crate) async fn check_access_files(self) {
        const REMEDY: &str = "add the rules that you need with `clusterctl settings set`, then run `clusterctl reload` to rewrite the file";
        self.findings
            .require_check(Code::AccessFiles, FILES_INTERVAL);
        let mut tick = interval(FILES_INTERVAL);
        let mut differed = false;
        loop {
            tick.tick().await;
            // A start writes the files anew.
            let is_running = self.postgres_status.borrow().is_running();
            let problem = match self.postgres.config().edited_access_file().await {
                Ok(file) => file.map(|file| {
                    format!(
                        "{file} was edited, so this member may admit other logins than the rest"
                    )
                }),
                Err(error) => Some(error_chain(&error)),
            };
            let problem = problem.filter(|_| is_running);
            // The daemon itself may be writing the files at this moment.
            let is_confirmed = std::mem::replace(&mut differed, problem.is_some());
            let result = match problem {
                Some(problem) => is_confirmed.then(|| CheckResult::failed(problem, REMEDY)),
                None => Some(CheckResult::Passed),
            };
            self.findings.set_check(Code::AccessFiles, result);
        }
    }

    /// Maintains the advisory check `hba-order`. It exists only while it has a finding.
    pub(crate) async fn check_hba_order(self) {
        let mut tick = interval(CHECK_INTERVAL);
        let mut checked = None;
        loop {
            tick.tick().await;
            let inputs = self.postgres.config().inputs();
            let current = Some((inputs.access, inputs.members, inputs.paired_networks));
            if checked == current {
                continue;
            }
            let Ok(found) = self.postgres.config().shadowed_hba_lines(None).await else {
                continue;
            };
            checked = current;
            let (redundant, ineffective): (Vec<_>, Vec<_>) =
                found.into_iter().partition(|line| line.is_redundant);
            if !redundant.is_empty() {
                let lines = describe(&redundant);
                tracing::warn!(lines, "pg_hba.conf has redundant lines");
            }
            let result = (!ineffective.is_empty()).then(|| {
                CheckResult::failed(
                    describe(&ineffective),
                    "remove the line, or give it a lower number than the line that matches first; \
                     clusterd's own lines always come first",
                )
            });
            self.findings.set_check(Code::HbaOrder, result);
        }
    }

    /// On the primary: terminates a WAL sender that counts as synchronous although its client is on
    /// no member's host. It can have a member's name and, while that member is down, its slot.
    pub(crate) async fn watch_synchronous_hosts(mut self) {
        let mut verified: Vec<(i32, u64)> = Vec::new();
        while self.postgres_status.changed().await.is_ok() {
            let senders: Vec<Sender> = match &*self.postgres_status.borrow_and_update() {
                PostgresStatus::Primary(primary) => {
                    let all = primary.senders.iter();
                    all.filter(|sender| sender.sync_priority > 0)
                        .cloned()
                        .collect()
                }
                _ => continue,
            };
            let ids = senders.iter();
            let ids: Vec<_> = ids
                .map(|sender| (sender.pid, sender.started_unix_ms))
                .collect();
            if ids.iter().all(|id| verified.contains(id)) {
                continue;
            }
            let state = Arc::clone(&self.state.borrow().state);
            let members = member_addresses(&self.me, &state);
            match self.postgres.end_outside_walsenders(senders, members).await {
                Ok(clients) if clients.is_empty() => verified = ids,
                Ok(clients) => {
                    tracing::error!(
                        clients = clients.join(", "),
                        "terminated a replication connection that counted as a synchronous \
                         standby but belongs to no member"
                    );
                    self.findings.count_foreign_walsenders(clients.len());
                }
                Err(error) => {
                    tracing::debug!(%error, "could not check the hosts of the synchronous standbys");
                }
            }
        }
    }
}

fn describe(lines: &[ShadowedLine]) -> String {
    let each = lines.iter().map(ToString::to_string);
    each.collect::<Vec<_>>().join("; ")
}
