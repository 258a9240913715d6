//! The member, failover candidate and disk sections of `status`.

use std::fmt::Write as _;

use cluster_proto::json::non_empty;
use cluster_proto::v1;

use super::Screen;
use crate::output::text;
use crate::units::{format_bytes, format_duration};

impl Screen {
    pub(super) fn members(&mut self, status: &v1::Status) {
        self.heading("Members");
        let in_force = status.confirming().in_force.as_ref();
        let is_sync_required =
            in_force.is_some_and(|quorum| status.confirming().wanted_k > 0 || quorum.k > 0);
        for member in &status.members {
            let mut line = self.member(member);
            if let Some(reason) = non_empty(&member.why_not_confirming).filter(|_| is_sync_required)
            {
                let _ = write!(line, "; not synchronous: {reason}");
            }
            self.item(&line);
        }
    }

    pub(super) fn member(&self, member: &v1::MemberStatus) -> String {
        let state = match (member.is_witness(), member.report_age_ms) {
            (_, None) => self.paint.bad("unreachable"),
            (_, Some(age)) if member.state == "unknown" => self
                .paint
                .bad(&format!("unreachable for {}", format_duration(age))),
            (true, Some(_)) => "voting".to_owned(),
            (false, Some(_)) => member.state.clone(),
        };
        let mut text = format!("{:<12} {:<14} {state}", member.name, member.role().name());
        if !member.is_primary() {
            let is_caught_up = member.replay_lag_bytes == Some(0);
            let received = (member.receive_lag_bytes, member.receive_delay_ms);
            let replayed = (member.replay_lag_bytes, member.replay_delay_ms);
            for (stage, past_tense, (behind, delay)) in [
                ("receive", "received", received),
                ("replay", "replayed", replayed),
            ] {
                let _ = match (behind, delay) {
                    (Some(0), _) if is_caught_up && stage == "receive" => Ok(()),
                    (Some(0), _) => write!(text, ", {past_tense} all WAL"),
                    (Some(lag), Some(delay)) if delay > 0 => {
                        write!(
                            text,
                            ", {stage} {} ({}) behind",
                            format_bytes(lag),
                            format_duration(delay)
                        )
                    }
                    (Some(lag), _) => write!(text, ", {stage} {} behind", format_bytes(lag)),
                    (None, _) => Ok(()),
                };
            }
        }
        if member.confirms {
            text.push_str(", synchronous");
        }
        if let Some(busy) = &member.busy {
            let _ = write!(text, ", {} for {}", busy.with, format_duration(busy.for_ms));
            if !busy.detail.is_empty() {
                let _ = write!(text, " ({})", busy.detail);
            } else if let (Some(done), Some(total)) = (busy.done_bytes, busy.total_bytes) {
                let _ = write!(text, " ({} of {})", format_bytes(done), format_bytes(total));
            }
        }
        for (applies, label) in [
            (member.is_raft_leader, "Raft leader"),
            (!member.is_voter, "not a voter"),
            (member.is_joining, "waiting to join"),
        ] {
            if applies {
                let _ = write!(text, ", {label}");
            }
        }
        if member.pending_restart {
            let _ = write!(
                text,
                ", pending restart ({})",
                text::pending_changes(member)
            );
        }
        if let Some(refused) = non_empty(&member.parameters_refused) {
            let _ = write!(
                text,
                ", could not start with {refused}: running with its previous parameters"
            );
        }
        if !member.non_default_tags().is_empty() {
            let _ = write!(text, " [{}]", text::tags(member));
        }
        text
    }

    pub(super) fn candidates(&mut self, status: &v1::Status) {
        if status.candidates.is_empty() {
            return;
        }
        self.heading("Failover candidates");
        for candidate in &status.candidates {
            let label = if candidate.is_eligible && candidate.limitations.is_empty() {
                self.paint.good("yes")
            } else if candidate.is_eligible {
                format!(
                    "{}: {}",
                    self.paint.warn("yes, but"),
                    candidate.limitations.join("; ")
                )
            } else {
                format!(
                    "{}: {}",
                    self.paint.warn("no"),
                    candidate.reasons.join("; ")
                )
            };
            self.item(&format!("{:<12} {label}", candidate.member));
        }
    }

    pub(super) fn probes(&mut self, status: &v1::Status) {
        let unhealthy: Vec<String> = status
            .members
            .iter()
            .flat_map(|member| member.probes.iter().map(move |probe| (member, probe)))
            .filter(|(_, probe)| probe.is_stuck || probe.has_failed)
            .map(|(member, probe)| {
                let state = if probe.has_failed {
                    "is failing"
                } else {
                    "is stuck"
                };
                let age = format_duration(probe.last_ok_age_ms);
                format!(
                    "{:<12} {} probe {state}; last success {age} ago",
                    member.name, probe.what
                )
            })
            .collect();
        if unhealthy.is_empty() {
            return;
        }
        self.heading("Disks");
        for line in unhealthy {
            let line = self.paint.bad(&line);
            self.item(&line);
        }
    }
}
