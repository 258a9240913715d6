//! Predicts what would happen if the primary failed now, using the real decision code.

use cluster_core::features::failover::candidates::candidate::Assessment;
use cluster_core::features::failover::forecast;
use cluster_core::{MemberName, cluster};

use crate::fencing::host_clock::now;
use crate::reconcile::local_status::{Candidate, FailoverForecast, LocalStatus};

/// Runs `decide` on the local status as if the primary were lost.
pub struct DecisionForecast;

/// One reason code and message for each member except the primary that is assumed lost.
fn member_messages(
    assessment: &Assessment,
    lost_primary: Option<&MemberName>,
) -> Vec<(String, String)> {
    let candidates = assessment.candidates.iter().map(|candidate| {
        let text = format!(
            "{} could be promoted: WAL up to {} on timeline {}, priority {}",
            candidate.seal.member,
            candidate.position.end,
            candidate.seal.timeline,
            candidate.priority
        );
        ("candidate".to_owned(), text)
    });
    let refused = assessment.excluded.iter();
    let refused = refused.filter(|(member, _)| Some(member) != lost_primary);
    let refused = refused.map(|(member, why)| {
        (
            "no-candidate".to_owned(),
            format!("{member} could not be promoted: {why}"),
        )
    });
    candidates.chain(refused).collect()
}

impl FailoverForecast for DecisionForecast {
    fn explain(&self, status: &LocalStatus) -> Vec<(String, String)> {
        let (obstacle, (verdict, mut assessment)) = status.with_view(now(), |view| {
            (forecast::obstacle(view), cluster::leader::explain(view))
        });
        let lost_primary = status
            .state
            .granted()
            .map(|epoch_state| &epoch_state.holder);
        let (code, text) = match obstacle {
            Some(obstacle) => {
                let blocked = assessment.candidates.drain(..);
                assessment
                    .excluded
                    .extend(blocked.map(|candidate| (candidate.seal.member, obstacle.to_string())));
                (
                    obstacle.code(),
                    format!("Failover is not possible: {obstacle}"),
                )
            }
            None => (verdict.reason().code(), verdict.reason().to_string()),
        };
        let first = (code.to_owned(), text);
        std::iter::once(first)
            .chain(member_messages(&assessment, lost_primary))
            .collect()
    }

    fn candidates(&self, status: &LocalStatus) -> Vec<Candidate> {
        let (_, assessment) = status.with_view(now(), cluster::leader::explain);
        let holder = status
            .state
            .granted()
            .map(|epoch_state| epoch_state.holder.clone());
        let eligible = assessment.candidates.iter().map(|candidate| Candidate {
            member: candidate.seal.member.clone(),
            reasons: Vec::new(),
        });
        let ineligible = assessment
            .excluded
            .iter()
            .filter(|(member, _)| Some(member) != holder.as_ref())
            .map(|(member, why)| Candidate {
                member: member.clone(),
                reasons: vec![why.clone()],
            });
        eligible.chain(ineligible).collect()
    }
}
