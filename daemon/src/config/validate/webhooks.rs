//! Validates `[[webhooks]]`.

use super::super::file::WebhookTable;
use super::super::{Severity, WebhookConfig, WebhookFormat};
use super::Validator;
use super::security::SecretSource;

const PAGERDUTY_URL: &str = "https://events.pagerduty.com/v2/enqueue";
const OPSGENIE_URL: &str = "https://api.opsgenie.com/v2/alerts";
/// Jira Service Management, the successor of Opsgenie, serves the same API here.
const JSM_URL: &str = "https://api.atlassian.com/jsm/ops/integration/v2/alerts";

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
        let formats = [
            ("json", (WebhookFormat::Json, None)),
            ("pagerduty", (WebhookFormat::Pagerduty, Some(PAGERDUTY_URL))),
            ("opsgenie", (WebhookFormat::Opsgenie, Some(OPSGENIE_URL))),
            ("jsm", (WebhookFormat::Opsgenie, Some(JSM_URL))),
        ];
        let (format, default_url) = match table.format.as_str() {
            "" => (WebhookFormat::Json, None),
            text => self.keyword(&key_of("format"), text, &formats),
        };
        let url = table.url.clone().or(default_url.map(str::to_owned));
        let url = url.unwrap_or_default();
        match reqwest::Url::parse(&url) {
            Ok(parsed) if ["http", "https"].contains(&parsed.scheme()) && parsed.has_host() => {}
            Ok(_) | Err(_) => {
                let text = format!("`{url}` is not a valid URL (example: https://host/path)");
                self.problem(&key_of("url"), text);
            }
        }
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
        let severities = [Severity::Info, Severity::Warning, Severity::Critical]
            .map(|severity| (severity.as_str(), severity));
        let text = table.least.as_deref().unwrap_or("warning");
        let min_severity = self.keyword(&key_of("least"), text, &severities);
        WebhookConfig {
            name: table.name.clone(),
            format,
            url,
            key,
            min_severity,
        }
    }
}
