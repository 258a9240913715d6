//! The options that several commands share.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::units::parse_duration;

/// Options shared by all commands.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Connect to the first of these members that has a quorum
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "CLUSTERCTL_ENDPOINTS",
        hide_env_values = true
    )]
    pub endpoints: Vec<String>,
    /// Set the output format: table, json, yaml or tsv
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "table",
        hide_possible_values = true,
        value_name = "FORMAT"
    )]
    pub output: Format,
    /// Skip confirmation prompts
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// Read the admin token or a named token from this file (or set CLUSTERCTL_TOKEN)
    #[arg(long, global = true, value_name = "PATH")]
    pub token_file: Option<PathBuf>,
    /// Use TLS and verify members against the CA certificates in this file (PEM)
    #[arg(long, global = true, value_name = "PATH")]
    pub tls_ca: Option<PathBuf>,
    /// Present this client certificate (PEM); requires --tls-key
    #[arg(long, global = true, value_name = "PATH", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Use this private key (PEM) with --tls-cert
    #[arg(long, global = true, value_name = "PATH", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text
    Table,
    /// A JSON document
    Json,
    /// A YAML document
    Yaml,
    /// Tab-separated values with a header row
    Tsv,
}

/// The `--watch` option of read-only commands.
#[derive(Clone, Copy, Debug, Args)]
pub struct WatchArgs {
    /// Refresh at this interval until interrupted
    #[arg(
        short,
        long,
        value_name = "SECONDS",
        num_args = 0..=1,
        default_missing_value = "2",
        value_parser = crate::units::parse_interval
    )]
    pub watch: Option<u32>,
}

/// Options shared by commands that change the cluster.
#[derive(Clone, Debug, Default, Args)]
pub struct ChangeArgs {
    /// Show what would happen without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Options that control waiting for a request to finish.
#[derive(Clone, Copy, Debug, Args)]
pub struct WaitOptions {
    /// Wait this long for the request to finish, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
}
