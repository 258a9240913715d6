//! The subcommands of `secret` and `webhook`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_core::model::settings::webhook::{Service, Severity};
use cluster_host::shared_secrets::Kind;

use super::ChangeArgs;

/// Arguments of `secret`.
#[derive(Clone, Debug, Args)]
pub struct Secret {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: SecretCommand,
}

/// The subcommands of `secret`.
#[derive(Clone, Debug, Subcommand)]
pub enum SecretCommand {
    /// Replace secrets on all members, without a reload or an outage
    Rotate(Rotate),
}

/// Arguments of `secret rotate`.
#[derive(Clone, Debug, Args)]
pub struct Rotate {
    /// The secrets to replace
    #[arg(required = true, value_enum, value_name = "SECRET")]
    pub secrets: Vec<Kind>,
    /// Read the new value from this file, or - for stdin (default: generate one)
    #[arg(long, value_name = "FILE")]
    pub from_file: Option<PathBuf>,
    /// Give new passwords to the other site too, through these members (gRPC addresses)
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        requires = "other_token_file"
    )]
    pub other_endpoints: Vec<String>,
    /// Read the other site's admin token from this file
    #[arg(long, value_name = "PATH", requires = "other_endpoints")]
    pub other_token_file: Option<PathBuf>,
    /// Verify the other site against the CA certificates in this file (default: as for this cluster)
    #[arg(long, value_name = "PATH", requires = "other_endpoints")]
    pub other_tls_ca: Option<PathBuf>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `webhook`.
#[derive(Clone, Debug, Args)]
pub struct Webhook {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: WebhookCommand,
}

/// The subcommands of `webhook`.
#[derive(Clone, Debug, Subcommand)]
pub enum WebhookCommand {
    /// Add a webhook to all members, or replace one
    Add(AddWebhook),
    /// List the webhooks and the state of their deliveries
    List,
    /// Send a test event
    Test(TestWebhook),
    /// Remove a webhook, and delete its URL and key
    Remove(RemoveWebhook),
}

/// Arguments of `webhook add`.
#[derive(Clone, Debug, Args)]
pub struct AddWebhook {
    /// Its name: lower-case letters, digits, - and _
    pub name: String,
    /// Send this format: slack, json, pagerduty, opsgenie or jsm (default: slack for hooks.slack.com, else json)
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<Service>,
    /// Read the URL from this file, or - for stdin (default: the service's URL, or ask)
    #[arg(long, value_name = "FILE")]
    pub url_file: Option<PathBuf>,
    /// Post to this URL; use --url-file if it is a secret, as a chat's is
    #[arg(long, value_name = "URL", conflicts_with = "url_file")]
    pub url: Option<String>,
    /// Read the service's API key or a bearer token from this file, or - for stdin
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Send events of at least this severity: info, warning or critical (default: warning)
    #[arg(long, value_name = "SEVERITY")]
    pub min_severity: Option<Severity>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `webhook test`.
#[derive(Clone, Debug, Args)]
pub struct TestWebhook {
    /// The webhook's name
    pub name: String,
    /// Send one from every member (default: from the one that sends events now)
    #[arg(long)]
    pub all_members: bool,
}

/// Arguments of `webhook remove`.
#[derive(Clone, Debug, Args)]
pub struct RemoveWebhook {
    /// The webhook's name
    pub name: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}
