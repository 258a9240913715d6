//! Gives the audit log access to the verified repository.

use cluster_backup::storage::audit_log;

use crate::features::backups::jobs::base_backup::Backups;

impl Backups {
    /// Lists the objects of the audit log in a folder; none if the credentials can only write.
    ///
    /// # Errors
    /// The repository is unavailable.
    pub async fn list_audit_objects(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let repository = Box::pin(self.verifier.repository()).await?;
        Ok(Box::pin(audit_log::list(&repository, folder)).await?)
    }

    /// Stores an object of the audit log.
    ///
    /// # Errors
    /// The repository is unavailable.
    pub async fn store_audit_object(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let repository = Box::pin(self.verifier.repository()).await?;
        Ok(Box::pin(audit_log::store(&repository, name, content)).await?)
    }

    /// Returns the concatenated objects of the audit log in a folder.
    ///
    /// # Errors
    /// The repository is unavailable, or this member cannot read or decrypt the objects.
    pub async fn read_audit_objects(&self, folder: &str) -> anyhow::Result<Vec<u8>> {
        let repository = Box::pin(self.verifier.reader()).await?;
        Ok(Box::pin(audit_log::read_all(&repository, folder)).await?)
    }
}
