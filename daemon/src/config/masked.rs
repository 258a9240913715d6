//! The configuration without its secrets, as a support bundle and the member's reports show it.

use cluster_core::features::settings::effect::FileValues;
use cluster_core::features::settings::origin;
use cluster_core::features::settings::secrets::{MASK, is_secret_at};
use toml::Value;

use super::Config;

/// A configuration without the values that may be secrets.
pub struct MaskedConfig {
    /// The effective configuration as TOML.
    pub text: String,
    /// The member's passwords, tokens and keys.
    pub secrets: Vec<String>,
    /// Those that it has received since it started.
    pub shared: super::shared::SharedSecrets,
    /// The other values that were masked.
    pub suspected: Vec<String>,
}

impl Config {
    /// The values that compete with the cluster's settings. A key with its default counts as not set.
    pub fn file_values(&self) -> FileValues {
        let (security, backups) = (&self.effective.security, &self.backup_sources);
        let switches = [
            ("allow_join", security.allow_join.to_string()),
            ("require_viewer", security.require_viewer.to_string()),
            ("write_allowlist", security.write_allowlist.join(",")),
            ("client_auth", security.client_auth.to_string()),
            ("http_client_auth", security.http_client_auth.clone()),
            ("plain_http_probes", security.plain_http_probes.to_string()),
        ];
        let mut rows = backups.file_setup().rows();
        rows.extend(origin::tag_rows(&self.name, &self.tags));
        for (key, value) in switches {
            if !matches!(value.as_str(), "false" | "none" | "") {
                rows.push((format!("security.{key}"), value));
            }
        }
        for (name, value) in self.postgres.iter().flat_map(|it| &it.parameters) {
            rows.push((
                format!("parameters.{}", name.to_ascii_lowercase()),
                value.clone(),
            ));
        }
        for hook in &self.webhooks {
            rows.push((format!("webhooks.{}", hook.name), MASK.to_owned()));
        }
        FileValues::new(rows, backups.inherited.members.rows())
    }

    /// Like [`Config::dump`], but also masks parameters, access rules with a credential, webhook URLs,
    /// HTTP headers and the arguments of commands.
    pub fn masked(&self) -> MaskedConfig {
        let mut suspected = Vec::new();
        let text = Value::try_from(&self.effective).and_then(|mut file| {
            mask("", &mut file, &mut suspected);
            toml::to_string_pretty(&file)
        });
        MaskedConfig {
            text: text.unwrap_or_else(|error| format!("# could not serialize it: {error}\n")),
            secrets: self.secrets(),
            shared: self.shared.clone(),
            suspected,
        }
    }
}

fn mask(path: &str, value: &mut Value, removed: &mut Vec<String>) {
    match value {
        Value::Table(table) => {
            for (key, value) in table {
                mask(&format!("{path}.{key}"), value, removed);
            }
        }
        Value::Array(items) => {
            // The first word of a command is its program.
            for item in items
                .iter_mut()
                .skip(usize::from(path.ends_with("command")))
            {
                mask(path, item, removed);
            }
        }
        _ => {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let is_opaque = path == ".webhooks.url"
                || path.starts_with(".listen.headers.")
                || path.ends_with("command")
                || path.ends_with(".sslpassword");
            if is_opaque || is_secret_at(path, &text) {
                removed.push(text);
                *value = MASK.into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_may_be_secrets_are_masked() {
        let text = r#"
            settings = { "parameters.app.pin" = 4711 }
            webhooks = [{ name = "kept", url = "https://chat.example/hush" }]
            callbacks.on_start.command = ["/kept", "hush"]
            postgres.hba = ["host all all all ldap ldapbindpasswd=hush", "local kept all peer"]
            postgres.parameters = { "app.jwt" = 'hush"', search_path = "kept" }
        "#;
        let mut file: Value = toml::from_str(text).unwrap();
        mask("", &mut file, &mut Vec::new());
        let text = file.to_string();
        assert!(!text.contains("hush") && !text.contains("4711"), "{text}");
        assert_eq!(text.matches("kept").count(), 4, "{text}");
    }
}
