//! Validates settings against every member's PostgreSQL before they are proposed.

use std::time::Duration;

use async_trait::async_trait;
use cluster_core::model::cluster::state::Identity;
use cluster_core::model::{MemberName, Settings};
use futures_util::future::join_all;

use crate::peer::client::{self, Target};
use crate::peer::messages::PeerBackend;
use crate::status::model::{SettingsValidation, ValidateSettings};

use super::Backend;

/// Timeout for one member, whose PostgreSQL parses the parameters twice.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(10);

#[async_trait]
impl ValidateSettings for Backend {
    async fn validate_settings(&self, settings: &Settings) -> SettingsValidation {
        let mut validation = SettingsValidation::default();
        let Some((identity, others)) = self.other_databases() else {
            return validation;
        };
        let calls = others
            .iter()
            .map(|other| self.validate_on(&identity, other, settings));
        let own = PeerBackend::try_parameters(self, settings.clone());
        let (own, answers) = tokio::join!(own, join_all(calls));
        let all = answers.into_iter().zip(&others);
        let all = all.map(|(answer, (name, _))| (name, answer));
        for (name, answer) in std::iter::once((&self.me, Ok(own))).chain(all) {
            match answer {
                Ok(problems) => {
                    for problem in problems {
                        validation.problems.push(format!("{name}: {problem}"));
                    }
                }
                Err(error) => validation
                    .unchecked
                    .push(format!("not validated on {name}: {error}")),
            }
        }
        validation
    }
}

impl Backend {
    /// The other database members and their addresses.
    fn other_databases(&self) -> Option<(Identity, Vec<(MemberName, String)>)> {
        let applied = self.store.state();
        let identity = applied.state.identity.clone()?;
        let others = applied.state.databases();
        let others = others.filter(|(name, _)| **name != self.me);
        let others = others.map(|(name, member)| (name.clone(), member.addresses.peer.clone()));
        Some((identity, others.collect()))
    }

    async fn validate_on(
        &self,
        identity: &Identity,
        (name, address): &(MemberName, String),
        settings: &Settings,
    ) -> Result<Vec<String>, client::Error> {
        let target = Target {
            identity,
            name,
            address,
        };
        self.peers
            .try_parameters(target, settings, VALIDATION_TIMEOUT)
            .await
    }
}
