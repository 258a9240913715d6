//! Arguments of `endpoint`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use clap::{Args, Subcommand};
use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use cluster_core::features::endpoint::state::setting::{self, InvalidEndpoint};

use crate::options::ChangeArgs;
use crate::units::parse_duration;

/// Subcommands of `endpoint`.
#[derive(Clone, Debug, Subcommand)]
pub enum EndpointCommand {
    /// Set up an address that follows the primary, one for reads, or PgBouncer; repeat it to change options
    Enable(Box<EnableEndpoint>),
    /// Show each host's addresses and pooler, and the connection strings (exit code 8: one is broken)
    Status,
    /// Stop the poolers on the database hosts, and release the virtual IP addresses
    Disable(DisableEndpoint),
    /// Create the string with which an application host attaches
    Invite(InviteHost),
    /// Run PgBouncer on this application host, or change its passwords and options
    Attach(Attach),
    /// Stop and remove the PgBouncer on this application host
    Detach(Detach),
    /// Carry out the daemon's request on stdin; run by clusterd-endpoint.socket
    #[command(hide = true)]
    Apply,
    /// Check whether this host may have the VIP; run by clusterd-vip.service
    #[command(hide = true)]
    Check {
        /// The VIP
        vip: IpAddr,
        /// The daemon's HTTP address
        daemon: SocketAddr,
    },
    /// Run an application host's PgBouncer; run by clusterd-attach.service
    #[command(hide = true)]
    Serve,
}

/// Arguments of `endpoint enable`.
#[derive(Clone, Debug, Args)]
pub struct EnableEndpoint {
    /// Assign this unused address to the primary's host; it leads straight to PostgreSQL
    #[arg(long, value_name = "ADDRESS")]
    pub primary_vip: Option<String>,
    /// Record this DNS name or load balancer as the primary's address; repeatable
    #[arg(long, value_name = "DNSNAME")]
    pub primary_name: Vec<String>,
    /// Remove the primary's current address and names
    #[arg(long)]
    pub no_primary_address: bool,
    /// Assign this unused address to a standby's host, or else to the primary's
    #[arg(long, value_name = "ADDRESS")]
    pub read_vip: Option<String>,
    /// Record this DNS name or load balancer as the address for reads; repeatable
    #[arg(long, value_name = "DNSNAME")]
    pub read_name: Vec<String>,
    /// Remove the current address and names for reads
    #[arg(long)]
    pub no_read_address: bool,
    /// Run PgBouncer on every database host (default, unless only the options above are given)
    #[arg(long)]
    pub pooler: bool,
    /// Stop PgBouncer and remove its address, but keep the other addresses
    #[arg(long, conflicts_with_all = ["pooler", "vip", "name", "port", "pool_size", "pool_mode", "transaction_role", "wait"])]
    pub no_pooler: bool,
    /// Assign this unused address to one of the hosts that run PgBouncer
    #[arg(long, value_name = "ADDRESS")]
    pub vip: Option<String>,
    /// Release PgBouncer's virtual IP address
    #[arg(long, conflicts_with = "vip")]
    pub no_vip: bool,
    /// Record this DNS name or load balancer as PgBouncer's address; repeatable
    #[arg(long, value_name = "DNSNAME")]
    pub name: Vec<String>,
    /// Let PgBouncer listen on this port (default: 6432)
    #[arg(long, value_name = "PORT")]
    pub port: Option<String>,
    /// Let each pooler open this many connections to a database (default: derived from max_connections)
    #[arg(long, value_name = "NUMBER")]
    pub pool_size: Option<String>,
    /// The pool mode.
    #[command(flatten)]
    pub pooling: Pooling,
    /// Let a switchover or restart wait this long for pooled transactions (default: 45s)
    #[arg(long, value_name = "TIME")]
    pub wait: Option<String>,
    /// Wait this long for the addresses and the poolers
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// The arguments that choose a pool mode. Either replaces the whole earlier choice.
#[derive(Clone, Debug, Args)]
pub struct Pooling {
    /// Give each client its own session, or share sessions among the clients of every role (default for a new pooler: session)
    #[arg(long, value_name = "MODE", value_parser = ["session", "transaction"])]
    pub pool_mode: Option<String>,
    /// Let the clients of this role share sessions, which hides switchovers but breaks session state; repeatable, and replaces the earlier roles
    #[arg(long, value_name = "ROLE")]
    pub transaction_role: Vec<String>,
}

impl Pooling {
    /// The chosen mode; `None` without these arguments.
    ///
    /// # Errors
    /// A role cannot be named, or the arguments conflict.
    pub fn chosen(&self) -> Result<Option<PoolMode>, InvalidEndpoint> {
        let mut endpoint = setting::Endpoint::default();
        if let Some(mode) = &self.pool_mode {
            endpoint.set("pool_mode", mode)?;
        }
        for role in &self.transaction_role {
            endpoint.set("transaction_role", role)?;
        }
        Ok(Some(endpoint.pool_mode).filter(|it| *it != PoolMode::Unconfirmed))
    }
}

/// Arguments of `endpoint disable`.
#[derive(Clone, Debug, Args)]
pub struct DisableEndpoint {
    /// Wait this long for the poolers to stop
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `endpoint invite`.
#[derive(Clone, Debug, Args)]
pub struct InviteHost {
    /// The name of the application; its token is named endpoint-NAME
    pub name: String,
}

/// Arguments of `endpoint attach`.
#[derive(Clone, Debug, Args)]
pub struct Attach {
    /// The output of `endpoint invite`, needed only the first time. Use - to paste or pipe it
    #[arg(value_name = "STRING")]
    pub string: Option<String>,
    /// Admit the roles in this password file (HOST:PORT:DATABASE:ROLE:PASSWORD); needed the first time
    #[arg(long, value_name = "FILE")]
    pub passfile: Option<PathBuf>,
    /// Listen on this address; clients connect without TLS (default: 127.0.0.1)
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<IpAddr>,
    /// Listen on this port (default: 6432)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    pub port: Option<u16>,
    /// Open at most this many connections to a database (default: derived from max_connections; 20 for transaction pooling)
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    pub pool_size: Option<u16>,
    /// The pool mode.
    #[command(flatten)]
    pub pooling: Pooling,
    /// Run PgBouncer as this user until stopped, instead of installing a systemd service
    #[arg(long, conflicts_with = "dry_run")]
    pub foreground: bool,
    /// Check this host and the string without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `endpoint detach`.
#[derive(Clone, Debug, Args)]
pub struct Detach {
    /// Show what would happen without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `dsn`.
#[derive(Clone, Debug, Args)]
pub struct Dsn {
    /// Select the members to connect to
    #[arg(long, value_enum, default_value = "any", value_name = "ROLE")]
    pub role: DsnRole,
    /// Connect through the endpoint's PgBouncer
    #[arg(long, conflicts_with = "role")]
    pub pooled: bool,
    /// Print the string in this form
    #[arg(long, value_enum, default_value = "libpq", value_name = "FORM")]
    pub form: DsnForm,
    /// Name this database (default: postgres)
    #[arg(long, value_name = "DATABASE")]
    pub dbname: Option<String>,
    /// Name this role
    #[arg(long, value_name = "ROLE")]
    pub user: Option<String>,
}

/// The syntax of a connection string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DsnForm {
    /// Keywords and values
    Libpq,
    /// A postgresql:// URL with options for libpq
    Url,
    /// A URL without options, for any driver that takes a URL; needs a single address
    Plain,
    /// A URL for the JDBC driver
    Jdbc,
}

/// The members that a connection string points to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DsnRole {
    /// Whichever member is the primary, even after a failover
    Any,
    /// The current primary
    Primary,
    /// A standby
    Replica,
}

/// Arguments of `query`.
#[derive(Clone, Debug, Args)]
pub struct Query {
    /// Run this SQL (without --command or --file, psql is interactive)
    #[arg(short, long, value_name = "SQL", conflicts_with = "file")]
    pub command: Option<String>,
    /// Run the SQL in this file
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Connect to a member with this role
    #[arg(
        short,
        long,
        value_enum,
        default_value = "primary",
        value_name = "ROLE"
    )]
    pub role: DsnRole,
    /// Connect to this member, whatever its role
    #[arg(short, long, value_name = "NAME", conflicts_with = "role")]
    pub member: Option<String>,
    /// Connect to this database
    #[arg(short, long, value_name = "NAME", default_value = "postgres")]
    pub dbname: String,
    /// Connect as this PostgreSQL user (default: chosen by psql; for root on a member's host, the
    /// superuser if the server is local, and otherwise the application's role)
    #[arg(short = 'U', long, value_name = "NAME")]
    pub username: Option<String>,
}
