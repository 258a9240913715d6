//! Samples `synchronous_standby_names` on every primary, because a failed one cannot be asked.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, SyncStandbyNames};

use crate::checker::availability::Quorum;
use crate::client::{Servers, Stage};

const INTERVAL: Duration = Duration::from_millis(200);
const QUERY: &str =
    "SELECT current_setting('synchronous_standby_names') WHERE NOT pg_is_in_recovery()";

/// The samples, with their times on the harness clock.
#[derive(Clone, Default)]
pub struct Quorums(Arc<Mutex<Vec<(Duration, Quorum)>>>);

impl Quorums {
    /// Samples for as long as the cluster exists.
    pub fn watch(cluster: &Cluster) -> Self {
        let (quorums, servers) = (Self::default(), Servers::of(cluster));
        for member in 0..servers.len() {
            let names = cluster
                .members
                .iter()
                .map(|member| member.name.clone())
                .collect();
            cluster.start_task(quorums.clone().sample(member, servers.only(member), names));
        }
        quorums
    }

    /// The quorums in effect at any time from `since` on.
    pub fn since(&self, since: Duration) -> Vec<Quorum> {
        let samples = self.0.lock().expect("the lock is not poisoned");
        let first = samples
            .partition_point(|(at, _)| *at < since)
            .saturating_sub(1);
        samples[first..]
            .iter()
            .map(|(_, quorum)| quorum.clone())
            .collect()
    }

    async fn sample(self, primary: usize, server: Servers, names: Vec<String>) {
        loop {
            let session = server.any(&mut 0).await;
            while let Some(session) = &session
                && let Ok(rows) = session.query(Stage::BeforeCommit, QUERY).await
            {
                if let Some(Ok(setting)) = rows.first().map(|row| SyncStandbyNames::parse(&row[0]))
                {
                    let is_listed = |member: &usize| setting.members.contains(&names[*member]);
                    let quorum = Quorum {
                        primary,
                        required: setting.num_sync as usize,
                        standbys: (0..names.len()).filter(is_listed).collect(),
                    };
                    self.0
                        .lock()
                        .expect("the lock is not poisoned")
                        .push((clock(), quorum));
                }
                tokio::time::sleep(INTERVAL).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
