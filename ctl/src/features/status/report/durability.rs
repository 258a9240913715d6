//! The synchronous replication and data loss sections of `status`.

use std::fmt::Write as _;

use cluster_proto::json::non_empty;
use cluster_proto::v1;

use super::Screen;
use crate::units::{format_bytes, format_duration};

fn names(members: &[String]) -> String {
    match members {
        [] => "none".to_owned(),
        members => members.join(", "),
    }
}

impl Screen {
    /// Shows the mode, and the required and current synchronous standbys.
    pub(super) fn durability_mode(&mut self, status: &v1::Status) {
        let sync = status.confirming();
        let quorum = sync.in_force.as_ref();
        let lag = format_bytes(status.maximum_lag_on_failover_bytes);
        let mode = status.mode.as_str();
        let mut text = match quorum {
            Some(quorum) if quorum.k == 0 && mode != "async" => self.paint.warn(&format!(
                "{mode}, but NO synchronous standby is left; only the primary itself could \
                 be promoted"
            )),
            Some(quorum) if quorum.k > 0 => {
                let verb = if sync.members.len() > 1 {
                    "acknowledge"
                } else {
                    "acknowledges"
                };
                let text = format!(
                    "{mode}: commits wait for {} of {}; {} {verb}",
                    quorum.k,
                    names(&quorum.members),
                    names(&sync.members)
                );
                if sync.writes_wait {
                    self.paint.bad(&format!("{text}: WRITES ARE BLOCKED"))
                } else {
                    text
                }
            }
            Some(_) | None if mode == "async" => format!(
                "async: commits do not wait for standbys; an automatic failover may lose up \
                 to {lag}"
            ),
            Some(_) | None => format!("{mode}: no primary, so no synchronous standbys"),
        };
        if quorum.is_some_and(|quorum| quorum.k < sync.wanted_k && quorum.k > 0) {
            let _ = write!(text, "; {} configured", sync.wanted_k);
        }
        self.line("Durability", &text);
    }

    /// Shows the mode, every live sync quorum, and which failures are tolerated.
    pub(super) fn durability(&mut self, status: &v1::Status) {
        self.durability_mode(status);
        let sync = status.confirming();
        let quorums = status.rules.iter().map(|quorum| {
            let is_in_effect = sync.in_force.as_ref().map(|current| current.id) == Some(quorum.id);
            let state = match (
                is_in_effect,
                sync.is_proven,
                sync.proposed == Some(quorum.id),
            ) {
                (true, true, _) => "; verified in effect",
                (true, false, _) => "; in effect",
                (false, _, true) => "; proposed",
                (false, _, false) => "",
            };
            let requirement = match quorum.k {
                0 => "no acknowledgement required".to_owned(),
                k => format!("ANY {k} of {}", names(&quorum.members)),
            };
            format!(
                "{} in epoch {} ({requirement}{state})",
                quorum.id, quorum.epoch
            )
        });
        let quorums: Vec<String> = quorums.collect();
        if !quorums.is_empty() {
            self.line("Sync quorum", &quorums.join("; "));
        }
        if sync.in_force.is_some() && !sync.survivable_standbys_text.is_empty() {
            self.line("Failures", &sync.survivable_standbys_text);
            let text = &sync.survivable_with_primary_text;
            let text = match sync.survivable_with_primary {
                Some(_) => text.clone(),
                None => self.paint.warn(text),
            };
            self.line("", &text);
        }
    }

    /// Shows the missing members that block a failover, the data at risk, and how to override.
    pub(super) fn blocked(&mut self, status: &v1::Status) {
        let Some(blocked) = &status.blocked else {
            return;
        };
        self.heading("Failover is blocked: an acknowledged write could be lost");
        for missing in &blocked.missing {
            let last_seen = match missing.silent_ms {
                Some(ms) => format!("unreachable for {}", format_duration(ms)),
                None => "not seen since the current Raft leader was elected".to_owned(),
            };
            let line = self
                .paint
                .bad(&format!("{:<12} {last_seen}", missing.member));
            self.item(&line);
        }
        self.item("Failover continues automatically once enough of these members are back.");
        self.item(&format!("At risk without them: {}", blocked.at_risk));
        match non_empty(&blocked.command) {
            Some(command) => self.item(&format!("To accept that loss: {command}")),
            None => self.item("No reachable member can be promoted instead."),
        }
    }

    /// Shows commits that bypass the synchronous replication that the mode requires.
    pub(super) fn unacknowledged_commits(&mut self, status: &v1::Status) {
        let mut lines = Vec::new();
        for member in &status.members {
            let overrides = member.commit_overrides.iter();
            lines.extend(overrides.map(|line| format!("{:<12} {line}", member.name)));
            if member.cancelled_waits > 0 {
                lines.push(format!(
                    "{:<12} {} synchronous replication waits were cancelled since its daemon \
                     started",
                    member.name, member.cancelled_waits
                ));
            }
            if member.strangers_ended > 0 {
                lines.push(format!(
                    "{:<12} {} connections acknowledged commits under a member's name and \
                     were terminated",
                    member.name, member.strangers_ended
                ));
            }
        }
        if lines.is_empty() {
            return;
        }
        self.heading("Commits that bypass synchronous replication");
        for line in lines {
            let line = self.paint.warn(&line);
            self.item(&line);
        }
    }
}
