//! Encodes and decodes peer messages: reports, commands, merged views and renewals.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::{
    Command, Epoch, Incarnation, MemberName, MemberReport, ReceivedReport, SyncQuorumId,
};
use cluster_host::clock::millis;
use cluster_proto::v1;

use super::{Error, invalid, member_name, name_or_empty, optional_name};
use crate::peer::messages::{
    AgedVerdict, MergedView, NotLeader, RefusalCode, RenewAnswer, RenewRequest,
};

/// Version of the report encoding that this build writes.
pub const REPORT_VERSION: u32 = 1;

/// Encodes a report.
pub fn encode_report(report: &MemberReport) -> v1::EncodedReport {
    let body = serde_json::to_vec(report).expect("a report has only string keys");
    v1::EncodedReport {
        version: REPORT_VERSION,
        body,
    }
}

/// Decodes a report.
///
/// # Errors
/// The report is missing, malformed or of another version.
pub fn decode_report(report: Option<&v1::EncodedReport>) -> Result<MemberReport, Error> {
    let report = report.ok_or(Error::Missing("report"))?;
    if report.version != REPORT_VERSION {
        let (given, known) = (report.version, REPORT_VERSION);
        return Err(Error::Version {
            what: "a report",
            given,
            known,
        });
    }
    serde_json::from_slice(&report.body).map_err(|error| invalid("report", error))
}

/// Encodes a command and returns it with its version.
pub fn encode_command(command: &Command) -> (u32, Vec<u8>) {
    let body = serde_json::to_vec(command).expect("a command has only string keys");
    (u32::from(COMMAND_VERSION), body)
}

/// Decodes a command.
///
/// # Errors
/// The command is malformed or of another version.
pub fn decode_command(version: u32, body: &[u8]) -> Result<Command, Error> {
    let known = u32::from(COMMAND_VERSION);
    if version != known {
        return Err(Error::Version {
            what: "a command",
            given: version,
            known,
        });
    }
    serde_json::from_slice(body).map_err(|error| invalid("command", error))
}

/// Encodes the merged view.
pub fn encode_view(view: &MergedView) -> v1::MergedView {
    v1::MergedView {
        leader: view.leader.to_string(),
        term: view.term,
        reports: view
            .reports
            .values()
            .map(|seen| v1::SeenReport {
                report: Some(encode_report(&seen.report)),
                age_ms: millis(seen.age),
            })
            .collect(),
        verdicts: view.verdicts.iter().map(verdict_line).collect(),
        last_failover_ms: None,
        quorum_age_ms: view.quorum_age.map(millis),
        failovers: view.failovers.clone().into_iter().collect(),
        applied_index: view.applied_index,
        asked_to_lead: name_or_empty(view.asked_to_lead.as_ref()),
    }
}

/// Decodes the merged view, skipping reports of an unknown version.
///
/// # Errors
/// A member name is invalid or a report is malformed.
pub fn decode_view(view: v1::MergedView) -> Result<MergedView, Error> {
    let mut reports = BTreeMap::new();
    for seen in &view.reports {
        match decode_report(seen.report.as_ref()) {
            Ok(report) => {
                let age = Duration::from_millis(seen.age_ms);
                reports.insert(report.member.clone(), ReceivedReport::new(report, age));
            }
            Err(Error::Version { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(MergedView {
        leader: member_name("leader", &view.leader)?,
        term: view.term,
        reports,
        verdicts: view
            .verdicts
            .into_iter()
            .map(|line| AgedVerdict {
                rule: line.rule,
                code: line.code,
                text: line.text,
                age: Duration::from_millis(line.age_ms),
            })
            .collect(),
        quorum_age: view.quorum_age_ms.map(Duration::from_millis),
        failovers: view.failovers.into_iter().collect(),
        applied_index: view.applied_index,
        asked_to_lead: optional_name("asked_to_lead", &view.asked_to_lead)?,
    })
}

/// Encodes a verdict.
pub fn verdict_line(line: &AgedVerdict) -> v1::VerdictLine {
    v1::VerdictLine {
        rule: line.rule.clone(),
        code: line.code.clone(),
        text: line.text.clone(),
        age_ms: millis(line.age),
    }
}

/// Encodes a "not the leader" answer.
pub fn encode_not_leader(not_leader: &NotLeader) -> v1::NotLeader {
    v1::NotLeader {
        leader: name_or_empty(not_leader.leader.as_ref()),
        why: not_leader.why.clone(),
    }
}

/// Decodes a "not the leader" answer; an invalid leader name becomes `None`.
pub fn decode_not_leader(not_leader: v1::NotLeader) -> NotLeader {
    NotLeader {
        leader: not_leader.leader.parse().ok(),
        why: not_leader.why,
    }
}

/// Decodes a renewal request; `member` comes from the request header.
pub fn decode_renewal(member: MemberName, request: &v1::RenewRequest) -> RenewRequest {
    RenewRequest {
        member,
        epoch: Epoch(request.epoch),
        incarnation: Incarnation(request.incarnation),
        attempt: request.attempt.clone(),
    }
}

/// Encodes the answer to a renewal.
pub fn encode_renewal(attempt: String, answer: &RenewAnswer) -> v1::RenewReply {
    match answer {
        RenewAnswer::Confirmed {
            lease,
            newest_quorum,
        } => v1::RenewReply {
            attempt,
            confirmed: true,
            lease_ms: millis(*lease),
            newest_rule: newest_quorum.0,
            ..v1::RenewReply::default()
        },
        RenewAnswer::Refused {
            code,
            newer_epoch,
            leader,
        } => v1::RenewReply {
            attempt,
            refused: code.to_string(),
            newer_epoch: newer_epoch.map(|epoch| epoch.0),
            leader: name_or_empty(leader.as_ref()),
            ..v1::RenewReply::default()
        },
    }
}

/// Decodes the answer to renewal `attempt`.
///
/// # Errors
/// The answer belongs to another attempt.
pub fn decode_renewal_answer(attempt: &str, reply: v1::RenewReply) -> Result<RenewAnswer, Error> {
    if reply.attempt != attempt {
        return Err(invalid(
            "attempt",
            format!("expected {attempt}, got {}", reply.attempt),
        ));
    }
    if reply.confirmed {
        return Ok(RenewAnswer::Confirmed {
            lease: Duration::from_millis(reply.lease_ms),
            newest_quorum: SyncQuorumId(reply.newest_rule),
        });
    }
    Ok(RenewAnswer::Refused {
        // A code of a later release is not final.
        code: reply.refused.parse().unwrap_or(RefusalCode::NotReady),
        newer_epoch: reply.newer_epoch.map(Epoch),
        leader: reply.leader.parse().ok(),
    })
}
