//! Runs the command that the arguments name.

use cluster_host::clock::now_unix_ms;

use crate::cli::{Arguments, Command};
use crate::context::Context;
use crate::exit::CliError;
use crate::features::backups::args::BackupCommand;
use crate::features::drills::args::{DrCommand, DrillCommand};
use crate::features::endpoint::{self, info, query};
use crate::features::history::args::Events;
use crate::features::history::{events, list};
use crate::features::membership::args::MembersCommand;
use crate::features::membership::{self, local};
use crate::features::notifications::webhook;
use crate::features::planned_work::args::MaintenanceCommand;
use crate::features::planned_work::{cancel, maintenance, operations, schedule, shutdown};
use crate::features::security::args::audit::AuditCommand;
use crate::features::security::{access, audit, rotate, tls};
use crate::features::sites::args::SiteCommand;
use crate::features::sites::{self, handoff, standby_cluster};
use crate::features::snapshots::args::SnapshotCommand;
use crate::features::status::{self, bundle, doctor, explain, logs, members, overview, wait};
use crate::features::{
    backups, drills, quorum_recovery, restore, scrubs, settings, snapshots, upgrade,
};
use crate::installer::{self, import_patroni, invite, join, unmanage};
use crate::units::format_timestamp;
use crate::{completions, demo};

/// Whether the command only reads, and its answer depends on which member is the primary now.
fn shows_current_state(command: &Command) -> bool {
    matches!(
        command,
        Command::List(_)
            | Command::Topology(_)
            | Command::Status(_)
            | Command::Overview(_)
            | Command::Doctor { .. }
            | Command::Explain(_)
            | Command::Dsn(_)
            | Command::Query(_)
            | Command::Dr(DrCommand::Status(_))
            | Command::Site(SiteCommand::Status(_))
    )
}

/// Whether the command can do nothing without a running PostgreSQL server.
fn needs_server(command: &Command) -> bool {
    matches!(
        command,
        Command::Query(_)
            | Command::Sessions(_)
            | Command::Switchover(_)
            | Command::Failover(_)
            | Command::Restart(_)
            | Command::Reinit(_)
            | Command::DemoteCluster(_)
            | Command::PromoteCluster(_)
            | Command::Backup(BackupCommand::Create(_) | BackupCommand::Enable(_))
            | Command::Snapshot(SnapshotCommand::Create(_))
            | Command::Dr(DrCommand::Drill(DrillCommand::Failover(_)))
    ) || matches!(command, Command::Upgrade(args) if args.command.is_none())
}

/// Runs the command.
///
/// # Errors
/// The command fails. The error determines the exit code.
pub async fn run(arguments: Arguments) -> Result<(), CliError> {
    let Arguments { global, command } = arguments;
    // These commands work without the client's configuration.
    match &command {
        Command::Demo(args) => return Box::pin(demo::run(args, global.output)).await,
        Command::Completions(args) => return completions::run(args),
        Command::ImportPatroni(args) => return import_patroni::run(args)?.write(global.output),
        Command::Logs(args) if args.member.is_none() => {
            return logs::run(args, global.output).await;
        }
        Command::Init(args) => return Box::pin(installer::init(&global, args)).await,
        Command::Join(args) => return Box::pin(join::run(&global, args)).await,
        Command::Unmanage(args) => return Box::pin(unmanage::run(&global, args)).await,
        Command::Container(args) => return Box::pin(crate::container::run(args)).await,
        Command::Local(args) => return local::run(&global, args).await,
        Command::Endpoint(args) => {
            return Box::pin(endpoint::commands::run(global, args)).await;
        }
        Command::Snapshot(SnapshotCommand::Restore(args)) => {
            return Err(snapshots::commands::restore(args));
        }
        Command::Audit(AuditCommand::Verify { file: Some(file) }) => {
            return audit::verify_file(file, global.output);
        }
        _ => {}
    }
    let mut context = Context::new(global)?;
    if shows_current_state(&command) {
        context.client.confirm_outages();
    }
    if needs_server(&command) {
        context.client.require_server();
    }
    match command {
        Command::List(args) => {
            context
                .show(args.watch, async |context| {
                    let status = match args.extended {
                        true => context.status().await?,
                        false => context.client.topology().await?,
                    };
                    let mut report = if args.extended {
                        members::extended(&status, context.paint)
                    } else {
                        members::list(&status, context.paint)
                    };
                    if args.timestamp {
                        report.human =
                            format!("{}\n{}", format_timestamp(now_unix_ms()), report.human);
                    }
                    Ok(report)
                })
                .await
        }
        Command::Topology(watch) => {
            context
                .show(watch, async |context| {
                    Ok(members::topology(
                        &context.client.topology().await?,
                        context.paint,
                    ))
                })
                .await
        }
        Command::Status(args) => {
            context
                .show(args.watch, async |context| {
                    Box::pin(status::report::report(context, args.verbose)).await
                })
                .await
        }
        Command::Recover(args) => Box::pin(quorum_recovery::commands::run(&context, &args)).await,
        Command::Doctor { verbose } => doctor::run(&context, verbose).await,
        Command::Scrub(args) => scrubs::commands::run(&context, &args).await,
        Command::Explain(args) => {
            let member = args.member.unwrap_or_default();
            context
                .show(args.watch, async |context| {
                    explain::report(context, &member).await
                })
                .await
        }
        Command::Events(args) => events::run(&context, args).await,
        Command::Audit(args) => Box::pin(audit::run(&context, &args)).await,
        Command::History(args) if args.follow => {
            let events = Events {
                verbose: args.verbose,
                follow: true,
                limit: args.limit,
                after: None,
                since: args.since.unwrap_or(0),
            };
            events::run(&context, events).await
        }
        Command::History(history) => {
            context
                .show(history.watch, async |context| {
                    list::report(context, history).await
                })
                .await
        }
        Command::Switchover(args) => operations::switchover(&context, &args).await,
        Command::Failover(args) => operations::failover(&context, &args).await,
        Command::DemoteCluster(args) => standby_cluster::demote(&context, &args).await,
        Command::PromoteCluster(args) => standby_cluster::promote(&context, &args).await,
        Command::Site(args) => sites::commands::run(&context, &args).await,
        Command::Tls(args) => Box::pin(tls::run(&context, &args)).await,
        Command::Handoff(args) => Box::pin(handoff::run(&context, &args)).await,
        Command::Restart(args) => operations::restart(&context, &args).await,
        Command::Reload(args) => operations::reload(&context, &args).await,
        Command::Reinit(args) => operations::reinit(&context, &args).await,
        Command::Stop(args) => Box::pin(shutdown::stop(&context, &args)).await,
        Command::Start(args) => Box::pin(shutdown::start(&context, &args)).await,
        Command::Pause(change) => operations::pause(&context, &change).await,
        Command::Resume(change) => operations::resume(&context, &change).await,
        Command::Cancel(args) => Box::pin(cancel::run(context, &args)).await,
        Command::Flush(args) => schedule::flush(&context, &args).await,
        Command::Maintenance(args) => match args {
            MaintenanceCommand::On(args) => maintenance::on(&context, &args).await,
            MaintenanceCommand::Off(args) => maintenance::off(&context, &args).await,
        },
        Command::Settings(args) => settings::commands::run(&context, &args).await,
        Command::Members(args) => match args {
            MembersCommand::List => context.write(&membership::members::list(
                &context.client.topology().await?,
                context.paint,
            )),
            MembersCommand::Add(args) => membership::members::add(&context, &args).await,
            MembersCommand::Remove(args) => membership::members::remove(&context, &args).await,
            MembersCommand::Replace(args) => membership::members::replace(&context, &args).await,
        },
        Command::Secret(args) => Box::pin(rotate::run(&context, &args)).await,
        Command::Webhook(args) => Box::pin(webhook::run(&context, &args)).await,
        Command::Token(args) => Box::pin(access::token(&context, &args)).await,
        Command::Access(args) => Box::pin(access::access(&context, &args)).await,
        Command::Backup(args) => backups::commands::run(&context, &args).await,
        Command::Restore(args) => restore::commands::run(&context, &args).await,
        Command::Upgrade(args) => Box::pin(upgrade::commands::run(&context, &args)).await,
        Command::Snapshot(args) => snapshots::commands::run(&context, &args).await,
        Command::Dr(args) => match args {
            DrCommand::Drill(args) => drills::commands::run(&context, &args).await,
            DrCommand::Status(watch) => {
                context
                    .show(watch, async |context| drills::status::status(context).await)
                    .await
            }
            DrCommand::Report(args) => Box::pin(drills::report::run(&context, &args)).await,
        },
        Command::Overview(watch) => {
            context
                .show(watch, async |context| {
                    Ok(overview::report(&context.status().await?, context.paint))
                })
                .await
        }
        Command::Invite(args) => Box::pin(invite::run(&context, &args)).await,
        Command::Init(_) | Command::Join(_) | Command::Unmanage(_) => Ok(()),
        Command::Wait(args) => wait::run(&context, &args).await,
        Command::Dsn(args) => info::dsn(&context, args).await,
        Command::Query(args) => query::run(&context, &args).await,
        Command::Version => info::version(&context).await,
        Command::Completions(_) => Ok(()),
        Command::Bundle(args) => bundle::run(&context, &args).await,
        Command::Logs(args) => match &args.member {
            Some(member) => status::diagnostics::log(&context, member, args.lines).await,
            None => Ok(()),
        },
        Command::Sessions(args) => status::diagnostics::sessions(&context, &args).await,
        Command::Endpoint(_) | Command::Container(_) => Ok(()),
        Command::Local(_) | Command::ImportPatroni(_) | Command::Demo(_) => Ok(()),
    }
}
