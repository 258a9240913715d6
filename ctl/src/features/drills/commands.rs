//! `dr drill`: starts a drill and waits for its result, lists drills, or cancels one.

use std::fmt::Write as _;
use std::time::Duration;

use cluster_proto::v1::{self, drills_client::DrillsClient};
use serde_json::json;

use super::args::{DrillArgs, DrillCommand};
use crate::client::follow::{Deadline, Progress, follow};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Align, Paint, Report, confirm, table_without};
use crate::request::requester;
use crate::units::{format_duration, format_timestamp};

/// How long after its time limit the result of a drill is still awaited.
const RESULT_GRACE: Duration = Duration::from_secs(120);

const COLUMNS: [&str; 10] = [
    "ID", "Kind", "Fault", "Member", "Began", "By", "Outcome", "RTO", "RPO", "Detail",
];

/// Runs a subcommand of `dr drill`.
///
/// # Errors
/// The operator declines, the request is refused, or the drill does not pass in time.
pub async fn run(context: &Context, command: &DrillCommand) -> Result<(), CliError> {
    let mut message = v1::StartDrillRequest::default();
    let (kind, args) = match command {
        DrillCommand::List => {
            return context.write(&list_report(&list(context).await?, context.paint));
        }
        DrillCommand::Failover(args) => {
            message.fault.clone_from(&args.fault);
            message.accept_data_loss = args.accept_data_loss;
            ("failover", &args.common)
        }
        DrillCommand::Restore(args) => ("restore", args),
        DrillCommand::Site(args) => ("site", args),
    };
    message.kind = kind.to_owned();
    message.by = requester(None);
    message.reason = args.change.reason.clone().unwrap_or_default();
    if args.change.dry_run {
        return context.write(&report(&start(context, &message, true).await?));
    }
    if kind == "failover" && !context.global.yes {
        confirm::require_terminal(false, "dr drill failover")?;
        let planned = start(context, &message, true).await?;
        confirm::prompt(&question(&planned, message.accept_data_loss))?;
        message.fault = planned.fault;
    }
    let started = start(context, &message, false).await?;
    if args.no_wait {
        return context.write(&report(&started));
    }
    let ended = wait(context, &started, args).await?;
    context.write(&report(&ended))?;
    let exit = match ended.outcome.as_str() {
        "passed" => return Ok(()),
        "skipped" => ExitKind::Refused,
        _ => ExitKind::Failed,
    };
    let text = format!("the {kind} drill did not pass");
    Err(CliError::new(exit, text))
}

fn question(planned: &v1::Drill, may_lose: bool) -> String {
    let loss = if may_lose {
        " Commits that no standby has received are lost."
    } else {
        ""
    };
    format!(
        "This injects the fault {} on the primary, {}. Clients cannot write until the cluster has \
         recovered.{loss}",
        planned.fault(),
        planned.member()
    )
}

async fn start(
    context: &Context,
    message: &v1::StartDrillRequest,
    dry_run: bool,
) -> Result<v1::Drill, CliError> {
    let message = v1::StartDrillRequest {
        dry_run,
        ..message.clone()
    };
    let call = DrillsClient::start_drill;
    let reply = Box::pin(context.client.change(None, message, call)).await?;
    reply.drill.ok_or_else(no_drill)
}

pub(crate) async fn cancel(context: &Context, reason: Option<&str>) -> Result<(), CliError> {
    let message = v1::CancelDrillRequest {
        by: requester(reason),
    };
    let call = DrillsClient::cancel_drill;
    let reply = Box::pin(context.client.change(None, message, call)).await?;
    context.write(&report(&reply.drill.ok_or_else(no_drill)?))
}

fn no_drill() -> CliError {
    CliError::unexpected("the reply contains no drill")
}

async fn list(context: &Context) -> Result<Vec<v1::Drill>, CliError> {
    let request = v1::ListDrillsRequest {};
    let call = DrillsClient::list_drills;
    Ok(Box::pin(context.client.read(request, call)).await?.drills)
}

/// Polls any member, so that the loss of one does not interrupt the command.
async fn wait(
    context: &Context,
    started: &v1::Drill,
    args: &DrillArgs,
) -> Result<v1::Drill, CliError> {
    let id = started.id;
    eprintln!("Drill {id} is running on {}", started.member());
    let own_limit = Duration::from_millis(started.timeout_ms).saturating_add(RESULT_GRACE);
    let poll = async || {
        let found = list(context).await?.into_iter().find(|it| it.id == id);
        Ok(match found {
            Some(drill) if drill.outcome == "running" => Progress::Waiting(drill.outcome),
            Some(drill) => Progress::Done(drill),
            None => Progress::Stale,
        })
    };
    let deadline = Deadline::after(args.timeout.unwrap_or(own_limit));
    follow(deadline, poll, |last| {
        format!("drill {id} has not ended ({last}); see `clusterctl dr drill list`")
    })
    .await
}

fn report(drill: &v1::Drill) -> Report {
    let mut title = format!("{} drill", drill.kind);
    if let Some(fault) = &drill.fault {
        let _ = write!(title, " ({fault})");
    }
    let member = drill.member();
    let mut human = match drill.outcome.as_str() {
        "planned" => format!("Dry run: the {title} would run on {member}\n"),
        outcome => format!("Drill {}, {title} on {member}: {outcome}\n", drill.id),
    };
    if drill.ended_unix_ms.is_some() {
        let _ = writeln!(human, "  {}", drill.detail);
        for (name, measured, objective) in [
            ("RTO", drill.rto_ms, drill.rto_objective_ms),
            ("RPO", drill.rpo_ms, drill.rpo_objective_ms),
        ] {
            let objective = objective.map_or_else(|| "not set".to_owned(), format_duration);
            let measured = measurement(measured);
            let _ = writeln!(human, "  {name}: {measured} (objective: {objective})");
        }
    }
    Report {
        human,
        data: json!(drill),
        rows: vec![COLUMNS.map(str::to_lowercase).to_vec(), cells(drill)],
    }
}

fn list_report(drills: &[v1::Drill], paint: Paint) -> Report {
    let cells: Vec<_> = drills.iter().map(cells).collect();
    let columns = COLUMNS.map(|name| (name, Align::Left));
    Report {
        human: table_without("Drills", &columns, &["Member", "By"], &cells, paint),
        ..Report::listing("Drills", &COLUMNS, cells, json!(drills), paint)
    }
}

fn measurement(ms: Option<u64>) -> String {
    ms.map_or_else(|| "unknown".to_owned(), format_duration)
}

fn cells(drill: &v1::Drill) -> Vec<String> {
    let began = (drill.began_unix_ms > 0).then(|| format_timestamp(drill.began_unix_ms));
    vec![
        drill.id.to_string(),
        drill.kind.clone(),
        drill.fault().to_owned(),
        drill.member().to_owned(),
        began.unwrap_or_default(),
        drill.by.clone(),
        drill.outcome.clone(),
        measurement(drill.rto_ms),
        measurement(drill.rpo_ms),
        drill.detail.clone(),
    ]
}
