//! `status`: one screen for a bad night. Who is primary and why, how much may still fail, who could
//! take over, what is under way, what this host did not grant.

mod backups;
mod durability;
mod members;
mod slots;

use std::fmt::Write as _;

use cluster_proto::v1;

use super::Context;
use crate::exit::Stop;
use crate::output::{Paint, Report};
use crate::time::{length, moment, now_unix_ms};
use crate::view::{JoinerView, StatusView};

/// How many ended requests are shown.
const ENDED_SHOWN: usize = 3;

/// Asks a member and renders its answer.
///
/// # Errors
/// Nobody answered.
pub async fn report(context: &Context) -> Result<Report, Stop> {
    let status = context.status().await?;
    let history = context
        .client
        .read(|mut admin| async move {
            admin
                .get_history(v1::GetHistoryRequest { limit: 100 })
                .await
        })
        .await
        // The time of the last promotion is nice to have; the rest must not wait for it.
        .unwrap_or_default();
    let since = history
        .entries
        .iter()
        .rev()
        .find(|entry| {
            entry.epoch == status.epoch && matches!(&*entry.what, "activated" | "promoted")
        })
        .map(|entry| entry.at_unix_ms);
    Ok(render(&status, since, now_unix_ms(), context.paint))
}

/// The screen. `since`: when the present primary began; `now`: this host's wall clock.
pub fn render(status: &StatusView, since: Option<u64>, now: u64, paint: Paint) -> Report {
    let mut screen = Screen {
        text: String::new(),
        paint,
    };
    screen.head(status, since, now);
    screen.problems(status);
    screen.blocked(status);
    screen.members(status);
    screen.candidates(status);
    screen.verdicts(status);
    screen.joiners(status);
    screen.requests(status);
    screen.unconfirmed(status);
    screen.probes(status);
    screen.not_granted(status);
    let data = serde_json::to_value(status).unwrap_or_default();
    let rows = rows(&data);
    Report {
        human: screen.text,
        data,
        rows,
    }
}

/// The plain values, one a line; lists are for JSON and YAML.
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
    fn line(&mut self, label: &str, text: &str) {
        let _ = writeln!(self.text, "{label:<12} {text}");
    }

    fn heading(&mut self, text: &str) {
        let _ = writeln!(self.text, "\n{}", self.paint.heading(text));
    }

    fn item(&mut self, text: &str) {
        let _ = writeln!(self.text, "  {text}");
    }

    fn head(&mut self, status: &StatusView, since: Option<u64>, now: u64) {
        let title = match (status.cluster.as_str(), status.system_identifier) {
            ("", _) => "No cluster yet: the group has not formed".to_owned(),
            (name, Some(identifier)) => format!("Cluster {name} ({identifier})"),
            (name, None) => format!("Cluster {name}, no data yet"),
        };
        let title = self.paint.heading(&title);
        let _ = writeln!(self.text, "{title}, as {} sees it\n", status.answered_by);
        if status.is_stale {
            let text = format!(
                "{} cannot reach a quorum; this view may be out of date",
                status.answered_by
            );
            let text = self.paint.bad(&text);
            self.line("STALE", &text);
        }
        let primary = self.primary(status, since, now);
        self.line("Primary", &primary);
        if let Some(pause) = &status.pause {
            let text = format!("since {}, by {}: no automatic failover", pause.at, pause.by);
            let text = self.paint.warn(&text);
            self.line("PAUSED", &text);
        }
        for it in &status.maintenance {
            let text = format!("of {} until {}, by {}", it.member, it.until, it.by);
            let text = self.paint.warn(&text);
            self.line("Maintenance", &text);
        }
        for schedule in &status.schedules {
            let text = format!("{} at {}, by {}", schedule.what, schedule.due, schedule.by);
            self.line("Scheduled", &text);
        }
        if let Some(reign) = &status.reign {
            let stands = match (reign.phase.as_str(), reign.is_activated) {
                ("granted", true) => "open to clients",
                ("granted", false) => "not open to clients yet",
                (phase, _) => phase,
            };
            let mut text = format!(
                "{}, timeline {}, {stands}; granted because: {}",
                reign.epoch, reign.timeline, reign.reason
            );
            if let Some(why) = &reign.ended_because {
                let _ = write!(text, "; ended because: {why}");
            }
            self.line("Epoch", &text);
        }
        let lease = match status.lease_left_ms {
            Some(left) => {
                let fence = status.fence_in_ms.map_or_else(String::new, |left| {
                    format!("; without a renewal fenced in {}", length(left))
                });
                format!(
                    "{} of {} left (preset {}){fence}",
                    length(left),
                    length(status.lease_ms),
                    status.preset
                )
            }
            None => format!(
                "nobody holds it (preset {}, {})",
                status.preset,
                length(status.lease_ms)
            ),
        };
        // Both are derived from the primary's latest report, which a stale view lacks.
        if !status.is_stale {
            self.line("Lease", &lease);
            self.durability(status);
        }
        self.archive(status, now);
        self.backups(status, now);
        self.slots(status);
        let leader = status.raft_leader.as_deref().unwrap_or("none known");
        self.line(
            "Raft",
            &format!(
                "leader {leader}, term {}, {} of {} voters heard",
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
        if let Some(took) = status.last_failover_ms {
            self.line("Last change", &format!("took {}", length(took)));
        }
    }

    fn primary(&self, status: &StatusView, since: Option<u64>, now: u64) -> String {
        if let Some(remote) = &status.standby_cluster {
            let text = format!("none here: a standby cluster of {remote}");
            return match status.standby_leader() {
                Some(leader) => format!("{text}; {} streams from there", leader.name),
                None => self
                    .paint
                    .bad(&format!("{text}; nobody streams from there")),
            };
        }
        let Some(name) = &status.primary else {
            let holder = status.reign.as_ref().map(|reign| reign.holder.as_str());
            let text = match (holder, &status.initializer) {
                (Some(holder), _) if status.is_stale => {
                    format!(
                        "UNKNOWN; none unless other members have a quorum (the last one was {holder})"
                    )
                }
                (Some(holder), _) => {
                    format!("NONE; writes are stopped (the last one was {holder})")
                }
                (None, Some(maker)) => format!("none yet; {maker} makes the first data directory"),
                (None, None) => "none yet".to_owned(),
            };
            return self.paint.bad(&text);
        };
        let address = status
            .member(name)
            .map_or("", |member| member.postgres.as_str());
        let mut text = format!("{} ({address})", self.paint.good(name));
        if let Some(since) = since {
            let age = length(now.saturating_sub(since));
            let _ = write!(text, " since {} ({age})", moment(since));
        }
        text
    }

    fn problems(&mut self, status: &StatusView) {
        if status.failed_checks().next().is_some() {
            self.heading("Problems");
        }
        for check in status.failed_checks() {
            let line = self
                .paint
                .bad(&format!("{:<12} {}", check.subject(), check.summary()));
            self.item(&line);
            if let Some(remedy) = &check.remedy {
                self.item(&format!("{:<12} Next step: {remedy}", ""));
            }
        }
    }

    fn verdicts(&mut self, status: &StatusView) {
        if status.verdicts.is_empty() {
            return;
        }
        self.heading("Why (last word of each rule)");
        for verdict in &status.verdicts {
            let age = length(verdict.age_ms);
            self.item(&format!(
                "{:<12} {}: {} ({age})",
                verdict.rule, verdict.code, verdict.text
            ));
        }
    }

    fn requests(&mut self, status: &StatusView) {
        let (open, ended): (Vec<_>, Vec<_>) =
            status.requests.iter().partition(|request| request.is_open);
        if !open.is_empty() {
            self.heading("Under way");
        }
        for request in open {
            let member = request.member.as_deref().unwrap_or("the best standby");
            self.item(&format!(
                "{} {} {member}: {} (asked {} by {})",
                request.id, request.verb, request.step, request.at, request.by
            ));
        }
        if !ended.is_empty() {
            self.heading("Lately asked");
        }
        for request in ended.into_iter().take(ENDED_SHOWN) {
            let member = request.member.as_deref().unwrap_or("-");
            let step = match request.step.as_str() {
                "failed" => self.paint.warn("failed"),
                step => step.to_owned(),
            };
            self.item(&format!(
                "{} {member} {step}: {} (asked {} by {})",
                request.verb, request.text, request.at, request.by
            ));
        }
    }

    fn joiners(&mut self, status: &StatusView) {
        if status.joiners.is_empty() {
            return;
        }
        self.heading("Ask to be let in");
        for joiner in &status.joiners {
            let JoinerView {
                name,
                peer,
                is_witness,
                is_member,
            } = joiner;
            let (verb, why) = match (is_member, is_witness) {
                (true, _) => ("replace", "a member whose disk is empty"),
                (false, true) => ("add", "a witness"),
                (false, false) => ("add", "a new host"),
            };
            self.item(&format!(
                "{name} at {peer}, {why}: clusterctl members {verb} {name}"
            ));
        }
    }

    fn not_granted(&mut self, status: &StatusView) {
        if status.not_granted.is_empty() {
            return;
        }
        self.heading(&format!("The host of {} did not grant", status.answered_by));
        for line in &status.not_granted {
            self.item(line);
        }
    }
}
