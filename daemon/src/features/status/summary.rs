//! Gathers the evidence for the verdict, and encodes the verdict for `status` and the web page.

use cluster_core::base::finding::{Code, Property, Severity};
use cluster_core::base::lease::BootTime;
use cluster_core::features::backups::findings::missing_schedules;
use cluster_core::features::status::checks::checks;
use cluster_core::features::status::evidence::{Decision, Evidence, SeenMember};
use cluster_core::features::status::findings::routine::Routine;
use cluster_core::features::status::summary::{Summary, summarize};
use cluster_core::features::upgrade::leader::cannot_redo;
use cluster_core::{MemberKind, Reason, blocked, sync_status};
use cluster_host::clock::{millis, wall_clock};
use cluster_proto::v1;
use serde_json::Value;

use super::jobs::encode_finding;
use super::topology::{self, MemberFacts};
use crate::features::drills::objectives;
use crate::features::sites;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// States in which the `postgres` check quotes no error.
const PUBLIC_POSTGRES_STATES: &[&str] = &["running", "starting", "stopping", "stopped", "crashed"];

/// What this member knows about the cluster at `now`.
pub fn evidence<'a>(
    local_status: &'a LocalStatus,
    lease: &dyn LeaseView,
    now: BootTime,
) -> Evidence<'a> {
    let (state, me) = (&*local_status.state, &local_status.me);
    let all = topology::members(local_status, now);
    let voters = topology::voters(local_status, &all);
    let primary = topology::writable_primary(local_status, &all).map(|facts| facts.name);
    let seen = |facts: &MemberFacts<'a>| {
        let announced = facts.report.map_or(&facts.member.tags, |it| &it.tags);
        SeenMember {
            name: facts.name,
            state: facts.state,
            is_witness: facts.member.kind == MemberKind::Witness,
            may_be_promoted: state.effective_tags(facts.name, announced).priority() > 0,
            health: facts.report.map(|report| &report.health),
        }
    };
    local_status.with_view(now, |view| Evidence {
        state,
        me,
        has_joined: voters.total > 0,
        has_quorum: voters.up > voters.total / 2,
        primary: primary.filter(|name| *name != me || local_status.serves_as_primary(lease)),
        commits_wait: sync_status(view).writes_wait,
        members: all.iter().map(seen).collect(),
        checks: checks(view),
        decision: leader_decision(local_status),
        blocked: blocked(view),
        can_redo_upgrade: cannot_redo(view).is_none(),
        jobs: local_status.jobs(now, wall_clock()),
        audit: local_status.audit().map(|(_, audit)| audit),
        objectives: objectives::evaluate(local_status, now, wall_clock()),
        site: sites::status::of(local_status, now),
    })
}

/// The Raft leader's latest decision, which comes before this member's own lines.
fn leader_decision(local_status: &LocalStatus) -> Option<Decision<'_>> {
    let line = local_status.verdicts.first()?;
    let is_local = line.rule == "member" || line.code.starts_with("callback-");
    (!is_local && line.code != Reason::AllWell.code()).then_some(Decision {
        code: &line.code,
        text: &line.text,
    })
}

/// The verdict on the evidence, and the routine work that it allows for.
pub fn judge(local_status: &LocalStatus, now: BootTime, evidence: &Evidence) -> (Summary, Routine) {
    let wall = millis(wall_clock());
    let (further, routine) = local_status.with_view(now, |view| {
        (missing_schedules(view, wall), Routine::of(view, wall))
    });
    (summarize(evidence, further, &routine), routine)
}

/// Converts a verdict to its protobuf form.
pub fn encode(summary: Summary) -> v1::Summary {
    let diagnosis = &summary.diagnosis;
    let with = |severity| diagnosis.with(severity).map(encode_finding).collect();
    v1::Summary {
        verdict: <&str>::from(diagnosis.health).to_owned(),
        problems: diagnosis.problems.iter().map(encode_finding).collect(),
        warnings: with(Severity::Warning),
        expected: with(Severity::Expected),
        headline: summary.headline,
        is_stopped: summary.is_stopped,
    }
}

/// The summary for the web page. The page is unauthenticated, so details that may quote a path or a
/// server error are left out.
pub fn json(status: &v1::Status) -> Value {
    let summary = status.summary.clone().unwrap_or_default();
    let encode = |problems: &[v1::Problem]| -> Vec<Value> {
        let all = problems.iter();
        all.map(|problem| public_json(status, problem)).collect()
    };
    serde_json::json!({
        "verdict": summary.verdict,
        "headline": summary.headline,
        "problems": encode(&summary.problems),
        "warnings": encode(&summary.warnings),
    })
}

fn public_json(status: &v1::Status, problem: &v1::Problem) -> Value {
    let is_public = match Code::of(&problem.code) {
        Code::Postgres => status.members.iter().any(|member| {
            member.name == problem.member && PUBLIC_POSTGRES_STATES.contains(&member.state.as_str())
        }),
        code => code.has(Property::Public),
    };
    let (cause, remedy) = if is_public {
        (problem.cause.as_str(), problem.remedy.as_str())
    } else {
        (
            "not shown on this page, because it may contain paths or server errors",
            "run `clusterctl status` to see the cause and the remedy",
        )
    };
    serde_json::json!({
        "code": problem.code,
        "member": (!problem.member.is_empty()).then_some(&problem.member),
        "summary": problem.summary,
        "cause": cause,
        "remedy": remedy,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_web_page_omits_causes_that_may_quote_errors() {
        let problem = |member: &str, code: &str| v1::Problem {
            code: code.to_owned(),
            member: member.to_owned(),
            cause: "the cause".to_owned(),
            remedy: "the remedy".to_owned(),
            ..Default::default()
        };
        let mut status = v1::Status::default();
        status.summary.get_or_insert_default().problems =
            vec![problem("n3", "state-volume"), problem("", "failover")];
        let shown = json(&status);
        let (private, public) = (&shown["problems"][0], &shown["problems"][1]);
        assert_eq!(private["member"], "n3");
        assert_ne!(private["cause"], "the cause");
        assert_ne!(private["remedy"], "the remedy");
        assert!(public["member"].is_null());
        assert_eq!(public["cause"], "the cause");
    }
}
