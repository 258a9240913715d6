//! Reports the effect of the settings, and maintains the advisory check `parameter-overrides`.

use std::collections::BTreeMap;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::settings::effect::SettingsEffect;
use cluster_core::features::settings::role::Role;
use cluster_core::{ClusterState, Settings};

use crate::reconcile::background::BackgroundTasks;

const REMEDY: &str = "unless this is intended, RESET the value of a role or database, or remove the line from \
                      postgresql.auto.conf or the config file and run `clusterctl reload`; set values with \
                      `clusterctl settings set`";

impl BackgroundTasks {
    /// Compares the server, which has loaded the settings of `state`, with them.
    pub(super) async fn report_effect(
        &self,
        state: &ClusterState,
        role: Role,
    ) -> Result<(), cluster_postgres::Error> {
        let parameters = |settings: &Settings| {
            let own = settings.parameters_of_member(&self.me);
            settings.parameters_of(role).into_iter().chain(own)
        };
        let mut expected = BTreeMap::new();
        if let Some(previous) = state.settings_log.iter().nth_back(1) {
            expected.extend(parameters(&previous.settings).map(|(name, _)| (name, None)));
        }
        let local = self.postgres.options().parameters.clone().into_iter();
        let current = local.chain(parameters(&state.settings));
        expected.extend(current.map(|(name, value)| (name, Some(value))));
        let found = self.postgres.overrides(&expected).await?;
        let checksum =
            |(name, value): (String, String)| (name, crc32fast::hash(value.as_bytes()) as u16);
        let effect = SettingsEffect {
            revision: Some(state.settings_revision()),
            overrides: found.causes,
            altered: found.altered.into_iter().map(checksum).collect(),
            file: self.findings.lock().settings_effect.file.clone(),
        };
        let mut problems: Vec<String> = effect
            .overrides
            .iter()
            .filter(|(name, _)| matches!(expected.get(*name), Some(Some(_))))
            .map(|(name, cause)| format!("{name} is overridden: {cause}"))
            .collect();
        problems.extend(self.unshared_values(state, &effect));
        let result =
            (!problems.is_empty()).then(|| CheckResult::failed(problems.join("; "), REMEDY));
        self.findings.set_check(Code::ParameterOverrides, result);
        self.findings.lock().settings_effect = effect;
        Ok(())
    }

    /// `ALTER SYSTEM` is not replicated, so these values would change with the primary.
    fn unshared_values(&self, state: &ClusterState, own: &SettingsEffect) -> Vec<String> {
        let reports = self.merged.borrow();
        let others = state.databases().filter(|(name, _)| **name != self.me);
        let differences = others.filter_map(|(member, _)| {
            let other = reports
                .get(member)?
                .report
                .health
                .settings
                .effect
                .as_ref()?;
            let names: Vec<&str> = own
                .altered
                .iter()
                .filter(|(name, value)| other.altered.get(*name) != Some(*value))
                .map(|(name, _)| name.as_str())
                .collect();
            (other.revision.is_some() && !names.is_empty())
                .then(|| format!("ALTER SYSTEM differs from {member} in {}", names.join(", ")))
        });
        differences.collect()
    }

    /// Nothing is known about a server that is not running.
    pub(super) fn forget_effect(&self) {
        self.findings.set_check(Code::ParameterOverrides, None);
        let effect = &mut self.findings.lock().settings_effect;
        *effect = SettingsEffect {
            file: effect.file.take(),
            ..SettingsEffect::default()
        };
    }
}
