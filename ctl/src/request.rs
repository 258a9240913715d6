//! Submits an operator request and follows it to completion, showing progress on stderr.
//!
//! The client chooses the request ID, so the request can be resent safely after a broken connection
//! or a leader change.

use std::io::IsTerminal as _;
use std::time::Duration;

use cluster_host::{system, user};
use cluster_proto::v1::{AskProgress, AskRequest, RequestKind, RequestStep, request_kind};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::client::follow::{Deadline, Progress, follow};
use crate::client::quorum::until_open;
use crate::client::{Client, is_broken_connection};
use crate::exit::{CliError, ExitKind};
use crate::options::{ChangeArgs, WaitOptions};
use crate::output::text::stage;
use crate::output::{Report, survey};
use crate::units::{format_bytes, format_duration};

/// Time allowed for recording a request, in addition to the time spent waiting for it to finish.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times a request is offered to the members before they count as unreachable.
const UNSENT_ATTEMPTS: usize = 3;

/// Returns `user@host`, followed by the reason if there is one, for the history.
pub fn requester(reason: Option<&str>) -> String {
    let user = user::current_name().unwrap_or_else(|| "unknown".to_owned());
    let host = system::host_name();
    match reason {
        Some(reason) => format!("{user}@{host}: {reason}"),
        None => format!("{user}@{host}"),
    }
}

/// A request to submit.
pub struct OperatorRequest {
    /// The operation, as sent to the member.
    pub kind: request_kind::Kind,
    /// A description for the operator, such as `switchover to n2`.
    pub description: String,
    /// The member that must be the primary; empty disables the check.
    pub expected_primary: String,
    /// Whether a failover may discard WAL that survives elsewhere.
    pub accept_wal_loss: bool,
}

/// Submits the request, waits for it to finish and reports the outcome.
///
/// # Errors
/// The request is refused, fails, reaches no member or times out.
pub async fn submit(
    client: &Client,
    operation: OperatorRequest,
    change: &ChangeArgs,
    waiting: WaitOptions,
) -> Result<Report, CliError> {
    let timeout = if waiting.no_wait || change.dry_run {
        Duration::ZERO
    } else {
        waiting.timeout
    };
    let changes_primary = matches!(
        operation.kind,
        request_kind::Kind::Switchover(_) | request_kind::Kind::Failover(_)
    );
    let request = AskRequest {
        request_id: format!("{:016x}", rand::random::<u64>()),
        kind: Some(RequestKind {
            kind: Some(operation.kind),
        }),
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
        wait_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        expected_primary: operation.expected_primary,
        accept_wal_loss: operation.accept_wal_loss,
    };
    let mut attempt = Submission {
        client,
        deadline: Deadline::after(timeout.saturating_add(RECORD_TIMEOUT)),
        display: ProgressDisplay::new(&operation.description),
        was_sent: false,
        last: None,
        request,
    };
    let end = attempt.run_to_completion().await;
    attempt.display.clear();
    let last = end?;
    if changes_primary && last.step() == RequestStep::Done && !change.dry_run {
        until_open(client, last.epoch).await?;
    }
    match last.step() {
        RequestStep::Failed => Err(CliError::new(
            ExitKind::Failed,
            format!("{}: {}", operation.description, last.text),
        )),
        _ if change.dry_run => Ok(dry_run_report(&operation.description, &last)),
        _ => Ok(done_report(
            &operation.description,
            &attempt.request.request_id,
            &last,
        )),
    }
}

fn dry_run_report(description: &str, last: &AskProgress) -> Report {
    let mut human = format!("Dry run: {description}\n");
    if !last.text.is_empty() {
        human.push_str(&format!("  {}\n", last.text));
    }
    for note in &last.notes {
        human.push_str(&format!("  - {note}\n"));
    }
    human.push_str(&survey(&last.survey));
    human.push_str("Nothing was changed.\n");
    let mut rows = vec![vec!["note".to_owned()]];
    rows.extend(last.notes.iter().map(|note| vec![note.clone()]));
    let mut data = serde_json::json!({
        "dry_run": true, "what": description, "to": last.to, "text": last.text, "notes": last.notes,
    });
    if !last.survey.is_empty() {
        data["survey"] = serde_json::json!(last.survey);
    }
    Report { human, data, rows }
}

fn done_report(description: &str, id: &str, last: &AskProgress) -> Report {
    let step = last.step().name();
    let human = match (last.step(), last.text.as_str()) {
        (RequestStep::Done, "") => format!("Done: {description}\n"),
        (RequestStep::Done, text) => format!("Done: {text}\n"),
        (_, _) => {
            format!(
                "Recorded as request {id}: {description}. Follow its progress with `clusterctl status`.\n"
            )
        }
    };
    let columns = ["request", "step", "to", "epoch", "text"];
    let cells = [id, step, &last.to, &last.epoch.to_string(), &last.text];
    let data = serde_json::json!({
        "request": id, "step": step, "to": last.to, "epoch": last.epoch, "text": last.text,
    });
    Report::record(human, data, columns, cells)
}

/// Resends one request until its outcome is known.
struct Submission<'a> {
    client: &'a Client,
    request: AskRequest,
    deadline: Deadline,
    display: ProgressDisplay,
    /// Whether the request may have been recorded.
    was_sent: bool,
    last: Option<AskProgress>,
}

impl Submission<'_> {
    async fn run_to_completion(&mut self) -> Result<AskProgress, CliError> {
        // Fail before contacting any member if the token is missing or invalid.
        self.client.authorised(())?;
        let (deadline, mut attempt) = (self.deadline, 0);
        let poll = async || {
            let response = self.try_once(attempt).await;
            attempt += 1;
            let may_retry = self.was_sent || attempt < UNSENT_ATTEMPTS;
            match response.transpose() {
                // The stream ended early. Retry with the same ID.
                None => Ok(Progress::Stale),
                Some(Err(error)) if error.kind == ExitKind::Unreachable && may_retry => Err(error),
                Some(outcome) => Ok(Progress::Done(outcome)),
            }
        };
        let outcome = follow(deadline, poll, str::to_owned).await;
        outcome.map_err(|_| self.timeout_error())?
    }

    fn timeout_error(&self) -> CliError {
        let id = &self.request.request_id;
        let progress = match &self.last {
            Some(last) => format!("last step: {} {}", stage(last.step().name()), last.text),
            None if self.was_sent => "no progress was reported".to_owned(),
            None => return CliError::new(ExitKind::Unreachable, "no member accepted the request"),
        };
        CliError::new(
            ExitKind::TimedOut,
            format!(
                "request {id} has not finished ({}) and is still running; follow it with \
                 `clusterctl status` or cancel it with `clusterctl cancel {id}`",
                progress.trim()
            ),
        )
    }

    /// Sends the request over one connection. Returns `None` if the connection ends first.
    async fn try_once(&mut self, attempt: usize) -> Result<Option<AskProgress>, CliError> {
        let order = rotated(&self.client.best_first().await?, attempt);
        let mut last_error = CliError::new(ExitKind::Unreachable, "no member responded");
        let kind = self.request.kind.as_ref().and_then(|it| it.kind.as_ref());
        let is_reload = matches!(kind, Some(request_kind::Kind::Reload(_)));
        let mut denial = None;
        for address in &order {
            let mut admin = match self.client.connect(address).await {
                Ok(admin) => admin,
                Err(error) if error.kind == ExitKind::Unreachable => {
                    last_error = error;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let request = self.client.authorised(self.request.clone())?;
            let mut stream = match admin.ask(request).await {
                Ok(response) => response.into_inner(),
                Err(status) if is_broken_connection(&status) => {
                    self.was_sent = true;
                    return Ok(None);
                }
                // With a member down, a reload interrupts the quorum, so a resent request can time out.
                Err(status) if self.was_sent && status.code() == tonic::Code::DeadlineExceeded => {
                    return Ok(None);
                }
                // A reload may have replaced the token, which another member may still accept.
                Err(status)
                    if CliError::from_status(&status).kind == ExitKind::NotAllowed
                        && (self.was_sent || is_reload) =>
                {
                    denial = Some(CliError::from_status(&status));
                    continue;
                }
                Err(status) => return Err(CliError::from_status(&status)),
            };
            self.was_sent = true;
            loop {
                match stream.message().await {
                    Ok(Some(progress)) => {
                        if !self.request.dry_run {
                            eprint!("{}", survey(&progress.survey));
                        }
                        let is_end =
                            matches!(progress.step(), RequestStep::Done | RequestStep::Failed);
                        // The last message is the result, which the caller prints.
                        if !is_end && self.request.wait_ms > 0 {
                            self.display.show(&progress);
                        }
                        self.last = Some(progress);
                        if is_end {
                            return Ok(self.last.clone());
                        }
                    }
                    Ok(None) if self.request.dry_run || self.request.wait_ms == 0 => {
                        return Ok(self.last.clone());
                    }
                    Ok(None) => return Ok(None),
                    Err(status) if is_broken_connection(&status) => return Ok(None),
                    Err(status) => {
                        let error = CliError::from_status(&status);
                        return match error.kind {
                            ExitKind::TimedOut => Err(self.timeout_error()),
                            _ => Err(error),
                        };
                    }
                }
            }
        }
        match denial {
            Some(_) if self.was_sent => Box::pin(self.read_outcome()).await,
            Some(denial) => Err(denial),
            None => Err(last_error),
        }
    }

    /// Follows the request in the open part of the status, which needs no token unless `require_viewer` is set.
    async fn read_outcome(&self) -> Result<Option<AskProgress>, CliError> {
        let id = &self.request.request_id;
        let requests = self.client.topology().await.map(|status| status.requests);
        let Some(found) = requests.into_iter().flatten().find(|it| it.id == *id) else {
            let text = format!(
                "request {id} was sent, but this token is no longer accepted; check the outcome with the new one"
            );
            return Err(CliError::new(ExitKind::TimedOut, text));
        };
        let is_end = matches!(found.step(), RequestStep::Done | RequestStep::Failed);
        Ok(is_end.then(|| AskProgress {
            step: found.step,
            to: found.to,
            text: found.text,
            ..AskProgress::default()
        }))
    }
}

/// Starts with a different member on each attempt, so that a hung member is not retried forever.
fn rotated(endpoints: &[String], attempt: usize) -> Vec<String> {
    let start = attempt % endpoints.len().max(1);
    endpoints[start..]
        .iter()
        .chain(&endpoints[..start])
        .cloned()
        .collect()
}

/// Shows a spinner or progress bar on a terminal, and one line per step otherwise.
struct ProgressDisplay {
    bar: Option<ProgressBar>,
    last_line: String,
}

impl ProgressDisplay {
    fn new(description: &str) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            bar.set_style(spinner());
            bar.set_message(crate::terminal::escape(description));
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        Self {
            bar,
            last_line: String::new(),
        }
    }

    fn show(&mut self, progress: &AskProgress) {
        let mut line = stage(progress.step().name()).to_owned();
        if !progress.text.is_empty() {
            line = format!("{line}: {}", progress.text);
        }
        let detail = progress.busy.as_ref().map_or("", |busy| &busy.detail);
        if !detail.is_empty() {
            detail.clone_into(&mut line);
        }
        let Some(bar) = &self.bar else {
            if line != self.last_line {
                eprintln!("{line}");
                self.last_line = line;
            }
            return;
        };
        if let Some(busy) = progress.busy.as_ref().filter(|_| detail.is_empty()) {
            match (busy.done_bytes, busy.total_bytes) {
                (Some(done), Some(total)) if total > 0 => {
                    bar.set_style(bytes_bar());
                    bar.set_length(total);
                    bar.set_position(done);
                    line = format!(
                        "{} {} of {}",
                        busy.with,
                        format_bytes(done),
                        format_bytes(total)
                    );
                }
                _ => line = format!("{} for {}", busy.with, format_duration(busy.for_ms)),
            }
        } else {
            bar.set_style(spinner());
        }
        bar.set_message(crate::terminal::escape(&line));
    }

    fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// A progress bar with bytes, rate and remaining time. Shown only on a terminal.
pub struct BytesBar(Option<ProgressBar>);

impl BytesBar {
    /// Creates a bar that stays hidden until the first [`BytesBar::show`].
    pub fn new(description: &str) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            bar.with_message(crate::terminal::escape(description))
        });
        Self(bar)
    }

    /// Updates the bar. `total` is 0 if unknown.
    pub fn show(&self, done: u64, total: u64) {
        let Some(bar) = &self.0 else { return };
        if total > 0 && bar.length().is_none() {
            let style = "{bar:30} {bytes} of {total_bytes} {msg}, {bytes_per_sec}, {eta} left";
            bar.set_style(styled(style));
        }
        if total > 0 {
            // The total is an estimate until the copy is complete.
            bar.set_length(total.max(done));
        }
        bar.set_position(done);
    }
}

impl Drop for BytesBar {
    fn drop(&mut self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

fn styled(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

fn spinner() -> ProgressStyle {
    ProgressStyle::with_template("{spinner} {msg} ({elapsed})")
        .unwrap_or_else(|_| ProgressStyle::default_spinner())
}

fn bytes_bar() -> ProgressStyle {
    styled("{bar:30} {percent}% {msg} ({eta} left)")
}
