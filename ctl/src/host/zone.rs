//! Applies `--zone`, which is a cluster setting.

use cluster_core::features::settings::literal;
use cluster_proto::v1;

use super::Host;
use crate::client::{Admin, Client};
use crate::exit::CliError;
use crate::request::requester;

impl Host {
    /// Records the zone of `member`, unless none was given or it has that zone.
    ///
    /// # Errors
    /// The cluster cannot be reached, or refuses the change.
    pub async fn set_zone(&self, client: &Client, member: &str) -> Result<(), CliError> {
        let Some(zone) = &self.zone else {
            return Ok(());
        };
        let key = format!("zones.{member}");
        let read = client.read(v1::GetSettingsRequest {}, Admin::get_settings);
        if Box::pin(read)
            .await?
            .rows
            .iter()
            .any(|row| row.key == key && row.value == *zone)
        {
            return Ok(());
        }
        eprintln!("- place {member} in zone {zone}");
        let message = v1::ChangeSettingsRequest {
            assignments: vec![v1::Assignment {
                value: literal::write(&key, zone),
                key,
                member: String::new(),
            }],
            by: requester(Some("--zone")),
            ..v1::ChangeSettingsRequest::default()
        };
        self.mark_changed();
        let change = client.change(None, message, Admin::change_settings);
        Box::pin(change).await.map(drop)
    }
}
