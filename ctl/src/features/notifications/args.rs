//! The arguments of the commands for notifications.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_core::features::notifications::state::{Service, Severity};

use crate::options::ChangeArgs;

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
