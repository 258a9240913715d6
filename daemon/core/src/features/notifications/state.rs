//! A webhook of the whole cluster. Its URL and key are secrets, which each member keeps in a file.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Severity {
    /// A routine event.
    Info,
    /// An operation failed or something needs attention.
    Warning,
    /// The cluster does not accept writes.
    Critical,
}

impl Severity {
    /// Every severity, lowest first.
    pub const ALL: [Severity; 3] = [Severity::Info, Severity::Warning, Severity::Critical];

    /// Returns the name used in the configuration and in payloads.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl FromStr for Severity {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = Self::ALL.into_iter();
        all.find(|it| it.as_str().eq_ignore_ascii_case(text))
            .ok_or("expected info, warning or critical")
    }
}

/// The kind of receiver, which operators give as the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Service {
    /// Any receiver of JSON.
    Json,
    /// Slack, or a chat that accepts its messages.
    Slack,
    /// PagerDuty.
    Pagerduty,
    /// Opsgenie.
    Opsgenie,
    /// Jira Service Management, the successor of Opsgenie.
    Jsm,
}

impl Service {
    /// Every service.
    pub const ALL: [Service; 5] = [
        Self::Json,
        Self::Slack,
        Self::Pagerduty,
        Self::Opsgenie,
        Self::Jsm,
    ];

    /// Returns the name of its format.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The URL that all its customers share. A service that has one needs a key.
    pub fn default_url(self) -> Option<&'static str> {
        match self {
            Self::Json | Self::Slack => None,
            Self::Pagerduty => Some("https://events.pagerduty.com/v2/enqueue"),
            Self::Opsgenie => Some("https://api.opsgenie.com/v2/alerts"),
            Self::Jsm => Some("https://api.atlassian.com/jsm/ops/integration/v2/alerts"),
        }
    }
}

impl FromStr for Service {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = Self::ALL.into_iter();
        all.find(|it| it.as_str().eq_ignore_ascii_case(text))
            .ok_or("expected json, slack, pagerduty, opsgenie or jsm")
    }
}

/// The value of `webhooks.NAME`, such as `slack warning 5f3a9c0e`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Webhook {
    /// Who receives the events.
    pub format: Service,
    /// The minimum severity of the events to send.
    pub min_severity: Severity,
    /// The random name under which the members keep the URL and key. Another URL gets another id,
    /// so that all members change over with one command.
    pub id: String,
}

impl Webhook {
    /// Whether `text` has the form of an id.
    pub fn is_id(text: &str) -> bool {
        text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

impl fmt::Display for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (format, severity) = (self.format.as_str(), self.min_severity.as_str());
        write!(f, "{format} {severity} {}", self.id)
    }
}

impl FromStr for Webhook {
    type Err = String;

    /// The error does not quote the text, which may be a URL.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            [format, severity, id] if Self::is_id(id) => Ok(Self {
                format: format.parse::<Service>()?,
                min_severity: severity.parse::<Severity>()?,
                id: id.to_owned(),
            }),
            _ => Err("expected FORMAT SEVERITY ID (use `clusterctl webhook add`)".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhook_is_read_as_it_is_shown_and_never_holds_a_url() {
        let text = "slack warning 5f3a9c0e";
        assert_eq!(text.parse::<Webhook>().unwrap().to_string(), text);
        for bad in [
            "https://a/hush",
            "slack info https://a/hush",
            "hush info 5f3a9c0e",
        ] {
            assert!(!bad.parse::<Webhook>().unwrap_err().contains("hush"));
        }
    }
}
