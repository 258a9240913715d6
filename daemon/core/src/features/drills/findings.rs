//! Recovery objectives that are breached or have no measurement.

use super::objectives::{Objective, ObjectiveStatus};
use crate::base::finding::{Code, Finding};
use crate::features::status::evidence::Evidence;

const REMEDY: &str = "`clusterctl dr status` compares each objective with its measurement";

pub(crate) fn collect(evidence: &Evidence, findings: &mut Vec<Finding>) {
    findings.extend(evidence.objectives.iter().filter_map(judge));
}

fn judge(objective: &Objective) -> Option<Finding> {
    let (name, description) = (objective.name, &objective.description);
    match objective.verdict {
        ObjectiveStatus::Ok | ObjectiveStatus::NotSet => None,
        ObjectiveStatus::Breached => {
            let cause = match (objective.measured_ms, objective.limit_ms) {
                (Some(measured), Some(limit)) => format!(
                    "measured {:.1} s, limit {:.1} s ({description})",
                    measured as f64 / 1000.0,
                    limit as f64 / 1000.0,
                ),
                _ => description.clone(),
            };
            let found = Finding::new(Code::ObjectiveBreached, "", cause, REMEDY);
            Some(found.titled(format!("The recovery objective {name} is breached")))
        }
        ObjectiveStatus::NotMeasured => {
            let summary = format!("The recovery objective {name} has not been measured");
            let found = Finding::new(Code::ObjectiveNotMeasured, "", description, REMEDY);
            // An RTO has no measurement until the first failover or restore, which may never happen.
            Some(found.titled(summary).warning_if(name.starts_with("rto-")))
        }
    }
}
