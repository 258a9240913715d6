//! Dispatches commands and implements `--watch`.

pub mod access;
pub mod audit;
pub mod backup;
mod cancel;
pub mod cluster;
pub mod completions;
pub mod demo;
pub mod drill;
pub mod endpoint;
pub mod handoff;
pub mod import_patroni;
pub mod inspect;
pub mod install;
mod local_daemon;
pub mod member;
pub mod recover;
pub mod request;
mod secrets;
pub mod settings;
pub mod site;
pub mod tls;
mod upgrade;

use std::io::IsTerminal as _;
use std::time::Duration;

use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;

use crate::cli::audit::{Audit, AuditCommand};
use crate::cli::site::SiteCommand;
use crate::cli::{
    Arguments, Command, DrCommand, Events, Format, Global, MaintenanceCommand, MembersCommand,
    Snapshot, SnapshotCommand, WatchArgs,
};
use crate::client::Client;
use crate::client::config::ClientConfig;
use crate::exit::CliError;
use crate::output::{Paint, Report, members};
use crate::units::format_timestamp;

/// State shared by all commands.
pub struct Context {
    /// The cluster client.
    pub client: Client,
    /// The global options.
    pub global: Global,
    /// Color settings for stdout.
    pub paint: Paint,
}

impl Context {
    fn new(global: Global) -> Result<Self, CliError> {
        let client = Client::new(ClientConfig::load(&global)?);
        Ok(Self {
            client,
            global,
            paint: Paint::for_stdout(),
        })
    }

    /// The cluster as seen by a member that has a quorum, if there is one.
    pub(crate) async fn status(&self) -> Result<v1::Status, CliError> {
        self.client.status().await
    }

    fn write(&self, report: &Report) -> Result<(), CliError> {
        report.write(self.global.output)
    }

    /// Shows a report once, or repeatedly with `--watch`.
    async fn show<F>(&self, watch: WatchArgs, report: F) -> Result<(), CliError>
    where
        F: AsyncFn(&Self) -> Result<Report, CliError>,
    {
        let Some(seconds) = watch.watch else {
            return self.write(&report(self).await?);
        };
        let is_screen = self.global.output == Format::Table && std::io::stdout().is_terminal();
        loop {
            let result = report(self).await;
            if is_screen {
                let _ = console::Term::stdout().clear_screen();
            }
            match result {
                Ok(report) => self.write(&report)?,
                // Keep going: watching matters most during an outage.
                Err(error) => eprintln!("clusterctl: {error}"),
            }
            tokio::time::sleep(Duration::from_secs(seconds.into())).await;
        }
    }
}

/// Whether the command only reads, and its answer depends on which member is the primary now.
fn shows_current_state(command: &Command) -> bool {
    match command {
        Command::List(_)
        | Command::Topology(_)
        | Command::Status(_)
        | Command::Overview(_)
        | Command::Doctor { .. }
        | Command::Explain(_)
        | Command::Dsn(_)
        | Command::Query(_) => true,
        Command::Dr(args) => matches!(args.command, DrCommand::Status(_)),
        Command::Site(args) => matches!(args.command, SiteCommand::Status(_)),
        _ => false,
    }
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
        Command::Logs(args) => return member::local::logs::run(args, global.output).await,
        Command::Init(args) => return Box::pin(install::init(&global, args)).await,
        Command::Join(args) => return Box::pin(install::join::run(&global, args)).await,
        Command::Unmanage(args) => return Box::pin(install::unmanage::run(&global, args)).await,
        Command::Local(args) => return member::local::run(&global, args).await,
        Command::Endpoint(args) => return Box::pin(endpoint::run(global, &args.command)).await,
        Command::Snapshot(Snapshot {
            command: SnapshotCommand::Restore(args),
        }) => return Err(backup::snapshot::restore(args)),
        Command::Audit(Audit {
            command: AuditCommand::Verify { file: Some(file) },
        }) => return audit::verify_file(file, global.output),
        _ => {}
    }
    let mut context = Context::new(global)?;
    if shows_current_state(&command) {
        context.client.confirm_outages();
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
                    Box::pin(inspect::status::report(context, args.verbose)).await
                })
                .await
        }
        Command::Recover(args) => Box::pin(recover::run(&context, &args)).await,
        Command::Doctor { verbose } => inspect::doctor::run(&context, verbose).await,
        Command::Scrub(args) => cluster::scrub::run(&context, &args).await,
        Command::Explain(args) => {
            let member = args.member.unwrap_or_default();
            context
                .show(args.watch, async |context| {
                    inspect::explain::report(context, &member).await
                })
                .await
        }
        Command::Events(args) => inspect::events::run(&context, args).await,
        Command::Audit(args) => Box::pin(audit::run(&context, &args.command)).await,
        Command::History(args) if args.follow => {
            let events = Events {
                verbose: args.verbose,
                follow: true,
                limit: args.limit,
                after: None,
            };
            inspect::events::run(&context, events).await
        }
        Command::History(history) => {
            context
                .show(history.watch, async |context| {
                    inspect::history::report(context, history).await
                })
                .await
        }
        Command::Switchover(args) => cluster::operations::switchover(&context, &args).await,
        Command::Failover(args) => cluster::operations::failover(&context, &args).await,
        Command::DemoteCluster(args) => cluster::standby_cluster::demote(&context, &args).await,
        Command::PromoteCluster(args) => cluster::standby_cluster::promote(&context, &args).await,
        Command::Site(args) => site::run(&context, &args.command).await,
        Command::Tls(args) => Box::pin(tls::run(&context, &args.command)).await,
        Command::Handoff(args) => Box::pin(handoff::run(&context, &args.command)).await,
        Command::Restart(args) => cluster::operations::restart(&context, &args).await,
        Command::Reload(args) => cluster::operations::reload(&context, &args).await,
        Command::Reinit(args) => cluster::operations::reinit(&context, &args).await,
        Command::Pause(change) => cluster::operations::pause(&context, &change).await,
        Command::Resume(change) => cluster::operations::resume(&context, &change).await,
        Command::Cancel(args) => Box::pin(cancel::run(context, &args)).await,
        Command::Flush(args) => cluster::schedule::flush(&context, &args).await,
        Command::Maintenance(args) => match args.command {
            MaintenanceCommand::On(args) => member::maintenance::on(&context, &args).await,
            MaintenanceCommand::Off(args) => member::maintenance::off(&context, &args).await,
        },
        Command::Settings(args) => settings::run(&context, &args.command).await,
        Command::Members(args) => match args.command {
            MembersCommand::List => context.write(&member::membership::list(
                &context.client.topology().await?,
                context.paint,
            )),
            MembersCommand::Add(args) => member::membership::add(&context, &args).await,
            MembersCommand::Remove(args) => member::membership::remove(&context, &args).await,
            MembersCommand::Replace(args) => member::membership::replace(&context, &args).await,
        },
        Command::Secret(args) => Box::pin(secrets::rotate::run(&context, &args.command)).await,
        Command::Webhook(args) => Box::pin(secrets::webhook::run(&context, &args.command)).await,
        Command::Token(args) => Box::pin(access::token(&context, &args.command)).await,
        Command::Access(args) => Box::pin(access::access(&context, &args.command)).await,
        Command::Backup(args) => backup::run(&context, &args.command).await,
        Command::Restore(args) => backup::restore::run(&context, &args).await,
        Command::Upgrade(args) => Box::pin(upgrade::run(&context, &args)).await,
        Command::Snapshot(args) => backup::snapshot::run(&context, &args.command).await,
        Command::Dr(args) => match args.command {
            DrCommand::Drill(args) => drill::run(&context, &args.command).await,
            DrCommand::Status(watch) => {
                context
                    .show(watch, async |context| backup::dr::status(context).await)
                    .await
            }
            DrCommand::Report(args) => Box::pin(backup::dr_report::run(&context, &args)).await,
        },
        Command::Overview(watch) => {
            context
                .show(watch, async |context| {
                    Ok(inspect::overview::report(
                        &context.status().await?,
                        context.paint,
                    ))
                })
                .await
        }
        Command::Invite(args) => Box::pin(install::invite::run(&context, &args)).await,
        Command::Init(_) | Command::Join(_) | Command::Unmanage(_) => Ok(()),
        Command::Wait(args) => cluster::wait::run(&context, &args).await,
        Command::Dsn(args) => inspect::info::dsn(&context, args).await,
        Command::Query(args) => inspect::query::run(&context, &args).await,
        Command::Version => inspect::info::version(&context).await,
        Command::Completions(_) => Ok(()),
        Command::Bundle(args) => inspect::bundle::run(&context, &args).await,
        Command::Logs(_) | Command::Endpoint(_) => Ok(()),
        Command::Local(_) | Command::ImportPatroni(_) | Command::Demo(_) => Ok(()),
    }
}
