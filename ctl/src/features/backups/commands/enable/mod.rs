//! `backup enable` and `backup disable`. Every step can be repeated, so an interrupted command is
//! continued by running it again.

mod input;
mod members;

use cluster_core::RunKind;
use cluster_core::features::backups::state::repository::{BackupSetup, Destination};
use cluster_core::features::settings::literal;
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use tokio::time::Instant;

use crate::client::Admin;
use crate::client::follow::poll_interval;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::backups::args::{CreateBackup, EnableBackups, Rollout};
use crate::features::backups::dispatch::call_first_capable_member;
use crate::features::settings;
use crate::features::settings::commands::consent;
use crate::output::confirm;
use crate::request::requester;
use members::Access;

type Rows = Vec<(String, String)>;

const REPOSITORY: &str = "backup_repository";
const BACKUP: &str = "backup_schedule";
const VERIFY: &str = "verify_schedule";
const PRUNE: &str = "prune_schedule";

/// How long the leader may take to start a scheduled backup that is due, and members to reload.
const START_LIMIT: std::time::Duration = std::time::Duration::from_secs(15);

pub(super) async fn enable(context: &Context, args: &EnableBackups) -> Result<(), CliError> {
    let (status, rollout) = (context.status().await?, &args.rollout);
    if status.primary().is_none() && status.standby_cluster.is_none() {
        return Err(CliError::new(
            ExitKind::Refused,
            "the cluster has no primary; see `clusterctl status`",
        ));
    }
    let members = members::databases(&status);
    // Each must prove that it can use the repository, and receive the credentials.
    let names: Vec<String> = members.iter().map(|it| it.name.clone()).collect();
    crate::client::absent::require_up(&context.client, &names).await?;
    let before = settings::commands::settings(context).await?;
    let current = current_setup(context, &before, &members, rollout).await?;
    let (mut setup, secrets) = input::read(args, &current)?;
    let identity = input::identity(args, &mut setup)?;
    let location = setup.store().map_or("", |store| &store.location);
    let has_secrets = !secrets.is_empty() || !identity.is_empty();
    if has_secrets && !context.client.uses_tls() {
        let text =
            "the credentials are sent to the members unencrypted (see `clusterctl tls enable`)";
        confirm::warnings(context.global.yes, &[text.to_owned()])?;
    }
    let preparation = v1::PrepareRepositoryRequest {
        by: requester(rollout.change.reason.as_deref()),
        settings: setup.rows().into_iter().collect(),
        secrets,
        identity,
        token: rand::random(),
        takes_over: args.take_over,
        ..v1::PrepareRepositoryRequest::default()
    };
    eprintln!("Checking {location} from every database member …");
    let access = members::test_access(context, &members, &preparation).await?;

    let mut rows = setup.rows();
    if setup.copies.is_empty() {
        rows.push(("backup_copies".to_owned(), String::new()));
    }
    let (schedules, notes) = schedules(&before, &access, current.store().is_none());
    let mut plan = assign(
        context,
        rollout,
        &[rows.clone(), schedules.clone()].concat(),
        None,
        true,
    )
    .await?;
    plan.notes.extend(notes);
    plan.lowers = current.warnings(&setup);
    if access.is_transfer {
        plan.lowers.push(format!("the cluster that owns {location} or its copy can no longer archive there, and restores \
             return the data of this cluster"));
    }
    if access.has_content && current.store().is_none_or(|old| !old.is_at(location)) {
        plan.lowers.push(format!(
            "{location} already has backups or WAL of this database; WAL that was not archived \
             meanwhile is reported as a gap"
        ));
    }
    if access.has_content
        && schedules
            .iter()
            .any(|(key, schedule)| key == PRUNE && schedule != "off")
        && has_backups(context, &status, location).await
    {
        plan.lowers.push(
            "existing backups are deleted according to keep_window and keep_at_least".to_owned(),
        );
    }
    if rollout.change.dry_run {
        return context.write(&settings::commands::changed(&plan, true));
    }
    consent::ask(context, &plan, "backup enable")?;

    for (index, member) in members.iter().enumerate() {
        let message = v1::PrepareRepositoryRequest {
            is_first: index == 0,
            ..preparation.clone()
        };
        members::prepare(context, member, message).await?;
    }
    let revision = assign(context, rollout, &rows, Some(before.revision), false)
        .await?
        .revision;
    let protected = Box::pin(protect(context, rollout, &members, revision, &schedules)).await;
    let (backup, segment) = protected.map_err(unfinished)?.unzip();
    let mut report = settings::commands::changed(&plan, false);
    report.human += &match backup.as_ref().zip(segment.as_ref()) {
        Some((backup, segment)) => format!(
            "Backups are enabled: {location} has backup {backup} and WAL up to {segment}.\n"
        ),
        None => format!(
            "Every member can write to {location}. Archiving and backups start when this site is promoted.\n"
        ),
    };
    report.data["repository"] = location.into();
    report.data["backup"] = backup.into();
    report.data["segment"] = segment.into();
    context.write(&report)
}

/// Moves a repository from the only member's config file to the settings, and checks that WAL is
/// archived. The schedules stay as they are.
pub(crate) async fn adopt(context: &Context, args: &EnableBackups) -> Result<(), CliError> {
    let (status, rollout) = (context.status().await?, &args.rollout);
    let (members, before) = (
        members::databases(&status),
        settings::commands::settings(context).await?,
    );
    let current = current_setup(context, &before, &members, rollout).await?;
    let (mut setup, secrets) = input::read(args, &current)?;
    if let Destination::Store(store) = &mut setup.repository {
        store.uses_host_role = store.is_object_store() && secrets.is_empty();
    }
    let preparation = v1::PrepareRepositoryRequest {
        by: requester(rollout.change.reason.as_deref()),
        settings: setup.rows().into_iter().collect(),
        secrets,
        is_first: true,
        ..v1::PrepareRepositoryRequest::default()
    };
    for member in &members {
        members::prepare(context, member, preparation.clone()).await?;
    }
    let revision = assign(context, rollout, &setup.rows(), None, false)
        .await?
        .revision;
    await_members(context, rollout, &members, revision).await?;
    archive_segment(context, rollout, revision).await.map(drop)
}

pub(super) async fn disable(context: &Context, rollout: &Rollout) -> Result<(), CliError> {
    let keys = [REPOSITORY, BACKUP, VERIFY, PRUNE, "restore_drill_schedule"];
    let rows = keys.map(|key| (key.to_owned(), "off".to_owned()));
    let mut reply = assign(context, rollout, &rows, None, true).await?;
    if !rollout.change.dry_run {
        consent::ask(context, &reply, "backup disable")?;
        let status = context.status().await?;
        reply = assign(context, rollout, &rows, None, false).await?;
        let members = members::databases(&status).into_iter();
        let (absent, present): (Vec<_>, Vec<_>) =
            members.partition(|member| member.state == "unknown");
        await_members(context, rollout, &present, reply.revision)
            .await
            .map_err(unfinished)?;
        reply.notes.extend(
            absent
                .iter()
                .map(|member| format!("{} applies the change when it is back", member.name)),
        );
    }
    context.write(&settings::commands::changed(&reply, rollout.change.dry_run))
}

/// The settings, completed from the members' config files, so that encryption and copies continue.
async fn current_setup(
    context: &Context,
    settings: &v1::SettingsReply,
    members: &[&v1::MemberStatus],
    rollout: &Rollout,
) -> Result<BackupSetup, CliError> {
    let rows = settings.rows.iter().map(|row| (&row.key, &row.value));
    let shared = BackupSetup::from_rows(rows).map_err(CliError::unexpected)?;
    let (mut setup, began) = (shared.clone(), Instant::now());
    for member in members {
        let running = loop {
            let reply = members::confirm(context, member, confirmation(rollout, 0, true)).await;
            let running = reply.and_then(|reply| {
                BackupSetup::from_rows(&reply.settings).map_err(CliError::unexpected)
            });
            // After an interrupted run, the members may still be reloading.
            let is_settled = match &running {
                Ok(running) => shared.or(running) == *running,
                Err(error) => {
                    shared == BackupSetup::default() || matches!(error.kind, ExitKind::NotAllowed)
                }
            };
            if is_settled || began.elapsed() > START_LIMIT {
                break running?;
            }
            tokio::time::sleep(poll_interval(began.elapsed())).await;
        };
        setup = setup.or(&running);
    }
    Ok(setup)
}

/// Whether a repository with content may have backups. After an interrupted run it has only WAL.
async fn has_backups(context: &Context, status: &v1::Status, location: &str) -> bool {
    let listed = listed(context, status).await;
    !listed.is_ok_and(|listed| {
        listed.repository == location && listed.not_read.is_none() && listed.backups.is_empty()
    })
}

/// The defaults for the schedules that are off, and a note for each that no member could run.
fn schedules(settings: &v1::SettingsReply, access: &Access, is_first: bool) -> (Rows, Vec<String>) {
    let (mut rows, mut notes) = (Vec::new(), Vec::new());
    for (kind, is_possible) in [
        (RunKind::Backup, true),
        (RunKind::Verify, access.can_read),
        (RunKind::Prune, access.can_prune),
    ] {
        let (key, default) = (kind.key(), kind.initial_schedule());
        let is_off = value(&settings.rows, key).is_none_or(|schedule| schedule == "off");
        if !is_possible {
            // A restored copy has the schedules of its original, but not its private key.
            if is_first && !is_off {
                rows.push((key.to_owned(), "off".to_owned()));
            }
            notes.push(format!(
                "{key} cannot run, because no member has the private key or the permission for it; \
                 repeat this command with --identity, or after setting read_credentials or \
                 prune_credentials in [backup] on one member and reloading"
            ));
        } else if is_off {
            rows.push((key.to_owned(), default.to_owned()));
        }
    }
    (rows, notes)
}

/// Waits for archiving, then starts the schedules. Returns a backup and a later archived segment,
/// except on a passive site.
async fn protect(
    context: &Context,
    rollout: &Rollout,
    members: &[&v1::MemberStatus],
    revision: u64,
    schedules: &[(String, String)],
) -> Result<Option<(String, String)>, CliError> {
    await_members(context, rollout, members, revision).await?;
    // A backup that begins before archiving does would be followed by a gap.
    let is_active = archive_segment(context, rollout, revision).await?.is_some();
    if !schedules.is_empty() {
        assign(context, rollout, schedules, None, false).await?;
    }
    if !is_active {
        return Ok(None);
    }
    let backup = Box::pin(first_backup(context, rollout)).await?;
    Ok(Some(backup).zip(archive_segment(context, rollout, revision).await?))
}

async fn await_members(
    context: &Context,
    rollout: &Rollout,
    members: &[&v1::MemberStatus],
    revision: u64,
) -> Result<(), CliError> {
    for member in members {
        eprintln!("Waiting for {} to apply the configuration …", member.name);
        members::await_confirmation(
            context,
            member,
            confirmation(rollout, revision, true),
            rollout.timeout,
        )
        .await?;
    }
    Ok(())
}

/// Returns `None` on a passive site.
async fn archive_segment(
    context: &Context,
    rollout: &Rollout,
    revision: u64,
) -> Result<Option<String>, CliError> {
    let began = Instant::now();
    // If the Raft leader has just reloaded, the members briefly know no primary.
    while began.elapsed() < rollout.timeout {
        let status = context.status().await?;
        if status.standby_cluster.is_some() {
            return Ok(None);
        }
        if let Some(primary) = status.member(&status.primary) {
            eprintln!("Archiving a WAL segment on {} …", primary.name);
            return members::await_confirmation(
                context,
                primary,
                confirmation(rollout, revision, false),
                rollout.timeout,
            )
            .await;
        }
        tokio::time::sleep(poll_interval(began.elapsed())).await;
    }
    Err(CliError::new(
        ExitKind::TimedOut,
        "the cluster has no primary",
    ))
}

/// Returns a backup that was taken with the current repository and recipients. A new schedule
/// starts one by itself, which a second one would only compete with.
async fn first_backup(context: &Context, rollout: &Rollout) -> Result<String, CliError> {
    eprintln!("Waiting for the first backup …");
    let began = Instant::now();
    let status = loop {
        let status = context.status().await?;
        let job = status.backups.clone().unwrap_or_default();
        let is_running = job.newest.is_some_and(|run| run.ended_unix_ms.is_none());
        let is_due = job.newest_stored.is_none() || job.next_unix_ms <= Some(now_unix_ms());
        if !is_running && (!is_due || began.elapsed() > START_LIMIT) {
            break status;
        }
        tokio::time::sleep(poll_interval(began.elapsed())).await;
    };
    let settings = settings::commands::settings(context).await?;
    let unchanged = settings.revisions.iter().rev().take_while(|revision| {
        [REPOSITORY, "backup_recipients"]
            .iter()
            .all(|key| value(&revision.rows, key) == value(&settings.rows, key))
    });
    let since = unchanged
        .last()
        .map_or(u64::MAX, |revision| revision.at_unix_ms);
    let listed = listed(context, &status).await?;
    let found = listed.backups.into_iter().rfind(|backup| {
        status.member(&backup.member).is_some()
            && u64::try_from(backup.began_unix_ms).is_ok_and(|at| at >= since)
    });
    if let Some(backup) = found {
        return Ok(backup.id);
    }
    let full = CreateBackup {
        member: None,
        full: true,
        differential: false,
        incremental: false,
        reason: rollout.change.reason.clone(),
    };
    Ok(super::take(context, &full).await?.id)
}

/// Asks a database member, because a witness has no repository.
async fn listed(context: &Context, status: &v1::Status) -> Result<v1::ListBackupsReply, CliError> {
    let call = Admin::list_backups;
    call_first_capable_member(
        context,
        None,
        status,
        members::CALL_TIMEOUT,
        v1::ListBackupsRequest {},
        call,
    )
    .await
}

async fn assign(
    context: &Context,
    rollout: &Rollout,
    rows: &[(String, String)],
    expected_revision: Option<u64>,
    dry_run: bool,
) -> Result<v1::ChangeSettingsReply, CliError> {
    let assignment = |(key, value): &(String, String)| v1::Assignment {
        key: key.clone(),
        value: literal::write(key, value),
        member: String::new(),
    };
    let message = v1::ChangeSettingsRequest {
        assignments: rows.iter().map(assignment).collect(),
        by: requester(rollout.change.reason.as_deref()),
        dry_run,
        expected_revision,
        ..v1::ChangeSettingsRequest::default()
    };
    settings::commands::send(context, message).await
}

fn confirmation(rollout: &Rollout, revision: u64, dry_run: bool) -> v1::ConfirmArchivingRequest {
    v1::ConfirmArchivingRequest {
        by: requester(rollout.change.reason.as_deref()),
        dry_run,
        revision,
    }
}

fn value<'a>(rows: &'a [v1::SettingsRow], key: &str) -> Option<&'a str> {
    rows.iter()
        .find(|row| row.key == key)
        .map(|row| row.value.as_str())
}

/// After the settings have changed, the exit code must not say that nothing did.
fn unfinished(error: CliError) -> CliError {
    let kind = match error.kind {
        ExitKind::TimedOut | ExitKind::Unreachable => ExitKind::TimedOut,
        _ => ExitKind::Failed,
    };
    CliError::new(
        kind,
        format!(
            "{}\nThe settings have changed; repeat the command to continue.",
            error.message
        ),
    )
}
