//! The arguments of `restore`, and the plan that they lead to.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use cluster_backup::Repository;
use cluster_backup::format::time::format_time;
use cluster_backup::restore::{self, Plan, RestoreRequest, Scope, Target};
use cluster_backup::unpack::tablespaces::TablespaceLayout;

use super::destination::{Content, OWN_ENTRIES};
use crate::{IdentityArgs, RepositoryArgs, TargetFlags, recovery};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    #[command(flatten)]
    pub unlock: IdentityArgs,
    /// Restore into this absolute path, an empty or new directory that becomes the data directory.
    /// An interrupted restore in it is continued.
    #[arg(long)]
    pub into: PathBuf,
    /// Replace the data of the stopped server in that directory, fetching only the blocks that differ.
    #[arg(long)]
    pub delta: bool,
    /// Do not ask before --delta replaces data.
    #[arg(long, short)]
    pub yes: bool,
    /// Restore only the database that had this name at the time of the backup. Repeatable.
    #[arg(long, value_name = "NAME")]
    pub database: Vec<String>,
    #[command(flatten)]
    pub target: TargetFlags,
    /// Restore from this backup. Defaults to the newest that ended before the target.
    #[arg(long)]
    pub backup: Option<String>,
    /// If WAL is missing before the target, stop there and discard the commits after the gap.
    #[arg(long)]
    pub stop_at_gap: bool,
    /// Set a server parameter in the copy, such as shared_preload_libraries. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = recovery::config::parameter)]
    pub parameter: Vec<(String, String)>,
    /// Only unpack the backup; the caller configures recovery.
    #[arg(long, hide = true)]
    pub unpack_only: bool,
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not take a lease; the caller holds one.
    #[arg(long, hide = true)]
    pub no_lease: bool,
    /// Start the server, wait until it reaches the target, and print how to connect. Not allowed as
    /// root.
    #[arg(long, requires = "bin_dir")]
    pub start: bool,
    /// Use the PostgreSQL binaries in this directory.
    #[arg(long)]
    pub bin_dir: Option<PathBuf>,
}

impl Flags {
    pub fn request(&self) -> String {
        let TargetFlags {
            to,
            lsn,
            xid,
            name,
            timeline,
            ..
        } = &self.target;
        serde_json::json!([to, lsn, xid, name, timeline, self.backup, self.database]).to_string()
    }

    pub fn failure(&self) -> String {
        format!("could not restore into {}", self.into.display())
    }

    pub fn content(&self) -> Result<Content> {
        Content::of(&self.into, &self.request(), self.delta).with_context(|| self.failure())
    }

    pub async fn plan(
        &self,
        repository: &Repository,
        target: Target,
        excluded: Vec<String>,
    ) -> Result<Plan> {
        let request = RestoreRequest {
            target,
            database: None,
            backup: self.backup.as_deref(),
            into: &self.into,
            timeline: self.target.timeline,
            bin_dir: self.bin_dir.as_deref(),
            tablespace_layout: TablespaceLayout::Standalone,
        };
        let scope = Scope {
            keep: OWN_ENTRIES.map(str::to_owned).to_vec(),
            databases: self.database.clone(),
            excluded,
            ..Scope::default()
        };
        let plan = restore::plan_with(repository, request, scope).await?;
        print_plan(&plan);
        Ok(plan)
    }
}

fn print_plan(plan: &Plan) {
    for reason in &plan.skipped {
        println!("Skipped: {reason}.");
    }
    let backup = &plan.route.backup;
    if !plan.condition.is_clean() {
        println!("Warning: {}.", plan.condition.describe(&backup.id));
    }
    println!(
        "From backup {} of {} (complete {}, consistent at {} on timeline {}, {} bytes{}), then WAL until {}, along timeline {}.",
        backup.id,
        backup.member,
        format_time(backup.ended_unix_ms),
        backup.end,
        backup.timeline,
        plan.bytes,
        match plan.builds_on.len() {
            0 => String::new(),
            before => format!(", including the {before} backup(s) it depends on"),
        },
        plan.route.target,
        plan.route.timeline,
    );
    let omitted: Vec<&str> = plan
        .selection
        .omitted
        .values()
        .map(String::as_str)
        .collect();
    if !omitted.is_empty() {
        println!(
            "Omitted databases, which will refuse connections: {}.",
            omitted.join(", ")
        );
    }
}
