//! Resolves the host names of the other members and of the paired site for `pg_hba.conf`, where a
//! name would need reverse DNS.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_postgres::Error;
use futures_util::future::join_all;
use ipnet::IpNet;
use tokio::time::timeout;

use super::{paired_networks, role};
use crate::reconcile::background::BackgroundTasks;
use crate::reconcile::other_members::{member_addresses, pooler_hosts};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Long enough for the resolver to try a second name server.
const LOOKUP_LIMIT: Duration = Duration::from_secs(12);

impl BackgroundTasks {
    pub(super) async fn follow_host_names(mut self) {
        let mut needs_reload = false;
        loop {
            let state = Arc::clone(&self.state.borrow_and_update().state);
            let members = member_addresses(&self.me, &state)
                .into_iter()
                .chain(pooler_hosts(&state));
            let members: BTreeSet<String> = members.filter_map(|member| member.host_name).collect();
            let paired = paired_networks(&state).iter();
            let paired = paired.filter(|entry| entry.parse::<IpNet>().is_err());
            let paired: BTreeSet<String> = paired.cloned().collect();
            let groups = [
                (
                    Code::MemberAddresses,
                    &members,
                    "fix DNS or /etc/hosts on this host: it cannot open new connections to that member",
                ),
                (
                    Code::PairedAddresses,
                    &paired,
                    "fix DNS or /etc/hosts on this host, or give the networks to `clusterctl site pair`",
                ),
            ];
            for (check, names, remedy) in groups {
                let mut result = None;
                if !names.is_empty() {
                    result = self.refresh(names, remedy, &mut needs_reload).await
                        .inspect_err(|error| tracing::warn!(%error, "could not update the addresses in pg_hba.conf"))
                        .ok();
                }
                self.findings.set_check(check, result);
            }
            let pause = if members.is_empty() && paired.is_empty() {
                Duration::MAX
            } else {
                REFRESH_INTERVAL
            };
            if let Ok(Err(_closed)) = timeout(pause, self.state.changed()).await {
                return;
            }
        }
    }

    async fn refresh(
        &self,
        names: &BTreeSet<String>,
        remedy: &str,
        needs_reload: &mut bool,
    ) -> Result<CheckResult, Error> {
        let answers = join_all(names.iter().map(|name| resolve(name))).await;
        let (mut resolved, mut failures) = (Vec::new(), Vec::new());
        for (name, answer) in names.iter().zip(answers) {
            match answer {
                Ok(addresses) => resolved.push((name.clone(), addresses)),
                // Its last known addresses stay admitted.
                Err(error) => failures.push(format!("could not resolve {name}: {error}")),
            }
        }
        *needs_reload |= self.postgres.config().record_addresses(resolved).await?;
        if *needs_reload && role(&self.postgres_status.borrow()).is_some() {
            self.postgres.edit_config(|_| {}).await?;
            *needs_reload = false;
        }
        if failures.is_empty() {
            return Ok(CheckResult::Passed);
        }
        Ok(CheckResult::failed(failures.join("; "), remedy))
    }
}

async fn resolve(name: &str) -> io::Result<BTreeSet<IpAddr>> {
    let found = timeout(LOOKUP_LIMIT, tokio::net::lookup_host((name, 0))).await??;
    Ok(found.map(|address| address.ip().to_canonical()).collect())
}
