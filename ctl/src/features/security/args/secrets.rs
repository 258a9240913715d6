//! The subcommands of `secret`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_host::shared_secrets::Kind;

use crate::options::ChangeArgs;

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
