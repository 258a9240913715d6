//! Formats the plan and the result of a recovery.

use cluster_proto::json::{extend, format_lsn};
use cluster_proto::v1;
use serde_json::json;

use crate::output::{Align, Paint, Report, survey, table};

/// The plan as text.
pub(super) fn describe(plan: &v1::RecoverQuorumReply, paint: Paint) -> String {
    let columns = ["Member", "Raft index", "Data", "Timeline", "LSN"];
    let rows: Vec<Vec<String>> = plan.survivors.iter().map(cells).collect();
    let columns = columns.map(|name| (name, Align::Left));
    let mut lines = vec![
        format!("Lost members:  {}", plan.lost.join(", ")),
        format!("Cluster state: from {}", plan.source),
        format!("Data loss:     {}", plan.loss()),
    ];
    lines.extend(
        plan.archived_lsn
            .map(format_lsn)
            .map(|end| format!("WAL archive:   usable to {end}")),
    );
    if plan.is_resumed {
        lines.push("This recovery was started earlier.".to_owned());
    }
    lines.extend(plan.warnings.iter().map(|text| format!("Warning: {text}")));
    let survivors = table("Survivors", &columns, &rows, paint);
    let others = survey(plan.survey.iter().filter(|source| source.kind != "member"));
    format!("{survivors}{others}{}\n", lines.join("\n"))
}

fn cells(member: &v1::SurvivingMember) -> Vec<String> {
    let timeline = member.timeline.map(|timeline| timeline.to_string());
    vec![
        member.name.clone(),
        member.log_index.to_string(),
        if member.has_data { "yes" } else { "no" }.to_owned(),
        timeline.unwrap_or_default(),
        member.lsn.map(format_lsn).unwrap_or_default(),
    ]
}

/// `leader` is the new primary or standby leader, and `None` in a dry run.
pub(super) fn render(plan: &v1::RecoverQuorumReply, leader: Option<&str>, paint: Paint) -> Report {
    let result = match leader {
        Some(leader) => format!(
            "Recovered as generation {}, led by {leader}",
            plan.generation
        ),
        None => "Dry run: nothing was changed".to_owned(),
    };
    let outcome = json!({ "dry_run": leader.is_none(), "leader": leader });
    let header = ["generation", "lost", "source", "loss", "leader", "warnings"];
    Report {
        human: format!("{}{result}\n", describe(plan, paint)),
        data: extend(plan, outcome),
        rows: vec![
            header.map(str::to_owned).to_vec(),
            vec![
                plan.generation.to_string(),
                plan.lost.join(","),
                plan.source.clone(),
                plan.loss().to_owned(),
                leader.unwrap_or_default().to_owned(),
                plan.warnings.join("; "),
            ],
        ],
    }
}
