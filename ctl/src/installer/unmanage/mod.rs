//! `unmanage`: returns this host to stock PostgreSQL, or to the Patroni that it came from.
//!
//! On the primary, the cluster is dissolved first. That proves that this host has the latest data,
//! and keeps every other member from being promoted. The plan is stored before that, and holds all
//! that the later steps need, so a repeated command continues without the daemon.

mod export;
mod limits;
mod member;
mod plan;
mod replication;
mod server;

use std::fs::File;
use std::path::Path;

use serde_json::json;

use super::args::Unmanage;
use super::patroni::Migration;
use crate::exit::{CliError, ExitKind};
use crate::host::config::Effective;
use crate::host::{files, refused, usage};
use crate::options::Global;
use crate::output::{Report, confirm};
use plan::{Plan, Stage, Standing};

/// Runs `unmanage`.
///
/// # Errors
/// This host is not provably the last primary, the operator declines, or a step fails.
pub async fn run(global: &Global, args: &Unmanage) -> Result<(), CliError> {
    if !nix::unistd::Uid::effective().is_root() {
        return Err(usage(
            "this command stops and starts services; run it as root",
        ));
    }
    if !args.dry_run {
        confirm::require_terminal(global.yes, "unmanage")?;
    }
    let config = crate::host::postgres::absolute(&args.config)?;
    let _lock = lock(&config)?;
    let mut plan = match Plan::read(&config)? {
        Some(plan) if plan.stage > Stage::Planned => plan,
        stored => Box::pin(prepare(args, &config, stored)).await?,
    };
    if plan.is_primary == args.standby {
        return Err(refused("--standby must be as in the interrupted command"));
    }
    eprintln!("{}", plan.describe());
    if args.dry_run {
        return report(&plan, "Dry run; nothing was changed.", true).write(global.output);
    }
    if !global.yes {
        confirm::prompt("This cannot be undone.")?;
    }
    if plan.stage == Stage::Planned {
        server::pause_patroni(&plan)?;
        plan.advance(Stage::Planned)?;
        Box::pin(member::dissolve(&plan)).await?;
        plan.advance(Stage::Decided)?;
    }
    let finished = Box::pin(carry_out(&mut plan, args)).await;
    finished.map_err(|error| match error.kind {
        ExitKind::TimedOut => error,
        _ => CliError::new(
            ExitKind::Failed,
            format!("{}; repeat this command to continue", error.message),
        ),
    })?;
    report(&plan, &plan.result(), false).write(global.output)
}

fn lock(config: &Path) -> Result<File, CliError> {
    let directory = config.parent().unwrap_or(config);
    let lock = File::open(directory).map_err(|cause| files::error("open", directory, cause))?;
    lock.try_lock()
        .map_err(|_| refused("another `clusterctl unmanage` is running"))?;
    Ok(lock)
}

/// Checks that this host may leave. Changes nothing.
async fn prepare(args: &Unmanage, path: &Path, stored: Option<Plan>) -> Result<Plan, CliError> {
    if !path.exists() {
        let path = path.display();
        return Err(refused(format!(
            "this host is not a member: {path} does not exist"
        )));
    }
    let config = Effective::load(path)?;
    let standing = Box::pin(member::standing(path, &config, args.standby)).await?;
    // The daemon may since have closed the server, and with it the access rules that are exported.
    if let Some(plan) = stored.filter(|it| it.is_primary && standing == Standing::LastPrimary) {
        return Ok(Plan { standing, ..plan });
    }
    let plan = Plan::new(args, path, &config, standing)?;
    server::check_patroni(&plan)?;
    Ok(plan)
}

async fn carry_out(plan: &mut Plan, args: &Unmanage) -> Result<(), CliError> {
    if plan.stage < Stage::Prepared {
        eprintln!("- stop clusterd and its guard");
        Box::pin(member::stop(plan, args.timeout)).await?;
        server::release(plan)?;
        server::prepare(plan)?;
        plan.advance(Stage::Prepared)?;
    }
    member::retire(plan)?;
    Box::pin(server::start(plan, args.timeout)).await?;
    if server::is_plain_standby(plan) {
        Box::pin(replication::resume(plan, args.timeout)).await?;
    }
    if plan.has_units {
        Migration::remove()?;
    }
    plan.remove()
}

fn report(plan: &Plan, text: &str, dry_run: bool) -> Report {
    let role = if plan.is_primary {
        "primary"
    } else {
        "standby"
    };
    let service = plan.unit();
    Report {
        human: format!("{text}\n"),
        data: json!({ "member": plan.member, "role": role, "service": service, "dry_run": dry_run }),
        rows: vec![
            ["member", "role", "service"].map(str::to_owned).to_vec(),
            [&plan.member, role, service.unwrap_or_default()]
                .map(str::to_owned)
                .to_vec(),
        ],
    }
}
