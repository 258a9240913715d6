//! Records major upgrades in the repository. Every member does, because any of them may be lost.

use std::sync::Arc;
use std::time::Duration;

use cluster_backup::storage::succession;
use cluster_host::error_chain;

use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(crate) async fn record_upgrades(verifier: Arc<RepositoryVerifier>) {
    let mut statuses = verifier.status.clone();
    let (mut recorded, mut is_failing) = (0, false);
    loop {
        let changed = statuses.wait_for(|it| it.state.upgrades.changes.len() > recorded);
        let Ok(change) = changed.await.map(|it| it.state.upgrades.changes[recorded]) else {
            return;
        };
        let record = async {
            let repository = verifier.repository().await?;
            Ok::<_, BackupError>(succession::record(&repository, &change).await?)
        };
        match Box::pin(record).await {
            Ok(()) => (recorded, is_failing) = (recorded + 1, false),
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    let why = error_chain(&error);
                    tracing::warn!(
                        why,
                        "could not record the upgrade in the repository; will retry"
                    );
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
