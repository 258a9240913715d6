//! Validates `[[webhooks]]`.

use cluster_core::features::notifications::state::Service;

use super::super::{Severity, WebhookConfig};
use super::Validator;
use super::security::SecretSource;
use crate::config::file_tables::WebhookTable;

impl Validator<'_> {
    pub(super) fn webhooks(&mut self, tables: &mut [WebhookTable]) -> Vec<WebhookConfig> {
        let names: Vec<String> = tables.iter().map(|table| table.name.clone()).collect();
        let entries = tables.iter_mut().enumerate();
        entries
            .map(|(index, table)| {
                if names[..index].contains(&table.name) {
                    let text = format!("`{}` is already the name of another webhook", table.name);
                    self.problem(&format!("webhooks[{index}].name"), text);
                }
                self.webhook(index, table)
            })
            .collect()
    }

    fn webhook(&mut self, index: usize, table: &mut WebhookTable) -> WebhookConfig {
        let key_of = |field: &str| format!("webhooks[{index}].{field}");
        if table.name.is_empty() {
            self.problem(&key_of("name"), "missing (the name used in the log)");
        }
        let formats = Service::ALL.map(|service| (service.as_str(), service));
        let service = match table.format.as_str() {
            "" => Service::Json,
            text => self.keyword(&key_of("format"), text, &formats),
        };
        let default_url = service.default_url();
        let url = table.url.clone().or(default_url.map(str::to_owned));
        let url = url.unwrap_or_default();
        self.valid(&key_of("url"), WebhookConfig::check_url(&url));
        let variable = format!("CLUSTERD_WEBHOOK_{index}_KEY");
        let key = self.secret(SecretSource {
            key: &key_of("key"),
            variable: &variable,
            inline: &mut table.key,
            file: &table.key_file,
        });
        if key.is_none() && table.key_file.is_none() && default_url.is_some() {
            let text =
                format!("missing (set the service's API key here, in key_file or in {variable})");
            self.problem(&key_of("key"), text);
        }
        let severities = Severity::ALL.map(|severity| (severity.as_str(), severity));
        let text = table.least.as_deref().unwrap_or("warning");
        let min_severity = self.keyword(&key_of("least"), text, &severities);
        WebhookConfig {
            name: table.name.clone(),
            format: service,
            url,
            key,
            min_severity,
        }
    }
}
