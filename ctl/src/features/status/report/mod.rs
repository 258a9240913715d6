//! `status`: shows the verdict on the cluster's health, its problems and its members. `--verbose`
//! adds the epoch, the lease, fault tolerance, failover candidates and the latest decisions.

mod backups;
mod durability;
mod members;
mod slots;
mod summary;

use std::fmt::Write as _;

use cluster_core::base::operation::OperationKind as Kind;
use cluster_host::clock::now_unix_ms;
use cluster_proto::json::non_empty;
use cluster_proto::v1;

use super::jobs;
use crate::client::Admin;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::local_daemon;
use crate::output::{Paint, Report, text};
use crate::units::{format_duration, format_timestamp};

/// Number of finished requests to show.
const FINISHED_REQUESTS_SHOWN: usize = 3;

/// Fetches and renders the status.
///
/// # Errors
/// No member responds.
pub async fn report(context: &Context, verbose: bool) -> Result<Report, CliError> {
    let (client, status) = match context.client.topology().await {
        Ok(status) => (context.client.clone(), status),
        Err(error) => {
            let own = local_daemon::own_client(context.client.endpoints());
            let Some(own) = own.filter(|_| error.kind == ExitKind::Unreachable) else {
                return Err(error);
            };
            let status = own.status().await.map_err(|_| error)?;
            (own, status)
        }
    };
    if status.restriction.is_some() && !verbose {
        return Ok(render_open_part(&status, context.paint));
    }
    let status = crate::client::whole(status)?;
    let history = client
        .read(v1::GetHistoryRequest { limit: 100 }, Admin::get_history)
        .await
        // The time of the last promotion is optional, so ignore a failure to fetch it.
        .unwrap_or_default();
    let since = history
        .entries
        .iter()
        .rev()
        .find(|entry| {
            entry.epoch == status.epoch && matches!(&*entry.what, "activated" | "promoted")
        })
        .map(|entry| entry.at_unix_ms);
    let view = if verbose { render } else { render_short };
    Ok(view(&status, since, now_unix_ms(), context.paint))
}

/// Renders the verdict and the members, for a caller without a role.
fn render_open_part(status: &v1::Status, paint: Paint) -> Report {
    let mut screen = Screen {
        text: String::new(),
        paint,
    };
    let summary = status.summary.clone().unwrap_or_default();
    screen.summary(status, &summary);
    let members = super::members::list(status, paint).human;
    let note = "Problems and other details need a token with a role (see --token-file).";
    let data = serde_json::json!({
        "cluster": status.cluster,
        "answered_by": status.answered_by,
        "epoch": status.epoch,
        "primary": status.primary(),
        "summary": { "verdict": summary.verdict, "headline": summary.headline },
        "restriction": note,
    });
    Report {
        human: format!("{}\n{members}\n{note}\n", screen.text),
        rows: rows(&data),
        data,
    }
}

/// Renders the status without protocol detail.
pub fn render_short(status: &v1::Status, since: Option<u64>, now: u64, paint: Paint) -> Report {
    let mut screen = Screen {
        text: String::new(),
        paint,
    };
    screen.summary(status, &status.summary.clone().unwrap_or_default());
    screen.essentials(status, since, now);
    screen.text += &jobs::render(&status.jobs, false, now, paint);
    screen.into_report(status)
}

/// Renders the status in full. `since` is when the current primary was promoted and `now` is this
/// host's wall clock, both in Unix milliseconds.
pub fn render(status: &v1::Status, since: Option<u64>, now: u64, paint: Paint) -> Report {
    let mut screen = Screen {
        text: String::new(),
        paint,
    };
    if let Some(summary) = &status.summary {
        screen.summary(status, summary);
        screen.text.push('\n');
    }
    screen.head(status, since, now);
    screen.problems(status);
    screen.blocked(status);
    screen.members(status);
    screen.candidates(status);
    screen.text += &jobs::render(&status.jobs, false, now, paint);
    screen.verdicts(status);
    screen.joiners(status);
    screen.operations(status);
    screen.finished_requests(status);
    screen.unacknowledged_commits(status);
    screen.probes(status);
    screen.missing_capabilities(status);
    screen.into_report(status)
}

/// Returns the scalar values as TSV rows. Lists and objects appear only in JSON and YAML.
fn rows(data: &serde_json::Value) -> Vec<Vec<String>> {
    let mut rows = vec![vec!["key".to_owned(), "value".to_owned()]];
    for (key, value) in data.as_object().into_iter().flatten() {
        match value {
            serde_json::Value::String(text) => rows.push(vec![key.clone(), text.clone()]),
            serde_json::Value::Number(_) | serde_json::Value::Bool(_) => {
                rows.push(vec![key.clone(), value.to_string()]);
            }
            serde_json::Value::Null
            | serde_json::Value::Array(_)
            | serde_json::Value::Object(_) => {}
        }
    }
    rows
}

struct Screen {
    text: String,
    paint: Paint,
}

impl Screen {
    fn into_report(self, status: &v1::Status) -> Report {
        let data = serde_json::json!(status);
        let rows = rows(&data);
        Report {
            human: self.text,
            data,
            rows,
        }
    }

    fn line(&mut self, label: &str, text: &str) {
        let _ = writeln!(self.text, "{label:<12} {text}");
    }

    fn heading(&mut self, text: &str) {
        let _ = writeln!(self.text, "\n{}", self.paint.heading(text));
    }

    fn item(&mut self, text: &str) {
        let _ = writeln!(self.text, "  {text}");
    }

    fn head(&mut self, status: &v1::Status, since: Option<u64>, now: u64) {
        let title = match (status.cluster.as_str(), status.system_identifier) {
            ("", _) => "The cluster has not formed yet".to_owned(),
            (name, 0) => format!("Cluster {name}, no data yet"),
            (name, identifier) => format!("Cluster {name} ({identifier})"),
        };
        let title = self.paint.heading(&title);
        let _ = writeln!(
            self.text,
            "{title}, as reported by {}\n",
            status.answered_by
        );
        if status.is_stale() {
            let text = format!(
                "{} cannot reach a quorum; this view may be out of date",
                status.answered_by
            );
            let text = self.paint.bad(&text);
            self.line("STALE", &text);
        }
        let primary = self.primary(status, since, now);
        self.line("Primary", &primary);
        self.planned_work(status);
        if let Some(epoch) = &status.reign {
            let state = match (epoch.phase.as_str(), epoch.is_activated) {
                ("granted", true) => "accepting connections",
                ("granted", false) => "not accepting connections yet",
                (phase, _) => phase,
            };
            let mut text = format!(
                "{}, timeline {}, {state}; promotion reason: {}",
                epoch.epoch, epoch.timeline, epoch.reason
            );
            if let Some(reason) = &epoch.ended_because {
                let _ = write!(text, "; end reason: {reason}");
            }
            self.line("Epoch", &text);
        }
        let lease = match status.lease_left_ms {
            Some(left) => {
                let fence = status.fence_in_ms.map_or_else(String::new, |left| {
                    format!("; fenced in {} unless renewed", format_duration(left))
                });
                format!(
                    "{} of {} left (preset {}){fence}",
                    format_duration(left),
                    format_duration(status.lease_ms),
                    status.preset
                )
            }
            None => format!(
                "not held (preset {}, {})",
                status.preset,
                format_duration(status.lease_ms)
            ),
        };
        // Both are derived from the primary's latest report, which a stale view lacks.
        if !status.is_stale() {
            self.line("Lease", &lease);
            self.durability(status);
        }
        self.archive(status, now);
        self.backups(status, now);
        self.slots(status);
        let leader = status.raft_leader().unwrap_or("unknown");
        self.line(
            "Raft",
            &format!(
                "leader {leader}, term {}, {} of {} voters reachable",
                status.term, status.voters_up, status.voters_total
            ),
        );
        let has_spare = status.voters_up > status.voters_total / 2 + 1;
        let tolerance = &status.failure_tolerance;
        let tolerance = if has_spare {
            tolerance.clone()
        } else {
            self.paint.warn(tolerance)
        };
        self.line("Tolerance", &tolerance);
        self.last_change(status);
        if let (None, Some(took)) = (&status.last_change, status.last_failover_ms) {
            self.line(
                "Last change",
                &format!("of primary took {}", format_duration(took)),
            );
        }
    }

    fn last_change(&mut self, status: &v1::Status) {
        if let Some(change) = &status.last_change {
            let (title, why) = crate::features::history::story::title_and_cause(change);
            let text = format!(
                "{title}: {why} ({})",
                crate::features::history::story::impact(change)
            );
            self.line("Last change", &text);
        }
    }

    fn planned_work(&mut self, status: &v1::Status) {
        if let Some(pause) = &status.pause {
            let text = format!(
                "since {}, by {}: no automatic failover",
                format_timestamp(pause.at_unix_ms),
                pause.by
            );
            let text = self.paint.warn(&text);
            self.line("PAUSED", &text);
            if !pause.last_primary.is_empty() {
                let text = format!("{} continues without the cluster", pause.last_primary);
                self.line("DISSOLVED", &text);
            }
        }
        for maintenance in &status.maintenance {
            let text = format!(
                "{} until {}, by {}",
                maintenance.member,
                format_timestamp(maintenance.until_unix_ms),
                maintenance.by
            );
            let text = self.paint.warn(&text);
            self.line("Maintenance", &text);
        }
        for schedule in &status.schedules {
            let text = format!("{} at {}, by {}", schedule.text, schedule.due, schedule.by);
            self.line("Scheduled", &text);
        }
    }

    fn primary(&self, status: &v1::Status, since: Option<u64>, now: u64) -> String {
        if let Some(remote) = &status.standby_cluster {
            let text = format!("none: this is a standby cluster of {remote}");
            return match status.standby_leader() {
                Some(leader) => format!("{text}; standby leader is {}", leader.name),
                None => self
                    .paint
                    .bad(&format!("{text}; no member is streaming from it")),
            };
        }
        let Some(name) = status.primary() else {
            let holder = status.reign.as_ref().map(|epoch| epoch.holder.as_str());
            let text = match (holder, non_empty(&status.initializer)) {
                (Some(holder), _) if status.is_stale() => {
                    format!(
                        "UNKNOWN; none unless other members have a quorum (last primary: \
                         {holder})"
                    )
                }
                (Some(holder), _) => {
                    format!("NONE; writes are stopped (last primary: {holder})")
                }
                (None, Some(initializer)) => {
                    format!("none yet; {initializer} is bootstrapping the cluster")
                }
                (None, None) => "none yet".to_owned(),
            };
            return self.paint.bad(&text);
        };
        let address = status
            .member(name)
            .map_or("", |member| member.addresses().postgres.as_str());
        let mut text = format!("{} ({address})", self.paint.good(name));
        if let Some(since) = since {
            let age = format_duration(now.saturating_sub(since));
            let _ = write!(text, " since {} ({age})", format_timestamp(since));
        }
        text
    }

    fn problems(&mut self, status: &v1::Status) {
        if status.failed_checks().next().is_some() {
            self.heading("Problems");
        }
        for check in status.failed_checks() {
            let line = self.paint.bad(&format!(
                "{:<12} {}",
                text::check_subject(check),
                text::check_summary(check)
            ));
            self.item(&line);
            if let Some(remedy) = non_empty(&check.remedy) {
                self.item(&format!("{:<12} Next step: {remedy}", ""));
            }
        }
    }

    fn verdicts(&mut self, status: &v1::Status) {
        if status.verdicts.is_empty() {
            return;
        }
        self.heading("Latest decisions");
        for verdict in &status.verdicts {
            let age = format_duration(verdict.age_ms);
            self.item(&format!(
                "{:<12} {}: {} ({age})",
                verdict.rule, verdict.code, verdict.text
            ));
        }
    }

    fn operations(&mut self, status: &v1::Status) {
        let Some(all) = &status.operations else {
            return;
        };
        // `planned_work` has shown these.
        let shown = [Kind::Pause, Kind::Maintenance].map(Kind::as_str);
        let others = all
            .open
            .iter()
            .filter(|it| !shown.contains(&it.kind.as_str()));
        for (index, open) in others.enumerate() {
            if index == 0 {
                self.heading("Open operations");
            }
            let mut line = format!(
                "{} {}: {}",
                open.id,
                open.description,
                text::stage(&open.stage)
            );
            if let (Some(since), Some(by)) = (open.since_unix_ms, &open.by) {
                let _ = write!(line, " (since {}, by {by})", format_timestamp(since));
            }
            if open.needs_operator {
                line = self.paint.warn(&line);
            }
            self.item(&line);
            self.item(&format!("  Next step: {}", open.next_step));
        }
    }

    fn finished_requests(&mut self, status: &v1::Status) {
        let requests = status.requests.iter();
        let finished: Vec<_> = requests.filter(|request| !request.is_open()).collect();
        if !finished.is_empty() {
            self.heading("Recent requests");
        }
        for request in finished.into_iter().take(FINISHED_REQUESTS_SHOWN) {
            let member = request.member().unwrap_or("-");
            let step = match request.step().name() {
                "failed" => self.paint.warn("failed"),
                step => step.to_owned(),
            };
            self.item(&format!(
                "{} {member} {step}: {} (requested {} by {})",
                request.verb(),
                request.text,
                format_timestamp(request.at_unix_ms),
                request.by
            ));
        }
    }

    fn joiners(&mut self, status: &v1::Status) {
        if status.joiners.is_empty() {
            return;
        }
        self.heading("Hosts waiting to join");
        for joiner in &status.joiners {
            let v1::Joiner {
                name,
                peer,
                is_witness,
                is_member,
            } = joiner;
            let (verb, reason) = match (is_member, is_witness) {
                (true, _) => ("replace", "a member with an empty disk"),
                (false, true) => ("add", "a witness"),
                (false, false) => ("add", "a new host"),
            };
            self.item(&format!(
                "{name} at {peer}, {reason}: clusterctl members {verb} {name}"
            ));
        }
    }

    fn missing_capabilities(&mut self, status: &v1::Status) {
        if status.not_granted.is_empty() {
            return;
        }
        self.heading(&format!(
            "Capabilities not available on the host of {}",
            status.answered_by
        ));
        for line in &status.not_granted {
            self.item(line);
        }
    }
}
