//! Compares this host's collations with the primary's. A host that sorts text differently must not
//! be promoted.

use cluster_core::model::cluster::collations::PrimaryCollations;

use super::BackgroundTasks;

impl BackgroundTasks {
    /// Queries the local collations and stores those reported by the primary.
    pub(crate) async fn compare_collations(&self) {
        match self.postgres.sessions().collations().await {
            Ok(found) => self.findings.set_collations(found),
            Err(error) => tracing::debug!(%error, "could not query the collation versions"),
        }
        let before = match self.findings.collations_of_primary() {
            Some(known) => Some(known),
            None => self.postgres.state_dir().collations_of_primary(),
        };
        let latest = self.reported_by_primary().or_else(|| before.clone());
        if let Some(latest) = latest.as_ref().filter(|_| latest != before)
            && let Err(error) = self
                .postgres
                .state_dir()
                .store_collations_of_primary(latest)
        {
            tracing::warn!(%error, "could not store the primary's collation versions");
        }
        self.findings.set_collations_of_primary(latest);
    }

    /// The collations reported by the primary; `None` if there is no primary or it has not reported
    /// them yet.
    fn reported_by_primary(&self) -> Option<PrimaryCollations> {
        let member = self.state.borrow().state.granted()?.holder.clone();
        let collations = if member == self.me {
            self.findings.collations()
        } else {
            self.merged
                .borrow()
                .get(&member)?
                .report
                .health
                .collations
                .clone()
        };
        collations.map(|collations| PrimaryCollations { member, collations })
    }
}
