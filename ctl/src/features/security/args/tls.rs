//! Arguments of `tls`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cluster_core::features::security::state::access::Role;

use crate::options::ChangeArgs;
use crate::units::parse_duration;

/// Subcommands of built-in TLS.
#[derive(Clone, Debug, Subcommand)]
pub enum TlsCommand {
    /// Show the mode, the CAs and what each member has installed
    Status,
    /// Print the certificates of the trusted CAs (PEM)
    Ca,
    /// Create the built-in CA and use TLS between members; plain text is still accepted
    Enable(ChangeArgs),
    /// Refuse plain text except for health probes and monitoring, and verify replication connections
    Require(ChangeArgs),
    /// Turn built-in TLS off and discard the CA
    Disable(TlsDisable),
    /// Create a private key and a client certificate that has a role
    Issue(TlsIssue),
    /// Replace the CA in three stages: trust a new one, sign with it, drop the old one
    RotateCa(TlsRotate),
}

/// Arguments of `tls disable`.
#[derive(Clone, Debug, Args)]
pub struct TlsDisable {
    /// Keep the CA and TLS, and only accept plain text again
    #[arg(long)]
    pub keep_ca: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `tls issue`.
#[derive(Clone, Debug, Args)]
pub struct TlsIssue {
    /// The certificate's common name
    pub name: String,
    /// Give it this role: viewer, operator, backup-operator, dr-operator or admin
    #[arg(long, value_name = "ROLE")]
    pub role: Role,
    /// Write client.key, client.crt and ca.crt to this directory
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Let the certificate expire after this time, at most 730d
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "365d")]
    pub expires_in: Duration,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `tls rotate-ca`.
#[derive(Clone, Debug, Args)]
pub struct TlsRotate {
    /// Second stage: issue certificates with the new CA
    #[arg(long, conflicts_with = "finish")]
    pub sign: bool,
    /// Third stage: stop trusting the old CA
    #[arg(long)]
    pub finish: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}
