//! `clusterd-backup source`: the backup and the configuration from which a new cluster is restored.

use std::io::Write as _;
use std::path::Path;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use cluster_backup::Repository;
use cluster_backup::format::names;
use cluster_backup::restore::target::Route;
use cluster_backup::restore::{self, RestoreRequest, Target};
use cluster_backup::storage::{configuration, identity, owner};
use cluster_backup::unpack::tablespaces::TablespaceLayout;
use cluster_core::TimelineId;
use cluster_core::features::restore::configuration::{RestoreSource, SavedConfiguration};
use cluster_core::features::restore::state::origin::BackupOrigin;
use cluster_core::features::settings::parameters;
use cluster_core::features::settings::secrets::MASK;
use cluster_host::clock::now_signed_ms;
use cluster_host::error_chain;

use crate::{IdentityArgs, RepositoryArgs, TargetFlags};

/// How a new cluster relates to the one that wrote the repository.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NewCluster {
    /// It runs beside that one.
    Copy,
    /// It takes over that one's repository.
    Replacement,
}

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    unlock: IdentityArgs,
    /// Restore the database with this system identifier. Required if the repository has several.
    #[arg(long)]
    database: Option<u64>,
    #[command(flatten)]
    target: TargetFlags,
    /// If WAL is missing before the target, stop there.
    #[arg(long)]
    stop_at_gap: bool,
    /// Describe a new cluster of this kind.
    #[arg(long)]
    new_cluster: NewCluster,
}

/// Checks that the archive reaches the target, and prints the description as JSON.
pub async fn run(flags: &Flags) -> Result<()> {
    let repository = flags.repository.open_unchecked(&flags.unlock)?;
    let (all, location) = (
        identity::databases(&repository).await?,
        repository.location(),
    );
    ensure!(
        !all.is_empty(),
        "{location} has no backups; check the location, and that it is mounted"
    );
    if let Some(named) = flags.database {
        ensure!(
            all.contains(&named),
            "{location} has no database {named}, only {all:?}"
        );
    }
    let target = crate::target(&flags.target)?;
    let found = read(
        &repository,
        (flags.database, None),
        &target,
        None,
        flags.new_cluster,
    );
    let (mut source, route) = Box::pin(found).await?;
    route.limit(&repository, flags.stop_at_gap).await?;
    if source.origin.takes_over {
        let timeline = source.origin.highest_timeline;
        source
            .notes
            .extend(recent_activity(&repository, route.backup.database, timeline).await?);
    }
    Ok(writeln!(
        std::io::stdout(),
        "{}",
        serde_json::to_string(&source)?
    )?)
}

/// A warning if the cluster that is to be replaced may still be running.
async fn recent_activity(
    repository: &Repository,
    database: u64,
    timeline: TimelineId,
) -> Result<Option<String>> {
    /// Several times the default `archive_timeout`.
    const RECENT_SECONDS: i64 = 300;
    let folder = format!("{}/{:08X}", names::wal(database), timeline.0);
    let Some(newest) = repository.list(&folder).await?.pop() else {
        return Ok(None);
    };
    let age = repository
        .stored_unix_ms(&newest)
        .await?
        .map(|at| (now_signed_ms() - at).max(0) / 1000);
    let age = age.filter(|seconds| *seconds < RECENT_SECONDS);
    Ok(age.map(|seconds| {
        format!("WARNING: the old cluster archived WAL {seconds} s ago, and may still be running")
    }))
}

/// `reached_unix_ms` is the last restored commit, which dates a target that is not a time.
pub(super) async fn read(
    repository: &Repository,
    (database, backup): (Option<u64>, Option<&str>),
    target: &Target,
    reached_unix_ms: Option<i64>,
    kind: NewCluster,
) -> Result<(RestoreSource, Route)> {
    let database = crate::database_of(repository, database).await?;
    let request = RestoreRequest {
        target: target.clone(),
        database: Some(database),
        backup,
        into: Path::new("/"),
        timeline: None,
        bin_dir: None,
        tablespace_layout: TablespaceLayout::Standalone,
    };
    let route = restore::route(repository, request).await?;
    let (backup, takes_over) = (&route.backup, kind == NewCluster::Replacement);
    ensure!(
        backup.database == database || !takes_over,
        "the target precedes a major upgrade, so the new cluster cannot take over this repository; \
         restore a copy, and give it another one"
    );
    let readers = repository.readers_of(backup).await?;
    let at = match target {
        Target::Latest => i64::MAX,
        _ => target
            .unix_ms()
            .or(reached_unix_ms)
            .unwrap_or(backup.ended_unix_ms),
    };
    let (saved, problems) = configuration::load(repository, backup.database, at).await?;
    let mut notes: Vec<String> = problems.iter().take(1).map(|it| error_chain(it)).collect();
    if saved.is_none() {
        notes.push("the repository has no readable configuration; set the parameters, access rules and schedules again".to_owned());
    }
    let mut configuration = saved.unwrap_or_default();
    // Earlier values could encrypt for a retired key, or prune backups that are to be kept.
    match configuration::load(repository, database, i64::MAX).await?.0 {
        Some(latest) => configuration.settings.recovery = latest.settings.recovery,
        None => configuration.settings.recovery.backup_recipients = readers,
    }
    notes.extend(configuration.settings.detach(takes_over));
    notes.extend(adapt_to_host(&mut configuration));
    let timelines = owner::timelines(repository, backup.database).await?;
    let source = RestoreSource {
        origin: BackupOrigin {
            repository: repository.location().to_owned(),
            backup: backup.id.clone(),
            highest_timeline: timelines.into_iter().fold(route.timeline, Ord::max),
            owner: owner::of(repository, backup.database).await?,
            takes_over,
        },
        major: backup.major,
        time: match target {
            Target::Time(time) => Some(time.to_string()),
            _ => None,
        },
        configuration,
        notes,
    };
    Ok((source, route))
}

/// Turns the old primary's own parameters into settings, and removes what could not work here.
/// Returns a note for each omission.
fn adapt_to_host(saved: &mut SavedConfiguration) -> Vec<String> {
    let (settings, mut notes) = (&mut saved.settings, Vec::new());
    for (name, value) in std::mem::take(&mut saved.parameters) {
        let name = name.to_ascii_lowercase();
        if name.ends_with("_preload_libraries") {
            saved.parameters.insert(name, value);
        } else if name != "recovery_min_apply_delay" {
            settings.parameters.insert(name, value);
        }
    }
    let is_missing = |value: &str| value.starts_with('/') && !Path::new(value).exists();
    for all in [
        &mut settings.parameters,
        &mut settings.primary_parameters,
        &mut settings.standby_parameters,
    ] {
        let lacks_tls_file = all
            .iter()
            .any(|(name, value)| name.starts_with("ssl_") && is_missing(value));
        all.retain(|name, value| {
            let is_path = ["file", "_dir", "_directory"]
                .iter()
                .any(|end| name.ends_with(end));
            // Any one of these would keep the built-in certificate from being used.
            let is_identity = ["ssl", "ssl_cert_file", "ssl_key_file"].contains(&name.as_str());
            let problem = if is_path && is_missing(value) || lacks_tls_file && is_identity {
                Some("needs a file that this host lacks".to_owned())
            } else if value == MASK {
                Some("may be a secret".to_owned())
            } else {
                parameters::remote_problem(name, value)
            };
            notes.extend(
                problem
                    .iter()
                    .map(|why| format!("parameter {name} is not restored: it {why}")),
            );
            problem.is_none()
        });
    }
    let mut keep = |line: &String| {
        if line == MASK {
            notes.push("an access rule with a password is not restored".to_owned());
        }
        line != MASK
    };
    saved.hba.retain(&mut keep);
    for lines in settings.access.values_mut() {
        lines.retain(|_, line| keep(line));
    }
    notes
}
