//! Command-line arguments and help text.

pub mod access;
pub mod audit;
pub mod backup;
pub mod completions;
pub mod demo;
pub mod dr_report;
pub mod drill;
pub mod endpoint;
pub mod handoff;
pub mod help;
pub mod install;
pub mod join;
pub mod logs;
pub mod recover;
pub mod relocate;
mod restore;
pub mod secrets;
pub mod site;
pub mod site_role;
pub mod tls;
pub mod upgrade;

pub use restore::{Restore, RestoreCommand, RestoreTarget};

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use cluster_core::model::settings::recovery::VerifyLevel;

use self::help::TaskHelp as _;
use crate::exit::EXIT_CODES_HELP;
use crate::units::parse_duration;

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
    Audit(audit::Audit),
    /// Switch the primary role to the named standby, or to the best one
    Switchover(Switchover),
    /// Force a failover that would not happen automatically; may lose transactions
    Failover(Failover),
    /// Demote the primary and turn this cluster into a standby cluster of another one
    DemoteCluster(DemoteCluster),
    /// Promote a standby cluster: stop following the other cluster and accept writes
    PromoteCluster(PromoteCluster),
    /// Hand off the database to this standby cluster after a disaster
    Handoff(handoff::Handoff),
    /// Pair two clusters at different sites, show their state and switch their roles
    Site(site::Site),
    /// Restart PostgreSQL on members, one at a time
    Restart(Restart),
    /// Regenerate and reload the PostgreSQL configuration on members
    Reload(ReloadArgs),
    /// Reinitialize a standby from a fresh copy of the data
    Reinit(Reinit),
    /// Pause automatic failover and all other automatic actions
    Pause(ChangeArgs),
    /// Resume automatic actions after a pause
    Resume(ChangeArgs),
    /// Cancel an operation that is in progress or scheduled
    Cancel(Cancel),
    /// Cancel a scheduled switchover or restart
    Flush(Flush),
    /// Start or end maintenance of a member: not synchronous, promoted or load balanced
    Maintenance(Maintenance),
    /// Show and change cluster settings: durability mode, zones, timing, parameters
    Settings(Settings),
    /// Create a cluster on this host, or adopt its PostgreSQL server
    Init(install::Init),
    /// Make this host a member of the cluster that a join string names
    Join(join::Join),
    /// End the cluster, and return its primary to stock PostgreSQL or Patroni
    Unmanage(install::Unmanage),
    /// Print a join string, with which new hosts can join for a limited time
    Invite(join::Invite),
    /// List, add, remove and replace members
    Members(Members),
    /// Create, list and revoke named tokens, each with a role
    Token(access::Token),
    /// Rotate the admin token or a database password on all members
    Secret(secrets::Secret),
    /// Send problems and events to a chat or a paging service
    Webhook(secrets::Webhook),
    /// Give roles to client certificates, and show who has access
    Access(access::Access),
    /// Rebuild the cluster from its survivors after a majority is permanently lost
    Recover(recover::Recover),
    /// Create, list, verify and prune base backups
    Backup(Backup),
    /// Upgrade PostgreSQL to a new major version; can be undone until confirmed
    Upgrade(upgrade::Upgrade),
    /// Restore the cluster to a point in time (PITR); can be undone until confirmed
    Restore(Restore),
    /// Create, download and restore snapshots (the whole cluster in one file)
    Snapshot(Snapshot),
    /// Check recovery objectives (RPO, RTO), run drills and write reports
    Dr(Dr),
    /// Wait until the cluster reaches a given state
    Wait(Wait),
    /// Print a connection string for the cluster
    Dsn(Dsn),
    /// Run psql against a member (default: the primary)
    Query(Query),
    /// Give applications one address, with or without a pooler
    Endpoint(endpoint::Endpoint),
    /// Manage the built-in certificate authority and TLS
    Tls(tls::Tls),
    /// Collect diagnostics from every member into a support bundle
    Bundle(Bundle),
    /// Show or follow the log of the PostgreSQL server on this host
    Logs(logs::Logs),
    /// Manage the member on this host
    Local(Local),
    /// Convert a Patroni configuration file to a clusterd configuration (offline)
    ImportPatroni(ImportPatroni),
    /// Print a shell completion script for clusterctl
    Completions(completions::Completions),
    /// Show the versions of clusterctl and of every member
    Version,
    /// Run a temporary three-member cluster on this machine and measure a failover
    Demo(demo::Demo),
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

/// Arguments of `status`.
#[derive(Clone, Copy, Debug, Args)]
pub struct StatusArgs {
    /// Also show the lease, synchronous replication, failover candidates and latest decisions
    #[arg(short, long)]
    pub verbose: bool,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `list`.
#[derive(Clone, Copy, Debug, Args)]
pub struct List {
    /// Show all columns, including empty ones and the reason for a pending restart
    #[arg(short, long)]
    pub extended: bool,
    /// Print the current time above the table
    #[arg(short, long)]
    pub timestamp: bool,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `import-patroni`.
#[derive(Clone, Debug, Args)]
pub struct ImportPatroni {
    /// Read this member's Patroni configuration file or directory
    #[arg(value_name = "PATRONI.YML")]
    pub file: PathBuf,
    /// List all members of the new cluster, comma-separated:
    /// db1=10.0.0.1,db2=10.0.0.2,db3=10.0.0.3:witness
    #[arg(
        long,
        required = true,
        value_delimiter = ',',
        value_name = "NAME=HOST[:PORT][:witness]"
    )]
    pub members: Vec<String>,
    /// Read the output of `patronictl show-config` from this file (default: use bootstrap.dcs)
    #[arg(long, value_name = "FILE")]
    pub dynamic: Option<PathBuf>,
    /// Write the configuration, the secrets and the list of unconverted settings to this new
    /// directory
    #[arg(long, value_name = "FOLDER", default_value = "clusterd-config")]
    pub folder: PathBuf,
}

/// Arguments of `dr`.
#[derive(Clone, Debug, Args)]
pub struct Dr {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: DrCommand,
}

/// Disaster recovery subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum DrCommand {
    /// Show each recovery objective, its latest measurement, and whether and since when it is
    /// breached
    Status(WatchArgs),
    /// Rehearse a failover, a restore or the promotion of a passive site, and record RTO and RPO
    Drill(drill::Drill),
    /// Write an HTML and a JSON report that compare the objectives with real failovers, drills and
    /// restore tests
    Report(dr_report::DrReport),
}

/// Arguments of `explain`.
#[derive(Clone, Debug, Args)]
pub struct Explain {
    /// Explain why this member is not promotable or not synchronous, and what it is waiting for
    #[arg(value_name = "MEMBER")]
    pub member: Option<String>,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `events`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Events {
    /// Show every entry, including the internal steps of each change
    #[arg(short, long)]
    pub verbose: bool,
    /// Stream new events until interrupted, reconnecting to another member if necessary
    #[arg(short, long)]
    pub follow: bool,
    /// Start with this many of the latest events (0: all retained events)
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    pub limit: u32,
    /// Start after the event with this index
    #[arg(long, value_name = "INDEX", conflicts_with = "limit")]
    pub after: Option<u64>,
}

/// Arguments of `bundle`.
#[derive(Clone, Debug, Args)]
pub struct Bundle {
    /// Write the bundle to this file, which must end in .tar.zst and must not exist
    #[arg(value_name = "FILE.tar.zst")]
    pub file: Option<PathBuf>,
}

/// Arguments of `history`.
#[derive(Clone, Copy, Debug, Args)]
pub struct History {
    /// Show every entry, including the internal steps of each change
    #[arg(short, long)]
    pub verbose: bool,
    /// Stream entries with their actors until interrupted, reconnecting if necessary
    #[arg(short, long, conflicts_with = "watch")]
    pub follow: bool,
    /// Show only this many of the latest entries
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub limit: u32,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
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

/// Arguments of `switchover`.
#[derive(Clone, Debug, Args)]
pub struct Switchover {
    /// Promote this member (default: the best standby)
    #[arg(long, value_name = "MEMBER", alias = "candidate")]
    pub to: Option<String>,
    /// Proceed only if this member is the primary when the switchover starts
    #[arg(long, value_name = "MEMBER", aliases = ["leader", "primary"])]
    pub from: Option<String>,
    /// Schedule for this time: "2026-11-24 03:00 UTC", "tomorrow 03:00 Europe/Berlin", "in 2 hours"
    #[arg(long, value_name = "TIME")]
    pub scheduled: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `failover`.
#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Promote this member
    #[arg(long, value_name = "MEMBER", alias = "candidate")]
    pub to: String,
    /// Proceed although the paired site has more WAL than every reachable member
    #[arg(long)]
    pub accept_wal_loss: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `demote-cluster`.
#[derive(Clone, Debug, Args)]
pub struct DemoteCluster {
    /// Follow the cluster with these hosts and PostgreSQL port, optionally through a replication
    /// slot
    #[arg(long, value_name = "HOST[,HOST…]:PORT [slot=NAME]")]
    pub to: String,
    /// Do not verify that the other cluster has all WAL; commits that it lacks can be lost
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the demotion to finish, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}

/// Arguments of `promote-cluster`.
#[derive(Clone, Debug, Args)]
pub struct PromoteCluster {
    /// Proceed although the paired site has more WAL and no primary
    #[arg(long)]
    pub accept_wal_loss: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for a primary, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}

/// Arguments of `reload`.
#[derive(Clone, Debug, Args)]
pub struct ReloadArgs {
    /// Reload these members (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Select only members with this role
    #[arg(short, long, value_name = "ROLE", value_parser = ["primary", "replica"])]
    pub role: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `flush`.
#[derive(Clone, Debug, Args)]
pub struct Flush {
    /// Select what to cancel: `switchover`, or `restart` followed by member names
    #[arg(required = true, value_name = "switchover | restart MEMBER")]
    pub words: Vec<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `maintenance`.
#[derive(Clone, Debug, Args)]
pub struct Maintenance {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: MaintenanceCommand,
}

/// Subcommands of `maintenance`.
#[derive(Clone, Debug, Subcommand)]
pub enum MaintenanceCommand {
    /// Start maintenance and wait until no commit depends on the member, so that it is safe to stop
    On(MaintenanceOn),
    /// End maintenance and return the member to normal service
    Off(MaintenanceOff),
}

/// Arguments of `maintenance on`.
#[derive(Clone, Debug, Args)]
pub struct MaintenanceOn {
    /// Put this member into maintenance; for the primary, run `clusterctl switchover` first
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// End maintenance automatically after this time, e.g. 30min, 4h (at most 30 days); repeat the
    /// command to extend it
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    pub length: Duration,
    /// Proceed even if too few synchronous standbys or no failover candidate would remain
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `maintenance off`.
#[derive(Clone, Debug, Args)]
pub struct MaintenanceOff {
    /// Take this member out of maintenance
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Conditions that a member must meet to be restarted.
#[derive(Clone, Debug, Default, Args)]
pub struct RestartConditions {
    /// Restart only members with this role
    #[arg(
        short,
        long,
        value_name = "ROLE",
        value_parser = ["primary", "replica", "standby_leader"],
        conflicts_with = "pending"
    )]
    pub role: Option<String>,
    /// Restart only members that run a PostgreSQL version older than this, e.g. 15.21
    #[arg(long, value_name = "VERSION", conflicts_with = "pending")]
    pub pg_version: Option<String>,
    /// Restart only members with a pending restart
    #[arg(long, conflicts_with = "pending")]
    pub if_pending: bool,
}

/// Arguments of `restart`.
#[derive(Clone, Debug, Args)]
pub struct Restart {
    /// Restart these members (default with --role or --any: all except witnesses)
    #[arg(
        required_unless_present_any = ["pending", "role", "any"],
        conflicts_with = "pending",
        value_name = "MEMBER"
    )]
    pub members: Vec<String>,
    /// Restart only the first matching member
    #[arg(long, conflicts_with_all = ["pending", "scheduled"])]
    pub any: bool,
    /// Perform a rolling restart of all members with a pending restart: the standbys one at a time
    /// while others acknowledge commits, then the primary through a switchover
    #[arg(long)]
    pub pending: bool,
    /// Schedule for this time: "2026-11-24 03:00 UTC", "tomorrow 03:00 Europe/Berlin", "in 2 hours"
    #[arg(long, value_name = "TIME", conflicts_with = "pending")]
    pub scheduled: Option<String>,
    /// Conditions, evaluated when the restart is due.
    #[command(flatten)]
    pub conditions: RestartConditions,
    /// Fail a scheduled restart that takes longer than this
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "scheduled")]
    pub limit: Option<Duration>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the restart to finish, e.g. 10min, 1h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10min")]
    pub timeout: Duration,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `reinit`.
#[derive(Clone, Debug, Args)]
pub struct Reinit {
    /// Reinitialize this standby
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Restore from the latest backup and the WAL archive instead of copying a running server
    #[arg(long)]
    pub from_backup: bool,
    /// Clone from the primary, regardless of the member's configuration and tags
    #[arg(long, alias = "from-leader", conflicts_with = "from_backup")]
    pub from_primary: bool,
    /// Abort any clone that is in progress on the member
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the copy to finish, e.g. 30min, 6h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    pub timeout: Duration,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cancel`.
#[derive(Clone, Debug, Args)]
pub struct Cancel {
    /// Cancel the operation with this ID, as shown by `status`, or the only one of this kind
    #[arg(value_name = "REQUEST")]
    pub request: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `settings`.
#[derive(Clone, Debug, Args)]
pub struct Settings {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: SettingsCommand,
}

/// Subcommands of `settings`.
#[derive(Clone, Debug, Subcommand)]
pub enum SettingsCommand {
    /// Show all settings and each member's synchronous priority
    Show,
    /// Change one or more settings atomically
    #[command(after_help = help::settings_keys())]
    Set(SetSettings),
    /// Edit all settings in an editor (VISUAL or EDITOR)
    #[command(after_help = help::settings_keys())]
    Edit(ChangeArgs),
    /// Merge a file into the settings, or replace them with it
    Apply(ApplySettings),
    /// Show the latest 20 revisions: who changed what, when and why
    History,
    /// Compare two revisions, or one revision with the current settings
    Diff(Diff),
    /// Restore an earlier revision as a new revision
    Rollback(Rollback),
}

/// Arguments of `settings diff`.
#[derive(Clone, Debug, Args)]
pub struct Diff {
    /// Compare from this revision (see `settings history`)
    #[arg(value_name = "REVISION")]
    pub from: u64,
    /// Compare to this revision (default: the current settings)
    #[arg(value_name = "REVISION")]
    pub to: Option<u64>,
}

/// Arguments of `settings apply`.
#[derive(Clone, Debug, Args)]
pub struct ApplySettings {
    /// Read KEY = VALUE lines, or the JSON, YAML or TSV of `settings show`, from this file (`-`: stdin)
    ///
    /// Settings that the file omits are kept, unless you pass --replace.
    pub file: PathBuf,
    /// Keep the settings that the file omits (default)
    #[arg(long, conflicts_with = "replace")]
    pub merge: bool,
    /// Reset the settings that the file omits to their defaults
    #[arg(long)]
    pub replace: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `settings rollback`.
#[derive(Clone, Debug, Args)]
pub struct Rollback {
    /// Restore this revision (see `settings history`)
    #[arg(value_name = "REVISION")]
    pub revision: u64,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `settings set`.
#[derive(Clone, Debug, Args)]
pub struct SetSettings {
    /// Set these keys to these values
    #[arg(required = true, value_name = "KEY=VALUE")]
    pub assignments: Vec<String>,
    /// Change the settings of this member only
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Refuse the change if the settings have changed since this revision
    #[arg(long, value_name = "REVISION")]
    pub expected_revision: Option<u64>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `members`.
#[derive(Clone, Debug, Args)]
pub struct Members {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: MembersCommand,
}

/// Subcommands of `members`.
#[derive(Clone, Debug, Subcommand)]
pub enum MembersCommand {
    /// List members with their Raft IDs, addresses and versions
    List,
    /// Add a new host, which catches up with Raft, becomes a voter and starts a standby
    Add(Add),
    /// Remove a member permanently
    Remove(Remove),
    /// Replace a member that lost its disk; the host rejoins under a new Raft ID
    Replace(Replace),
}

/// Arguments of `members add`.
#[derive(Clone, Debug, Args)]
pub struct Add {
    /// Add the host that has this name in its configuration file
    #[arg(value_name = "NAME")]
    pub member: String,
    /// Use this gRPC address; required if the host has not requested to join yet
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: Option<String>,
    /// Add the host as a witness (a voter without PostgreSQL)
    #[arg(long, requires = "peer")]
    pub witness: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `members remove`.
#[derive(Clone, Debug, Args)]
pub struct Remove {
    /// Remove this member
    #[arg(value_name = "NAME")]
    pub member: String,
    /// Proceed even if this reduces the cluster's fault tolerance or durability
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `members replace`.
#[derive(Clone, Debug, Args)]
pub struct Replace {
    /// Replace this member
    #[arg(value_name = "NAME")]
    pub member: String,
    /// Use this new gRPC address (default: keep the current one)
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `wait`.
#[derive(Clone, Debug, Args)]
#[group(id = "what", required = true, multiple = true, args = ["healthy", "primary", "streaming"])]
pub struct Wait {
    /// Wait until a primary accepts writes, all standbys stream, the synchronous standbys are
    /// stable and no check fails
    #[arg(long)]
    pub healthy: bool,
    /// Wait until this member is the primary and accepts writes
    #[arg(long, value_name = "NAME")]
    pub primary: Option<String>,
    /// Wait until every standby streams from the current primary
    #[arg(long)]
    pub streaming: bool,
    /// Wait until any member is the primary and accepts writes
    #[arg(long)]
    pub open: bool,
    /// Wait at most this long, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}

/// Arguments of `scrub`.
#[derive(Clone, Debug, Args)]
pub struct Scrub {
    /// Show the latest results without starting a scrub
    #[arg(long, conflicts_with_all = ["no_wait", "reason"])]
    pub status: bool,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
    /// Wait this long for the results, e.g. 30s, 5min, 2h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
    pub timeout: Duration,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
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

/// Arguments of `backup`.
#[derive(Clone, Debug, Args)]
pub struct Backup {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: BackupCommand,
}

/// Subcommands of `backup`.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Turn on WAL archiving and scheduled backups on every member, and take the first backup
    Enable(backup::EnableBackups),
    /// Turn off WAL archiving and scheduled backups; the repository is kept
    Disable(backup::Rollout),
    /// Take a base backup from a standby, or from the primary if there is no standby
    Create(CreateBackup),
    /// List the backups in the repository
    List,
    /// Check that a backup can be restored, by default with a test restore on a standby's host
    Verify(VerifyBackup),
    /// Delete the backups and WAL that retention no longer requires
    Prune(PruneBackups),
}

/// Arguments of `backup verify`.
#[derive(Clone, Debug, Args)]
pub struct VerifyBackup {
    /// Verify this backup (default: the latest)
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<String>,
    /// Verify to this depth: files, archive, start or replay (default: the setting verify_level)
    #[arg(long, value_name = "LEVEL")]
    pub level: Option<VerifyLevel>,
    /// Member, dry run, reason and timeout.
    #[command(flatten)]
    pub job: RepositoryJob,
}

/// Arguments of `backup prune`.
#[derive(Clone, Debug, Args)]
pub struct PruneBackups {
    /// Keep point-in-time recovery possible this far back (default: the setting keep_window)
    // Unlike a timeout, this needs a unit: `7` must not be read as seconds.
    #[arg(long, value_name = "TIME", value_parser = cluster_core::model::units::duration)]
    pub keep_window: Option<Duration>,
    /// Keep at least this many backups (default: the setting keep_at_least)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep_at_least: Option<u32>,
    /// Member, dry run, reason and timeout.
    #[command(flatten)]
    pub job: RepositoryJob,
}

/// Options of `backup verify` and `backup prune`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("reason", |reason| reason.help("Record this reason in the audit log")))]
pub struct RepositoryJob {
    /// Run on this member (default: one that can read the repository, preferably a standby)
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the result, e.g. 30min, 6h; the job continues afterwards
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
    pub timeout: Duration,
}

/// Arguments of `backup create`.
#[derive(Clone, Debug, Args)]
pub struct CreateBackup {
    /// Take the backup from this member
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Take a full backup, regardless of the settings
    #[arg(long, group = "type")]
    pub full: bool,
    /// Store the blocks changed since the latest full backup
    #[arg(long, group = "type")]
    pub differential: bool,
    /// Store the blocks changed since the latest backup
    #[arg(long, group = "type")]
    pub incremental: bool,
    /// Record this reason in the member's log
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `snapshot`.
#[derive(Clone, Debug, Args)]
pub struct Snapshot {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

/// Subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Start a snapshot of a standby (or of the primary if there is none) and print its UUID
    Create(CreateSnapshot),
    /// Show a snapshot's status on each member: processing, completed, missing or failed
    Status(SnapshotStatus),
    /// List all recorded snapshots, newest first
    List,
    /// Write a completed snapshot to stdout and verify its checksum
    Download {
        /// Download the snapshot with this UUID
        #[arg(value_name = "UUID")]
        uuid: String,
    },
    /// Create a new cluster's data directory from a snapshot file; run on its host as the
    /// PostgreSQL user
    Restore(RestoreSnapshot),
}

/// Arguments of `snapshot create`.
#[derive(Clone, Debug, Args)]
pub struct CreateSnapshot {
    /// Take the snapshot from this member
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Encrypt for this public key (see `clusterd-backup key generate`); repeatable. Defaults to
    /// backup.recipients of the member that receives the request
    #[arg(long = "recipient", value_name = "KEY", conflicts_with = "plain")]
    pub recipients: Vec<String>,
    /// Do not encrypt the snapshot
    #[arg(long)]
    pub plain: bool,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `snapshot status`.
#[derive(Clone, Debug, Args)]
pub struct SnapshotStatus {
    /// Show the snapshot with this UUID
    #[arg(value_name = "UUID")]
    pub uuid: String,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `snapshot restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreSnapshot {
    /// Restore this snapshot file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Restore into this empty or new directory (absolute path): postgres.data_dir of one member of
    /// the new cluster
    #[arg(long, value_name = "DIR")]
    pub into: PathBuf,
    /// Use the PostgreSQL binaries in this directory
    #[arg(long, value_name = "DIR")]
    pub bin_dir: PathBuf,
    /// Decrypt with the private key in this file
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// Relocate a tablespace (default: its original directory); repeatable
    #[arg(long, value_name = "THEIRS=OURS")]
    pub tablespace_mapping: Vec<String>,
}

/// Arguments of `local`.
#[derive(Clone, Debug, Args)]
pub struct Local {
    /// Read the daemon's configuration from this file or directory [default:
    /// /etc/clusterd/clusterd.toml]
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "CLUSTERD_CONFIG",
        hide_env_values = true
    )]
    pub config: Option<PathBuf>,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: LocalCommand,
}

/// Subcommands of `local`.
#[derive(Clone, Debug, Subcommand)]
pub enum LocalCommand {
    /// Switch over if this member is the primary, then stop PostgreSQL
    Leave(Leave),
    /// Check whether the quorum would survive a restart of this daemon (exit code 0: yes, 3: no)
    MayRestart,
    /// Change the daemon's log level until it restarts
    LogLevel(LogLevel),
    /// Send an HTTP health check, for keepalived (exit code 0: passed, 8: failed, 4: no response)
    Probe(Probe),
    /// Change the addresses of members that have moved with their data; run it on each of them
    Move(relocate::Move),
}

/// Arguments of `local leave`.
#[derive(Clone, Debug, Args)]
pub struct Leave {
    /// Run as ExecStop of this systemd unit: skip the prompt, and do nothing if the unit is
    /// restarting or its daemon has already exited
    #[arg(long, value_name = "UNIT")]
    pub unit: Option<String>,
    /// Stop PostgreSQL anyway if the switchover takes longer than this
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    pub timeout: Duration,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `local probe`.
#[derive(Clone, Debug, Args)]
pub struct Probe {
    /// The path, such as /primary or /endpoint
    pub path: String,
    /// Send it to this HTTP address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8008")]
    pub address: String,
    /// Wait this long for the response, e.g. 500ms, 5s
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1s")]
    pub timeout: Duration,
}

/// Arguments of `local log-level`.
#[derive(Clone, Debug, Args)]
pub struct LogLevel {
    /// Set this level (error, warn, info, debug, trace) or filter (info,clusterd::raft=debug)
    #[arg(value_name = "LEVEL")]
    pub level: String,
}
