//! Uploads a segment that the primary lacks.

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use cluster_backup::format::names::WalName;
use cluster_backup::wal;
use cluster_postgres::StrandedSegment;

use crate::features::backups::jobs::base_backup::Backups;
use crate::features::backups::stranded_wal::WalRepository;

#[async_trait]
impl WalRepository for Backups {
    async fn push(&self, segment: StrandedSegment) -> Result<()> {
        let database = self.status.borrow().state.database_of(segment.epoch);
        let database = database.context("the database that wrote it is not known")?;
        let (verifier, name) = (
            self.verifier.clone(),
            WalName::parse(&segment.name.to_string())?,
        );
        let upload = self.runtime.spawn(async move {
            let repository = verifier.repository().await?;
            if let Some(stanza) = repository.stanza() {
                let data_dir = &verifier.postgres.options().data_dir;
                return Ok(stanza.push(data_dir, &segment.path).await?);
            }
            wal::push(&repository, database, segment.epoch, &name, &segment.path).await?;
            Ok(())
        });
        upload.await?
    }
}
