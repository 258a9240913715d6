//! The subcommands of `token` and `access`.

use std::time::Duration;

use clap::{Args, Subcommand};
use cluster_core::features::security::state::access::Role;

use crate::options::ChangeArgs;
use crate::units::parse_duration;

/// The subcommands of `token`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token with a role and print it; it cannot be shown again
    Create(CreateToken),
    /// List the named tokens with their roles and expiry times
    List,
    /// Revoke a token
    Revoke(RevokeToken),
}

/// Arguments of `token create`.
#[derive(Clone, Debug, Args)]
pub struct CreateToken {
    /// The name under which the history and the audit log record its actions
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Give it this role: viewer, operator, backup-operator, dr-operator or admin
    #[arg(long, value_name = "ROLE")]
    pub role: Role,
    /// Let it expire after this time, e.g. 12h, 30d
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_duration)]
    pub expires_in: Duration,
    /// Keep it valid until it is revoked
    #[arg(long, conflicts_with = "expires_in")]
    pub no_expiry: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `token revoke`.
#[derive(Clone, Debug, Args)]
pub struct RevokeToken {
    /// The name of the token, not the token itself
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// The subcommands of `access`.
#[derive(Clone, Debug, Subcommand)]
pub enum AccessCommand {
    /// Give a role to the client certificates of the external CA that have this common name
    Bind(Bind),
    /// Remove the role of client certificates, external or built-in
    Unbind(Unbind),
    /// List every token and client certificate that has a role
    List,
    /// Show the identity and role of the credentials in use
    Whoami,
}

/// Arguments of `access bind`.
#[derive(Clone, Debug, Args)]
pub struct Bind {
    /// The common name (CN) of the certificate's subject
    #[arg(value_name = "COMMON_NAME")]
    pub name: String,
    /// Give it this role: viewer, operator, backup-operator, dr-operator or admin
    #[arg(long, value_name = "ROLE")]
    pub role: Role,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `access unbind`.
#[derive(Clone, Debug, Args)]
pub struct Unbind {
    /// A common name, or the serial number of one certificate of the built-in CA
    #[arg(value_name = "NAME_OR_SERIAL")]
    pub name: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}
