//! Validates settings against every member's PostgreSQL before they are proposed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::cluster::state::Identity;
use cluster_core::features::settings::role::Role;
use cluster_core::features::sites::state::RemoteProbe;
use cluster_core::{MemberName, Settings};
use cluster_postgres::AccessLines;
use futures_util::future::join_all;

use crate::features::sites::tasks::remote::probe_once;
use crate::peer::client::{self, Target};
use crate::peer::messages::PeerBackend;
use crate::reconcile::backend::Backend;
use crate::reconcile::local_status::{SettingsValidation, ValidateSettings};

/// Timeout for one member, whose PostgreSQL parses the parameters twice.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(10);

/// A stalled disk must not keep the settings from being shown.
const HOST_RULES_TIMEOUT: Duration = Duration::from_millis(300);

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
            .warnings
            .extend(self.hba_warnings(settings).await);
        validation
    }

    async fn host_rules(&self) -> Vec<String> {
        let Some((postgres, io_runtime)) = self.postgres.clone() else {
            return Vec::new();
        };
        let reading = io_runtime.spawn_blocking(move || postgres.config().host_rules());
        match tokio::time::timeout(HOST_RULES_TIMEOUT, reading).await {
            Ok(Ok(rules)) => rules,
            Ok(Err(_)) | Err(_) => vec![format!(
                "# unknown: {} could not read them in time",
                self.me
            )],
        }
    }

    async fn probe_source(&self, source: &RemotePrimary) -> Option<RemoteProbe> {
        let (postgres, io_runtime) = self.postgres.clone()?;
        let (state, source) = (Arc::clone(&self.store.state().state), source.clone());
        let probing = io_runtime.spawn(async move { probe_once(&postgres, &state, &source).await });
        probing.await.ok()
    }
}

impl Backend {
    /// If `settings` change the access rules, the lines that could never match on this member.
    async fn hba_warnings(&self, settings: &Settings) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        let is_changed = settings.access != self.store.state().state.settings.access;
        let Some((postgres, _)) = self.postgres.as_ref().filter(|_| is_changed) else {
            return warnings;
        };
        for role in [Role::Primary, Role::Standby] {
            let planned = AccessLines {
                hba: settings.access_of(role, true),
                ident: Vec::new(),
            };
            match postgres.config().shadowed_hba_lines(Some(planned)).await {
                Ok(lines) => {
                    let ineffective = lines.iter().filter(|line| !line.is_redundant);
                    warnings.extend(ineffective.map(ToString::to_string));
                }
                Err(error) => {
                    warnings.insert(format!(
                        "the order of the hba lines was not checked: {error}"
                    ));
                }
            }
        }
        warnings
    }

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
        let call = || {
            self.peers
                .try_parameters(target, settings, VALIDATION_TIMEOUT)
        };
        match call().await {
            // A connection from before a reboot of the member's host fails when it is next used.
            Err(client::Error::Unreachable {
                before_sending: false,
                ..
            }) => Box::pin(call()).await,
            answer => answer,
        }
    }
}
