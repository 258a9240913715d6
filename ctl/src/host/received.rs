//! Stores the secrets that a joining host keeps in its state directory.

use cluster_core::features::backups::state::repository::SECRETS_FILE;
use cluster_host::shared_secrets::{self, IDENTITY_FILE};
use cluster_proto::v1;
use clusterd_guard::privileges::Account;

use super::{Existing, Host, files};
use crate::exit::CliError;

impl Host {
    /// Gives the configured member the secrets of the cluster's backups and webhooks, if there are any.
    pub fn store_secrets(&self, reply: &v1::EnrollReply) -> Result<(), CliError> {
        let Some(Existing { config, .. }) = Existing::read()? else {
            return Ok(());
        };
        let user = config
            .postgres
            .as_ref()
            .map_or("root", |postgres| postgres.user());
        for (what, name, text) in [
            (
                "write the keys of the backup repository",
                SECRETS_FILE,
                &reply.backup_secrets,
            ),
            (
                "write the private key of the backups",
                IDENTITY_FILE,
                &reply.backup_identity,
            ),
            (
                "write the URLs of the webhooks",
                shared_secrets::FILE,
                &reply.webhook_secrets,
            ),
        ] {
            if !text.is_empty() {
                let owner = Account::by_name(user).map_err(CliError::unexpected)?;
                self.step(what, || {
                    files::write_state(&config.state_dir, name, text, &owner)
                })?;
            }
        }
        Ok(())
    }
}
