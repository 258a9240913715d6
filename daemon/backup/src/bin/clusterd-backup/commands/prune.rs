//! `clusterd-backup prune`: applies a retention policy.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use cluster_backup::format::generation::ClusterGeneration;
use cluster_backup::retention::prune;
use cluster_backup::retention::reply::{Deletion, PrunePlan, PruneReply};
use cluster_backup::retention::{self, Inventory, Plan, Policy, Refused};
use cluster_backup::storage::holds::Pin;
use cluster_backup::storage::pgbackrest::Stanza;
use cluster_backup::storage::succession::Succession;
use cluster_backup::storage::usability::survey;
use cluster_backup::storage::{identity, owner};
use cluster_backup::{Error, Repository};
use cluster_host::clock::now_signed_ms;
use cluster_host::{system, user};

use crate::{IdentityArgs, RepositoryArgs};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    unlock: IdentityArgs,
    /// Keep point-in-time recovery possible this far back ("7d", "36h").
    #[arg(long, value_parser = cluster_core::base::units::duration)]
    keep_window: Duration,
    /// Prune only the database with this system identifier, and those that upgrades replaced with it.
    #[arg(long)]
    database: Option<u64>,
    /// Keep at least this many backups, regardless of age.
    #[arg(long, default_value = "2")]
    keep_at_least: usize,
    /// Also keep this backup, in this run only. Use `pin` to keep it permanently.
    #[arg(long)]
    pin: Vec<String>,
    /// Print what would be deleted, and change nothing (the default without --yes).
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Delete the objects.
    #[arg(long, group = "mode")]
    yes: bool,
    /// Record this name as the requester. Defaults to the current user.
    #[arg(long)]
    by: Option<String>,
    /// Delete as this generation of the cluster. Required after a quorum recovery.
    #[arg(long)]
    generation: Option<ClusterGeneration>,
    /// Print JSON: what was deleted with --yes, or the plan with --dry-run.
    #[arg(long, requires = "mode")]
    json: bool,
}

/// Plans for each database, and deletes with `--yes`.
pub async fn prune(flags: &Flags) -> Result<()> {
    let repository = flags.repository.open(&flags.unlock).await?;
    let repository = repository.in_generation(flags.generation.clone());
    if let (Some(own), Some(database)) = (&flags.generation, flags.database)
        && owner::of(&repository, database)
            .await?
            .is_some_and(|it| it.0 != own.cluster)
    {
        bail!(Error::ForeignRepository(repository.location().to_owned()));
    }
    let mut deleted = Vec::new();
    let report = |deletion: Deletion| {
        if !flags.json {
            println!("{deletion}");
        }
        deleted.push(deletion);
    };
    match repository.stanza() {
        Some(stanza) => expire(flags, stanza, report).await?,
        None => apply_policy(flags, &repository, report).await?,
    }
    if flags.json && flags.yes {
        println!("{}", serde_json::to_string_pretty(&PruneReply { deleted })?);
    }
    Ok(())
}

async fn apply_policy(
    flags: &Flags,
    repository: &Repository,
    mut report: impl FnMut(Deletion),
) -> Result<()> {
    ensure!(
        flags.keep_at_least > 0,
        "--keep-at-least must be at least 1"
    );
    let policy = Policy {
        window_ms: i64::try_from(flags.keep_window.as_millis())?,
        at_least: flags.keep_at_least,
    };
    let by = flags.by.clone().unwrap_or_else(user::describe_current);
    // Plan every database before deleting anything.
    let mut plans = Vec::new();
    let mut summary = PrunePlan::default();
    let mut databases = identity::databases(repository).await?;
    if let Some(selected) = flags.database {
        let replaced = Succession::of(repository, selected)
            .await?
            .replaced_by(selected);
        databases.retain(|database| *database == selected || replaced.contains(database));
    }
    for database in databases {
        let succession = Succession::of(repository, database).await?;
        let successor = succession.current().filter(|current| *current != database);
        let mut inventory = prune::read_inventory(repository, database).await?;
        let now = now_signed_ms();
        if let Some(successor) = successor
            && succession.is_unused_since(database, now.saturating_sub(policy.window_ms))
        {
            if flags.yes {
                repository.require_latest_generation(successor).await?;
            }
            let listed = survey(repository, Some(successor)).await?;
            let clean = listed
                .usable()
                .filter(|it| listed.condition(&it.id).is_clean());
            inventory.is_obsolete = clean.count() >= policy.at_least;
        }
        inventory.pins.extend(flags.pin.iter().map(|id| Pin {
            backup: id.clone(),
            why: "--pin".to_owned(),
            by: by.clone(),
            at_unix_ms: now,
        }));
        let plan = if succession.may_return_to(database) {
            Err(Refused("the major upgrade is not confirmed".to_owned()))
        } else {
            retention::plan(&inventory, policy, now)
        };
        let plan = match plan {
            // A replaced database gets no further backup, and must not block the current one.
            Err(Refused(why)) if successor.is_some() => {
                writeln!(
                    summary.text,
                    "Database {database}:\n  keep    everything  ({why})"
                )?;
                Plan::default()
            }
            plan => {
                let plan = plan?;
                describe_plan(&mut summary.text, database, &inventory, &plan)?;
                plan
            }
        };
        summary.expired.extend(plan.backups.iter().cloned());
        plans.push((database, inventory, plan, now));
    }
    let known = |id: &String| {
        let mut backups = plans
            .iter()
            .flat_map(|(_, inventory, _, _)| &inventory.backups);
        backups.any(|backup| backup.id == *id)
    };
    if let Some(id) = flags.pin.iter().find(|id| !known(id)) {
        bail!("--pin {id}: there is no backup with this ID; nothing was changed");
    }
    print_plan(flags, &summary)?;
    if !flags.yes {
        return Ok(());
    }
    for (database, inventory, plan, now) in plans {
        if plan.is_empty() {
            continue;
        }
        let by = format!("{by} on {}", system::host_name());
        let record = prune::record(&inventory, &plan, policy, by, now);
        let count = prune::perform(repository, database, &inventory, &plan, record).await?;
        report(Deletion::Objects { database, count });
    }
    Ok(())
}

/// Delegates to pgBackRest, which tracks the dependencies of its own backups.
async fn expire(flags: &Flags, stanza: &Stanza, report: impl FnOnce(Deletion)) -> Result<()> {
    ensure!(
        flags.pin.is_empty(),
        "--pin is not supported with pgBackRest"
    );
    let days = flags.keep_window.as_secs().div_ceil(24 * 3600);
    let days = (!stanza.has_retention().await?).then_some(days);
    if !flags.yes {
        let text = match days {
            Some(days) => format!("pgBackRest would expire backups older than {days} days.\n"),
            None => "pgBackRest would apply its own repo1-retention-full instead.\n".to_owned(),
        };
        let expired = Vec::new();
        return print_plan(flags, &PrunePlan { expired, text });
    }
    stanza.expire(days).await?;
    report(Deletion::Expired {
        older_than_days: days,
    });
    Ok(())
}

fn print_plan(flags: &Flags, plan: &PrunePlan) -> Result<()> {
    let text = &plan.text;
    match (flags.json, flags.yes) {
        (false, false) => println!("{text}Dry run: nothing was changed. Use --yes to delete."),
        (false, true) => print!("{text}"),
        (true, false) => println!("{}", serde_json::to_string_pretty(plan)?),
        (true, true) => {}
    }
    Ok(())
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn describe_plan(
    out: &mut String,
    database: u64,
    inventory: &Inventory,
    plan: &Plan,
) -> Result<()> {
    writeln!(out, "Database {database}:")?;
    for (id, reasons) in &plan.keep {
        writeln!(out, "  keep    {id}  ({})", reasons.join("; "))?;
    }
    for id in &plan.backups {
        writeln!(out, "  delete  {id}")?;
    }
    for (id, condition) in inventory.evidence.judge(&inventory.backups) {
        if !condition.is_clean() {
            writeln!(out, "  note    {}", condition.describe(&id))?;
        }
    }
    if !plan.leftovers.is_empty() {
        writeln!(
            out,
            "  delete  {} of interrupted attempts",
            counted(plan.leftovers.len(), "object")
        )?;
    }
    for id in &plan.aborted {
        writeln!(out, "  delete  {id}  (files of an aborted backup)")?;
    }
    for (timeline, first, last, count) in prune::ranges(&plan.wal) {
        let (first, last) = (first.as_str(), last.as_str());
        writeln!(
            out,
            "  delete  {} of timeline {timeline}, {first} to {last}",
            counted(count, "WAL file")
        )?;
    }
    if !plan.partial_wal.is_empty() {
        writeln!(
            out,
            "  delete  {} of archived or deleted segments",
            counted(plan.partial_wal.len(), "partial WAL chunk")
        )?;
    }
    if !plan.keys.is_empty() {
        writeln!(
            out,
            "  delete  {} of deleted backups",
            counted(plan.keys.len(), "data key")
        )?;
    }
    writeln!(out, "  keep    {}", counted(plan.wal_kept, "WAL file"))?;
    for pin in &inventory.pins {
        if !inventory
            .backups
            .iter()
            .any(|backup| backup.id == pin.backup)
        {
            writeln!(out, "  note    pinned backup {} does not exist", pin.backup)?;
        }
    }
    Ok(())
}
