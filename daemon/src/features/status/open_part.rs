//! The part of the status that a caller without a role may see: where the servers are and whether
//! they work. Every field is listed, so that a new one is private by default.

use cluster_proto::v1;

/// Leaves out settings, history, backups, reasons and error text. `restriction` says why.
pub fn of(status: v1::Status, restriction: String) -> v1::Status {
    v1::Status {
        restriction: Some(restriction),
        cluster: status.cluster,
        system_identifier: status.system_identifier,
        initializer: status.initializer,
        answered_by: status.answered_by,
        applied_index: status.applied_index,
        epoch: status.epoch,
        primary: status.primary,
        mode: status.mode,
        raft_leader: status.raft_leader,
        voters_up: status.voters_up,
        voters_total: status.voters_total,
        standby_cluster: status.standby_cluster.map(|_| String::new()),
        members: status.members.into_iter().map(member).collect(),
        checks: status.checks.into_iter().map(check).collect(),
        requests: status.requests.into_iter().map(request).collect(),
        schedules: status.schedules.into_iter().map(schedule).collect(),
        maintenance: status.maintenance.into_iter().map(maintenance).collect(),
        site: status.site.map(site),
        reign: status.reign.map(|it| v1::Reign {
            epoch: it.epoch,
            holder: it.holder,
            is_activated: it.is_activated,
            ..v1::Reign::default()
        }),
        confirming: status.confirming.map(|it| v1::Confirming {
            writes_wait: it.writes_wait,
            is_settling: it.is_settling,
            ..v1::Confirming::default()
        }),
        pause: status.pause.map(|it| v1::PauseStatus {
            at_unix_ms: it.at_unix_ms,
            by: HIDDEN.to_owned(),
            ..v1::PauseStatus::default()
        }),
        summary: status.summary.map(|it| v1::Summary {
            verdict: it.verdict,
            headline: it.headline,
            is_stopped: it.is_stopped,
            ..v1::Summary::default()
        }),
        ..v1::Status::default()
    }
}

/// Stands for a text that clients print.
const HIDDEN: &str = "(hidden)";

fn member(member: v1::MemberStatus) -> v1::MemberStatus {
    v1::MemberStatus {
        name: member.name,
        node_id: member.node_id,
        role: member.role,
        state: member.state,
        addresses: member.addresses,
        tags: member.tags,
        timeline: member.timeline,
        follows_epoch: member.follows_epoch,
        receive_lsn: member.receive_lsn,
        replay_lsn: member.replay_lsn,
        receive_lag_bytes: member.receive_lag_bytes,
        replay_lag_bytes: member.replay_lag_bytes,
        replay_delay_ms: member.replay_delay_ms,
        report_age_ms: member.report_age_ms,
        pending_restart: member.pending_restart,
        needs_no_stream: member.needs_no_stream,
        version: member.version,
        server_version: member.server_version,
        is_raft_leader: member.is_raft_leader,
        is_voter: member.is_voter,
        is_joining: member.is_joining,
        busy: member.busy.map(|it| v1::Busy {
            with: it.with,
            ..v1::Busy::default()
        }),
        ..v1::MemberStatus::default()
    }
}

fn check(check: v1::Check) -> v1::Check {
    v1::Check {
        name: check.name,
        member: check.member,
        result: check.result,
        message: HIDDEN.to_owned(),
        ..v1::Check::default()
    }
}

/// A command follows its request here if the request has replaced its token.
fn request(request: v1::Request) -> v1::Request {
    v1::Request {
        id: request.id,
        kind: request.kind,
        step: request.step,
        to: request.to,
        text: "the outcome is in `clusterctl history`".to_owned(),
        ..v1::Request::default()
    }
}

fn schedule(schedule: v1::Schedule) -> v1::Schedule {
    v1::Schedule {
        work: schedule.work,
        due: schedule.due,
        ..v1::Schedule::default()
    }
}

fn maintenance(maintenance: v1::Maintenance) -> v1::Maintenance {
    v1::Maintenance {
        member: maintenance.member,
        until_unix_ms: maintenance.until_unix_ms,
        by: HIDDEN.to_owned(),
        ..v1::Maintenance::default()
    }
}

fn site(site: v1::SiteStatus) -> v1::SiteStatus {
    let finding = |it: v1::SiteFinding| v1::SiteFinding {
        code: it.code,
        cause: HIDDEN.to_owned(),
        ..v1::SiteFinding::default()
    };
    v1::SiteStatus {
        findings: site.findings.into_iter().map(finding).collect(),
        lag: site.lag.map(|it| v1::SiteLag {
            at_most_ms: it.at_most_ms,
            ..v1::SiteLag::default()
        }),
        ..v1::SiteStatus::default()
    }
}
