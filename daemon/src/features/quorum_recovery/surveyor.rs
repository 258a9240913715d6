//! Surveys the surviving WAL before a forced failover or `promote-cluster`, and refuses to discard
//! any without consent.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::quorum_recovery::survey::{Finding, Survey};
use cluster_core::{RequestId, RequestKind};

use super::ops::Recoverer;
use super::survey::require_consent;
use crate::api::error::OpError;
use crate::features::settings::ops::SettingsPlan;
use crate::features::sites::handoff::report::HandoffContext;

/// How long the archive may delay a cluster that has no primary. Afterwards it counts as unknown.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Examines the places where WAL may survive.
#[derive(Clone)]
pub struct Surveyor {
    /// Reads the members' reports and the upstream archive.
    pub context: HandoffContext,
    /// Reads this cluster's own archive.
    pub recoverer: Option<Arc<Recoverer>>,
}

impl Surveyor {
    /// Surveys a new request for a forced failover. For any other request, the survey is empty.
    pub(crate) async fn review_request(
        &self,
        id: &str,
        kind: &RequestKind,
        accepts_loss: bool,
    ) -> Result<Survey, OpError> {
        let state = Arc::clone(&self.context.cluster.local_status().state);
        let is_repeated = state.requests.contains_key(&RequestId(id.to_owned()));
        let (RequestKind::Failover { to }, false, None) =
            (kind, is_repeated, &state.settings.standby_cluster)
        else {
            return Ok(Survey::default());
        };
        let unknown = |cause: &str| Finding::Unknown(cause.to_owned());
        let archive = match &self.recoverer {
            Some(recoverer) => {
                let reading = Box::pin(recoverer.survey_archive(&state));
                let read = tokio::time::timeout(ARCHIVE_TIMEOUT, reading).await;
                read.unwrap_or_else(|_| unknown("it did not respond in time"))
            }
            None => unknown("this member cannot read it"),
        };
        let site = self.context.paired_site();
        let site = site.as_ref().map_err(String::clone);
        let survey = self
            .context
            .with_view(|view| Survey::of_failover(view, to, site, archive));
        require_consent(&survey, accepts_loss)?;
        Ok(survey)
    }

    /// Adds the survey to the notes of a change of settings that promotes this standby cluster.
    pub(crate) async fn review_promotion(
        &self,
        plan: &mut SettingsPlan,
        accepts_loss: bool,
    ) -> Result<(), OpError> {
        let context = &self.context;
        let state = Arc::clone(&context.cluster.local_status().state);
        let (Some(_), None, Some(database)) = (
            &state.settings.standby_cluster,
            &plan.next.standby_cluster,
            state.system_identifier,
        ) else {
            return Ok(());
        };
        let archive = context.survey_archive(database, ARCHIVE_TIMEOUT).await;
        let survey = context.survey(archive, None);
        require_consent(&survey, accepts_loss)?;
        let lines = survey.sources.iter().map(|source| survey.describe(source));
        plan.notes
            .extend(lines.map(|it| format!("surviving WAL in {it}")));
        Ok(())
    }
}
