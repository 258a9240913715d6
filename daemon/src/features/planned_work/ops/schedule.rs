//! Schedules switchovers and restarts, and cancels them.
//!
//! The wall clock is used here only to reject a time in the past. The leader decides when a
//! schedule is due.

use std::time::Duration;

use cluster_core::features::planned_work::commands::ScheduleSpec;
use cluster_core::features::planned_work::leader::schedules;
use cluster_core::features::planned_work::state::schedule::{
    DueTime, ScheduleSlot, ScheduledAction,
};
use cluster_core::{Command, MemberName, MemberReport, Schedule};
use cluster_host::time::{self, Reason};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;

/// Why a scheduled time is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvalidTime {
    /// The time could not be parsed.
    Malformed,
    /// The time has no single meaning, for this reason.
    Unclear(String),
    /// The time has no UTC offset and is therefore ambiguous.
    NoZone,
    /// The time is in the past.
    Past,
}

impl InvalidTime {
    /// Returns Patroni's error message. `action` is `switchover` or `restart`.
    pub fn message(&self, action: &str) -> String {
        match self {
            InvalidTime::Malformed => {
                "Unable to parse scheduled timestamp. It should be in an unambiguous \
                                    format, e.g. ISO 8601"
                    .to_owned()
            }
            InvalidTime::Unclear(reason) => {
                format!("{}: {reason}", InvalidTime::Malformed.message(action))
            }
            InvalidTime::NoZone => {
                format!("Timezone information is mandatory for the scheduled {action}")
            }
            InvalidTime::Past => format!("Cannot schedule {action} in the past"),
        }
    }
}

/// Parses a future time in any form. It is stored in ISO 8601, with the offset that was given.
///
/// # Errors
/// The time is malformed, has no offset or is in the past.
pub fn parse_due(text: &str, now: Duration) -> Result<DueTime, InvalidTime> {
    let clock = Timestamp::UNIX_EPOCH
        .checked_add(now)
        .unwrap_or(Timestamp::MAX);
    let parsed = time::parse_at(text, &clock.to_zoned_datetime(TimeZone::system()));
    let (at, offset) = parsed.map_err(|reason| match reason {
        Reason::NoZone(_) => InvalidTime::NoZone,
        Reason::Syntax | Reason::OnlyDate(_) | Reason::OutOfRange(_) => InvalidTime::Malformed,
        other => InvalidTime::Unclear(other.to_string()),
    })?;
    let unix_ms = u64::try_from(at.as_millisecond()).map_err(|_| InvalidTime::Past)?;
    if u128::from(unix_ms) < now.as_millis() {
        return Err(InvalidTime::Past);
    }
    Ok(DueTime {
        unix_ms,
        text: at.display_with_offset(offset).to_string(),
    })
}

/// Returns the latest report of a member.
pub(crate) fn latest_report<'a>(
    local_status: &'a LocalStatus,
    member: &MemberName,
) -> Option<&'a MemberReport> {
    if *member == local_status.me {
        return Some(&local_status.own);
    }
    local_status.reports.get(member).map(|seen| &*seen.report)
}

/// Ties a restart to the currently running postmaster, so that it is skipped if PostgreSQL restarts
/// before it is due.
fn bind_to_postmaster(local_status: &LocalStatus, work: ScheduledAction) -> ScheduledAction {
    match work {
        ScheduledAction::Restart {
            member,
            mut conditions,
        } => {
            let report = latest_report(local_status, &member);
            conditions.of_unix_ms = report.and_then(|report| schedules::started(&report.postgres));
            ScheduledAction::Restart { member, conditions }
        }
        ScheduledAction::Switchover { .. } => work,
    }
}

/// Records a scheduled operation and returns it as recorded.
pub(crate) async fn create(
    cluster: &ClusterHandle,
    mut spec: ScheduleSpec,
    dry_run: bool,
) -> Result<ScheduledAction, OpError> {
    spec.work = bind_to_postmaster(&cluster.local_status(), spec.work);
    let work = spec.work.clone();
    cluster
        .change(Command::Schedule(Box::new(spec)), dry_run)
        .await?;
    Ok(work)
}

/// Cancels the operation scheduled in `slot` and returns it, if this member knew of it.
pub(crate) async fn cancel(
    cluster: &ClusterHandle,
    slot: ScheduleSlot,
    by: String,
    dry_run: bool,
) -> Result<Option<Schedule>, OpError> {
    let schedule = cluster.local_status().state.scheduled(&slot).cloned();
    match cluster
        .change(Command::Unschedule { slot, by }, dry_run)
        .await
    {
        Err(OpError::Propose(ProposeError::Rejected(rejection))) => {
            Err(OpError::NotFound(rejection.to_string()))
        }
        result => result.map(|()| schedule),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_with_zone_round_trips() {
        let now = Duration::from_secs(1_795_000_000);
        for (text, unix_ms, written) in [
            (
                "2026-11-24 03:00 Europe/Berlin",
                1_795_485_600_000,
                "2026-11-24T03:00:00+01:00",
            ),
            (
                "2026-11-24T03:00:00+01:00",
                1_795_485_600_000,
                "2026-11-24T03:00:00+01:00",
            ),
            (
                "2026-11-24 02:00Z",
                1_795_485_600_000,
                "2026-11-24T02:00:00+00:00",
            ),
            (
                " 2026-11-23T21:00-05 ",
                1_795_485_600_000,
                "2026-11-23T21:00:00-05:00",
            ),
            (
                "2026-11-24T02:00:00.250+00:00",
                1_795_485_600_250,
                "2026-11-24T02:00:00.25+00:00",
            ),
        ] {
            let due = parse_due(text, now).unwrap_or_else(|error| panic!("{text}: {error:?}"));
            assert_eq!(
                (due.unix_ms, due.text.as_str()),
                (unix_ms, written),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_time_is_rejected_with_reason() {
        let now = Duration::from_secs(1_795_000_000);
        for (text, error) in [
            ("tomorrow", InvalidTime::Malformed),
            ("", InvalidTime::Malformed),
            ("2026-11-24", InvalidTime::Malformed),
            ("2026-02-30T03:00:00Z", InvalidTime::Malformed),
            ("2026-11-24T03:00:00", InvalidTime::NoZone),
            ("2026-11-24 03:00", InvalidTime::NoZone),
            ("2016-08-27T12:45:00+00:00", InvalidTime::Past),
            ("1916-08-27T12:45:00+00:00", InvalidTime::Past),
        ] {
            assert_eq!(parse_due(text, now), Err(error), "{text}");
        }
    }
}
