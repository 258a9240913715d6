//! The top-level commands. Each feature defines their arguments.

pub mod completions;
pub mod help;

use clap::{Parser, Subcommand};

use self::help::TaskHelp as _;
use crate::exit::EXIT_CODES_HELP;
use crate::features::backups::args::BackupCommand;
use crate::features::drills::args::DrCommand;
use crate::features::endpoint::args::{Dsn, Query};
use crate::features::history::args::{Events, History};
use crate::features::membership::args::{Local, MembersCommand};
use crate::features::planned_work::args::{
    Cancel, Failover, Flush, MaintenanceCommand, Reinit, ReloadArgs, Restart, Switchover,
    WholeCluster,
};
use crate::features::restore::args::Restore;
use crate::features::scrubs::args::Scrub;
use crate::features::security::args::{access, audit, secrets, tls};
use crate::features::settings::args::SettingsCommand;
use crate::features::sites::args::{DemoteCluster, PromoteCluster, handoff};
use crate::features::snapshots::args::SnapshotCommand;
use crate::features::status::args::{Bundle, Explain, List, StatusArgs, Wait};
use crate::features::{endpoint, notifications, quorum_recovery, sites, status, upgrade};
use crate::installer::args::{ImportPatroni, join};
use crate::options::{ChangeArgs, Global, WatchArgs};
use crate::{demo, installer};

const CONNECTION_HELP: &str = "\
Member addresses come from --endpoints, then CLUSTERCTL_ENDPOINTS, then the first existing file of
~/.config/clusterctl.toml and /etc/clusterd/clusterctl.toml, and default to localhost:8009. Any
member accepts commands and forwards changes to the leader. Example file (all keys are optional):

  endpoints = [\"db1.example:8009\", \"db2.example:8009\", \"db3.example:8009\"]
  token_file = \"/etc/clusterd/admin-token\"
  tls_ca = \"/etc/clusterd/tls/ca.crt\"
  tls_cert = \"/etc/clusterd/tls/client.crt\"
  tls_key = \"/etc/clusterd/tls/client.key\"

Data goes to stdout, everything else to stderr.
";

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "clusterctl",
    version,
    about = "Inspect and manage a Matriarch high-availability PostgreSQL cluster",
    after_help = format!("{CONNECTION_HELP}\n{EXIT_CODES_HELP}"),
    max_term_width = 100,
    disable_help_subcommand = true,
    with_task_help()
)]
pub struct Arguments {
    /// Options shared by all commands.
    #[command(flatten, next_help_heading = "Global options")]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The top-level commands. Each must be in one of [`help::GROUPS`].
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List members with their role, state, timeline, LSNs and lag
    List(List),
    /// Show whether each member is consistent with the cluster, and if not, why
    Overview(WatchArgs),
    /// Show the replication topology as a tree
    Topology(WatchArgs),
    /// Show the health of the cluster, each problem with its remedy, and the members
    Status(StatusArgs),
    /// Check that the cluster is ready for a failover, and show how to fix each problem
    Doctor {
        /// Also list the checks that pass, and the jobs
        #[arg(short, long)]
        verbose: bool,
    },
    /// Check every member's data for corruption (page checksums, amcheck)
    Scrub(Scrub),
    /// Explain what a failover would do now, or why a member is not eligible
    Explain(Explain),
    /// Show or follow what happened: changes of primary, problems and operations
    History(History),
    /// Show or follow cluster events, including who caused them
    Events(Events),
    /// List, export or verify the audit log of changes, downloads and refused requests
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Switch the primary role to the named standby, or to the best one
    Switchover(Switchover),
    /// Force a failover that would not happen automatically; may lose transactions
    Failover(Failover),
    /// Demote the primary and turn this cluster into a standby cluster of another one
    DemoteCluster(DemoteCluster),
    /// Promote a standby cluster: stop following the other cluster and accept writes
    PromoteCluster(PromoteCluster),
    /// Hand off the database to this standby cluster after a disaster
    #[command(subcommand)]
    Handoff(handoff::HandoffCommand),
    /// Pair two clusters at different sites, show their state and switch their roles
    #[command(subcommand)]
    Site(sites::args::SiteCommand),
    /// Restart PostgreSQL on members, one at a time
    Restart(Restart),
    /// Regenerate and reload the PostgreSQL configuration on members
    Reload(ReloadArgs),
    /// Reinitialize a standby from a fresh copy of the data
    Reinit(Reinit),
    /// Stop PostgreSQL on all members, cleanly and until `start`
    Stop(WholeCluster),
    /// Start a cluster that `stop` has stopped
    Start(WholeCluster),
    /// Pause automatic failover and all other automatic actions
    Pause(ChangeArgs),
    /// Resume automatic actions after a pause
    Resume(ChangeArgs),
    /// Cancel an operation that is in progress or scheduled
    Cancel(Cancel),
    /// Cancel a scheduled switchover or restart
    Flush(Flush),
    /// Start or end maintenance of a member: not synchronous, promoted or load balanced
    #[command(subcommand)]
    Maintenance(MaintenanceCommand),
    /// Show and change cluster settings: durability mode, zones, timing, parameters
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// Create a cluster on this host, or adopt its PostgreSQL server
    Init(installer::args::Init),
    /// Make this host a member of the cluster that a join string names
    Join(join::Join),
    /// End the cluster, and return its primary to stock PostgreSQL or Patroni
    Unmanage(installer::args::Unmanage),
    /// Print a join string, with which new hosts can join for a limited time
    Invite(join::Invite),
    /// List, add, remove and replace members
    #[command(subcommand)]
    Members(MembersCommand),
    /// Create, list and revoke named tokens, each with a role
    #[command(subcommand)]
    Token(access::TokenCommand),
    /// Rotate the admin token or a database password on all members
    #[command(subcommand)]
    Secret(secrets::SecretCommand),
    /// Send problems and events to a chat or a paging service
    #[command(subcommand)]
    Webhook(notifications::args::WebhookCommand),
    /// Give roles to client certificates, and show who has access
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Rebuild the cluster from its survivors after a majority is permanently lost
    Recover(quorum_recovery::args::Recover),
    /// Create, list, verify and prune base backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Upgrade PostgreSQL to a new major version; can be undone until confirmed
    Upgrade(upgrade::args::Upgrade),
    /// Restore the cluster to a point in time (PITR); can be undone until confirmed
    Restore(Restore),
    /// Create, download and restore snapshots (the whole cluster in one file)
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Check recovery objectives (RPO, RTO), run drills and write reports
    #[command(subcommand)]
    Dr(DrCommand),
    /// Wait until the cluster reaches a given state
    Wait(Wait),
    /// Print a connection string for the cluster
    Dsn(Dsn),
    /// Run psql against a member (default: the primary)
    Query(Query),
    /// Give applications one address, with or without a pooler
    #[command(subcommand)]
    Endpoint(endpoint::args::EndpointCommand),
    /// Manage the built-in certificate authority and TLS
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Collect diagnostics from every member into a support bundle
    Bundle(Bundle),
    /// Show PostgreSQL's log on this host or another member
    Logs(status::args::Logs),
    /// Show the primary's blocking, blocked and longest sessions
    Sessions(status::args::Sessions),
    /// Manage the member on this host
    Local(Local),
    /// Convert a Patroni configuration file to a clusterd configuration (offline)
    ImportPatroni(ImportPatroni),
    /// Print a shell completion script for clusterctl
    Completions(completions::Completions),
    /// Show the versions of clusterctl and of every member
    Version,
    /// Run a temporary three-member cluster on this machine and measure a failover
    Demo(demo::args::Demo),
    /// Run a member or a pooler in the container image
    #[command(subcommand, hide = true)]
    Container(crate::container::ContainerCommand),
}
