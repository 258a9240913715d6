//! The confirmation step: reports the state that would survive a handoff, and changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::quorum_recovery::survey::archive::ArchiveState;
use cluster_core::features::quorum_recovery::survey::{Finding, Survey};
use cluster_core::features::sites::leader::{
    Survival, UnusableMember, is_source_primary, member_wal, survival,
};
use cluster_core::features::sites::state::{Confirmation, SiteReport, SurvivingWal};
use cluster_core::{ClusterView, MemberName, PostgresStatus, WalEnd};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use clusterd_guard::mutants::{self, Mutant};
use tokio::time::{Instant, sleep};

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::backups::cli::BackupCli;
use crate::features::backups::wal_archive::WalArchive;
use crate::fencing::lease::LeaseView;

/// The default and the longest time for reading the upstream archive.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the members may take to find their last commit, and how often to check. Afterwards the
/// report has an earlier commit or none.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const SEARCH_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the upstream archive adds to the members' WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveWal {
    /// The standby leader does not read an archive.
    Unused,
    /// The archive ends before the standby leader's position.
    Behind,
    /// The standby leader can replay this much.
    Replayable(SurvivingWal),
    /// The archive is not counted, for this cause.
    Failed(String),
}

impl ArchiveWal {
    pub(crate) fn as_str(&self) -> &'static str {
        match self {
            ArchiveWal::Unused => "unused",
            ArchiveWal::Behind => "behind",
            ArchiveWal::Replayable(_) => "replayable",
            ArchiveWal::Failed(_) => "error",
        }
    }

    pub(crate) fn wal(&self) -> Option<SurvivingWal> {
        match self {
            ArchiveWal::Replayable(wal) => Some(*wal),
            ArchiveWal::Unused | ArchiveWal::Behind | ArchiveWal::Failed(_) => None,
        }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            ArchiveWal::Failed(cause) => Some(cause),
            ArchiveWal::Unused | ArchiveWal::Behind | ArchiveWal::Replayable(_) => None,
        }
    }
}

/// The state that would survive.
#[derive(Clone, Debug)]
pub(crate) struct HandoffReport {
    pub survival: Survival,
    pub archive: ArchiveWal,
    pub survey: Survey,
    pub is_source_primary: bool,
}

impl HandoffReport {
    /// The message for gRPC and HTTP.
    pub(crate) fn encode(&self) -> v1::HandoffReport {
        let (survival, confirmation) = (&self.survival, &self.survival.confirmation);
        let members = survival.members.iter();
        let members = members.map(|(name, wal)| v1::HandoffMember {
            member: name.to_string(),
            replayed: Some(encode_wal(wal.replayed)),
            received_lsn: wal.received.to_string(),
        });
        v1::HandoffReport {
            token: confirmation.to_string(),
            surviving: Some(encode_wal(SurvivingWal {
                end: confirmation.end,
                last_commit_unix_ms: confirmation.last_commit_unix_ms,
            })),
            members: members.collect(),
            archive_state: self.archive.as_str().to_owned(),
            archive_wal: self.archive.wal().map(encode_wal),
            archive_error: self.archive.error().map(str::to_owned),
            estimated_loss: survival.loss.map(|loss| v1::HandoffLoss {
                bytes: loss.bytes,
                ms: loss.ms,
                contact_unix_ms: loss.contact_unix_ms,
            }),
            is_source_primary: self.is_source_primary,
            survey: crate::features::quorum_recovery::survey::encode(&self.survey),
        }
    }
}

fn encode_wal(wal: SurvivingWal) -> v1::HandoffWal {
    v1::HandoffWal {
        timeline: wal.end.timeline.0,
        lsn: wal.end.lsn.to_string(),
        last_commit_unix_ms: wal.last_commit_unix_ms,
    }
}

/// What to report on.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportRequest {
    /// The participating members; empty means every database member.
    pub members: Vec<String>,
    /// The time limit for reading the archive; zero means the default.
    pub archive_timeout: Duration,
}

/// What the handoff operations use.
#[derive(Clone)]
pub struct HandoffContext {
    /// Reads the local status and proposes commands.
    pub cluster: ClusterHandle,
    /// Provides the monotonic clock for the age of reports.
    pub lease: Arc<dyn LeaseView>,
    /// Verifies and dates what a standby can replay from the upstream repository, if there is one.
    pub upstream: Option<BackupCli>,
    /// Finds where the WAL in that repository ends.
    pub upstream_archive: Option<WalArchive>,
}

/// The standby leader, as a reader of the upstream archive.
struct ArchiveReader {
    name: MemberName,
    position: WalEnd,
    major: Option<u32>,
    has_restore_command: bool,
}

impl HandoffContext {
    pub(crate) fn with_view<T>(&self, query: impl FnOnce(&ClusterView) -> T) -> T {
        self.cluster
            .local_status()
            .with_view(self.lease.now(), query)
    }

    /// Where the upstream archive ends, whether or not a standby can replay it that far.
    pub(crate) async fn survey_archive(&self, database: u64, limit: Duration) -> Finding {
        let Some(archive) = &self.upstream_archive else {
            let cause = "not examined, because no [standby_cluster] repository is configured";
            return Finding::Unknown(cause.to_owned());
        };
        match Box::pin(archive.inspect_upstream(database, limit)).await {
            ArchiveState::Absent => Finding::Unaffected("it has no WAL"),
            ArchiveState::Ends(end) => Finding::Ends(end),
            ArchiveState::Unreadable(cause) => Finding::Unknown(cause),
        }
    }

    /// The survey for a promotion of this site that replays the archive up to `replayed`.
    pub(crate) fn survey(&self, archive: Finding, replayed: Option<WalEnd>) -> Survey {
        let site = self.paired_site();
        let site = site.as_ref().map_err(String::clone);
        self.with_view(|view| Survey::of_promotion(view, site, archive, replayed))
    }

    /// The paired site's recent report, or why there is none.
    pub(crate) fn paired_site(&self) -> Result<SiteReport, String> {
        let report = self.with_view(|view| view.site.other().cloned());
        match (report, &self.cluster.local_status().other_site.error) {
            (Some(report), _) => Ok(report),
            (None, Some(error)) => error.surviving_wal(),
            (None, None) => Err("it has not answered yet".to_owned()),
        }
    }

    /// Reports the state that would survive on the chosen members.
    pub(crate) async fn report(&self, request: &ReportRequest) -> Result<HandoffReport, OpError> {
        let database = self.followed_database()?;
        let state = Arc::clone(&self.cluster.local_status().state);
        let mut chosen = BTreeSet::new();
        for name in &request.members {
            let name = name.parse::<MemberName>();
            chosen.insert(name.map_err(|error| OpError::invalid(format!("members: {error}")))?);
        }
        if chosen.is_empty() {
            chosen.extend(state.databases().map(|(name, _)| name.clone()));
        }
        // Fail early, because reading the archive may take long.
        let first = self.survival(&chosen, None)?;
        let limit = match request.archive_timeout {
            Duration::ZERO => ARCHIVE_TIMEOUT,
            limit => limit.min(MAX_ARCHIVE_TIMEOUT),
        };
        // In this order, so that an archive that still grows does not seem to have a gap.
        let deadline = Instant::now() + limit;
        let archived = self.survey_archive(database, limit / 2).await;
        let remaining = deadline.saturating_duration_since(Instant::now());
        let archive = self.read_archive(database, remaining).await?;
        let archived = match archive.wal() {
            Some(wal) if Some(wal.end) > archived.end() => Finding::Ends(wal.end),
            Some(_) | None => archived,
        };
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut survival = self.survival(&chosen, archive.wal())?;
        while !has_searched(&survival, &first) && Instant::now() < deadline {
            sleep(SEARCH_POLL_INTERVAL).await;
            survival = self.survival(&chosen, archive.wal())?;
        }
        Ok(HandoffReport {
            survey: self.survey(archived, Some(survival.confirmation.end)),
            survival,
            archive,
            is_source_primary: self.with_view(is_source_primary),
        })
    }

    /// Refuses a report whose position neither its members nor the archive have.
    pub(super) async fn require_reachable(&self, confirmed: &Confirmation) -> Result<(), OpError> {
        let database = self.followed_database()?;
        let (chosen, end) = (confirmed.members.keys().cloned().collect(), confirmed.end);
        let now = self.survival(&chosen, None)?;
        if now.members.values().any(|wal| wal.includes(end)) {
            return Ok(());
        }
        let own = now.confirmation.end;
        let archive = match self.read_archive(database, ARCHIVE_TIMEOUT).await? {
            ArchiveWal::Replayable(wal) if wal.end.includes(end) => return Ok(()),
            ArchiveWal::Replayable(wal) => format!(" and the archive up to {}", wal.end),
            ArchiveWal::Failed(cause) => format!(" and the archive cannot be used ({cause})"),
            ArchiveWal::Unused | ArchiveWal::Behind => String::new(),
        };
        Err(OpError::Refused(format!(
            "the report is out of date: it has {end}, but its members have WAL up to \
             {own}{archive}; run `clusterctl handoff report-timestamp` again"
        )))
    }

    /// The system identifier of the database that this standby cluster follows.
    fn followed_database(&self) -> Result<u64, OpError> {
        let local = self.cluster.local_status();
        let text = match local.state.system_identifier {
            _ if local.state.settings.standby_cluster.is_none() => {
                "this site is active: it is not a standby cluster"
            }
            None => "this site has not copied the data of the active site yet",
            Some(database) => return Ok(database),
        };
        Err(OpError::Refused(text.to_owned()))
    }

    fn survival(
        &self,
        chosen: &BTreeSet<MemberName>,
        archive: Option<SurvivingWal>,
    ) -> Result<Survival, OpError> {
        let mut found = self.with_view(|view| survival(view, chosen, archive));
        if mutants::is_on(Mutant::ReportedTimeIsNow)
            && let Ok(found) = &mut found
        {
            found.confirmation.last_commit_unix_ms = Some(now_unix_ms());
        }
        found.map_err(|problems| {
            let mut lines: Vec<String> = problems.iter().map(UnusableMember::to_string).collect();
            lines.push("choose the participants with --members".to_owned());
            OpError::Refused(lines.join("; "))
        })
    }

    async fn read_archive(&self, database: u64, limit: Duration) -> Result<ArchiveWal, OpError> {
        let me = self.cluster.local_status().me.clone();
        let (upstream, reader) = match (&self.upstream, self.with_view(archive_reader)) {
            (None, Some(reader)) if reader.has_restore_command && reader.name != me => {
                return Err(OpError::Unavailable(format!(
                    "{me} has no [standby_cluster] repository; ask {}",
                    reader.name
                )));
            }
            (None, _) => return Ok(ArchiveWal::Unused),
            (Some(_), None) => {
                let cause = "no standby leader is running that could replay it";
                return Ok(ArchiveWal::Failed(cause.to_owned()));
            }
            (Some(upstream), Some(reader)) => (upstream, reader),
        };
        let Some(major) = reader.major.filter(|_| reader.has_restore_command) else {
            let cause = format!("the standby leader, {}, is not reading it", reader.name);
            return Ok(ArchiveWal::Failed(cause));
        };
        let read = upstream.replayable(database, major, reader.position, limit);
        Ok(match read.await {
            Ok(Some(wal)) => ArchiveWal::Replayable(wal),
            Ok(None) => ArchiveWal::Behind,
            Err(error) => ArchiveWal::Failed(error.to_string()),
        })
    }
}

/// Whether every member has searched for commits in the WAL that it had replayed in `earlier`.
fn has_searched(now: &Survival, earlier: &Survival) -> bool {
    let mut members = now.members.values().zip(earlier.members.values());
    members.all(|(now, earlier)| now.searched >= Some(earlier.replayed.end.lsn))
}

fn archive_reader(view: &ClusterView) -> Option<ArchiveReader> {
    let name = view.state.current_standby_leader()?;
    let report = view.fresh(name)?;
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return None;
    };
    Some(ArchiveReader {
        name: name.clone(),
        position: member_wal(view, name).ok()?.replayed.end,
        major: report.server_version.map(|version| version / 10_000),
        has_restore_command: standby.archive_silent_for_ms.is_some(),
    })
}
