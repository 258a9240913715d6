//! Selects the history entries that matter to an operator, and puts them into words.

use cluster_core::features::history::display::Content;
use cluster_core::features::planned_work::state::request::RequestType;
use cluster_core::features::settings::readable;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{Cause, Detail, Estimate, EventKind, MemberName};
use cluster_proto::json::{embedded, non_empty};
use cluster_proto::v1;

use crate::output::{Align, Paint, WIDTH, table, wrap};
use crate::units::{format_estimate, format_timestamp};

/// Of each scheduled job, only this many of the latest successes are shown.
const SUCCESSES_SHOWN: usize = 3;
const ROUTINE: [&str; 3] = ["backup-completed", "verify-completed", "prune-completed"];
/// The rows that are marked, besides those of failed operations.
const TROUBLE: [&str; 8] = [
    "primary-lost",
    "member-lost",
    "data-at-risk",
    "sync-lost",
    "members-missing",
    "corruption-found",
    "schedule-dropped",
    "problem-started",
];

/// One entry, as an operator sees it.
pub(super) struct Row {
    time: String,
    what: String,
    member: String,
    pub(crate) text: String,
}

impl Row {
    fn mark(&self) -> &'static str {
        let is_trouble = self.what.ends_with("-failed") || TROUBLE.contains(&self.what.as_str());
        if is_trouble { "!" } else { "" }
    }

    /// The row in a stream, whose column widths cannot be computed.
    pub(crate) fn line(&self) -> String {
        let Row {
            time,
            what,
            member,
            text,
        } = self;
        let text = text.replace('\n', "; ");
        let line = format!("{time} {:1} {what:<17} {member:<8} {text}", self.mark());
        wrap(&line, WIDTH - 4).replace('\n', "\n    ") + "\n"
    }
}

/// Reads the history in order.
#[derive(Default)]
pub(super) struct Story {
    /// Earlier entries get no row, in Unix milliseconds. They still explain the later ones.
    since: u64,
    /// The last epoch that ended. Its revocation and its release are one event to an operator.
    ended: Option<u64>,
    is_promoting: bool,
    has_sync_standby: bool,
    lost_sync_standby: bool,
}

impl Story {
    pub(super) fn since(since: u64) -> Story {
        Story {
            since,
            ..Story::default()
        }
    }

    /// Returns the row of `entry`, or `None` for a step of something that has its own row.
    pub(super) fn row(&mut self, entry: &v1::HistoryEntry) -> Option<Row> {
        let (what, mut text) = self
            .words(entry)
            .filter(|_| entry.at_unix_ms >= self.since)?;
        if let Some(drill) = entry.drill {
            text = format!("[drill {drill}] {text}");
        }
        Some(Row {
            time: format_timestamp(entry.at_unix_ms),
            what: what.to_owned(),
            member: entry.member.clone(),
            text,
        })
    }

    fn words<'a>(&mut self, entry: &'a v1::HistoryEntry) -> Option<(&'a str, String)> {
        use EventKind::*;
        let (what, reason) = (entry.what.as_str(), entry.reason.as_str());
        let content = content(entry);
        let unchanged = (what, content.message());
        let detail = content.detail;
        match content.kind {
            Initialize | Initialized | Timeline | FastForward | Promoted | RuleProposed
            | QuorumWithdrawn | Backup | Verify | Prune | Snapshot | RestoreCopied
            | RestoreTurned => None,
            Revoked | Released => match detail.cause() {
                Some(cause) => self.end(entry.epoch, cause),
                None => Some(unchanged),
            },
            Granted => {
                self.is_promoting = true;
                let Detail::Granted(_, Some(loss)) = detail else {
                    return None;
                };
                Some(("data-at-risk", format!("may be lost: {}", loss.description)))
            }
            Activated => {
                self.is_promoting = false;
                // The activation has the row, so a change of durability joins its text.
                let durability = self.durability(detail);
                let (title, mut text) = activation(entry);
                text.extend(durability.map(|(_, note)| format!("\n{note}")));
                Some((title, text))
            }
            RuleActivated => self.durability(detail),
            Request => (detail != Detail::Request(RequestType::Reload)).then_some(unchanged),
            RequestEnded => match detail {
                Detail::RequestFailed(_) => Some(("request-failed", reason.to_owned())),
                Detail::RequestSucceeded(
                    RequestType::Reload | RequestType::Switchover | RequestType::Failover,
                ) => None,
                _ => Some(unchanged),
            },
            Upgrade => match detail {
                Detail::Stage(UpgradeStage::Stopping) => {
                    Some(("upgrade-started", reason.to_owned()))
                }
                Detail::Stage(UpgradeStage::Undone) => Some(("upgrade-undone", reason.to_owned())),
                Detail::Stage(_) => None,
                _ => Some(unchanged),
            },
            RestoreUndone => Some((what, "the data from before the restore is back".to_owned())),
            MemberJoined | Replaced => Some((what, "is a voting member".to_owned())),
            Paused | Resumed | MemberRemoved | ScrubRequested => {
                Some((what, format!("by {reason}")))
            }
            Settings => Some((what, readable::changes(reason))),
            _ => Some(unchanged),
        }
    }

    fn end(&mut self, epoch: u64, cause: &Cause) -> Option<(&'static str, String)> {
        let is_first = self.ended.replace(epoch) != Some(epoch);
        let what = if self.is_promoting {
            "promotion-failed"
        } else {
            "primary-lost"
        };
        (is_first && !cause.is_planned()).then(|| (what, cause.describe().to_owned()))
    }

    /// Reports only the loss of the last synchronous standby, and the end of that state.
    fn durability(&mut self, detail: Detail) -> Option<(&'static str, String)> {
        let Detail::Quorum { count, standbys } = detail else {
            return None;
        };
        let names: Vec<&str> = standbys.iter().map(MemberName::as_str).collect();
        let names = names.join(", ");
        let has_standby = count > 0 && !names.is_empty();
        let had_standby = std::mem::replace(&mut self.has_sync_standby, has_standby);
        if had_standby && !has_standby {
            self.lost_sync_standby = true;
            return Some(("sync-lost", "no standby is synchronous".to_owned()));
        }
        (has_standby && std::mem::take(&mut self.lost_sync_standby)).then(|| {
            (
                "sync-restored",
                format!("commits wait for {count} of {names} again"),
            )
        })
    }
}

/// The kind and the facts of an entry.
pub(super) fn content(entry: &v1::HistoryEntry) -> Content<'_> {
    Content::new(&entry.what, embedded(&entry.detail), &entry.reason)
}

fn activation(entry: &v1::HistoryEntry) -> (&str, String) {
    let to = &entry.member;
    let Some(change) = &entry.change else {
        return ("primary", format!("{to} accepts writes"));
    };
    let result = match &change.from {
        Some(from) if from == to => format!("{to} resumed as primary"),
        Some(from) => format!("{to} replaced {from}"),
        None => format!("{to} became primary"),
    };
    let (title, why) = title_and_cause(change);
    (title, format!("{result}: {why}\n{}", impact(change)))
}

/// The kind and the cause of a change of primary.
pub(crate) fn title_and_cause(change: &v1::PrimaryChange) -> (&str, String) {
    let cause = Cause::from_text(&change.cause);
    let why = non_empty(&change.why)
        .unwrap_or(cause.describe())
        .to_owned();
    (non_empty(&change.title).unwrap_or(&change.kind), why)
}

/// The outage and the data loss, each with its precision.
pub(crate) fn impact(change: &v1::PrimaryChange) -> String {
    let outage = format_estimate(match change.outage_ms {
        Some(ms) if !change.is_outage_measured => Estimate::AtLeast(ms),
        ms => Estimate::measured(ms),
    });
    let loss = match (change.max_loss_ms, change.title.as_str()) {
        (Some(0), _) if change.resets_unlogged => "data loss: unlogged tables".to_owned(),
        (Some(0), _) => "data loss: none".to_owned(),
        (None, "restore") => "discarded: commits after the target".to_owned(),
        (None, "restore-undo") => "discarded: commits since the restore".to_owned(),
        (None, "upgrade-undo") => "discarded: commits since the upgrade".to_owned(),
        (ms, _) => {
            let period = ms.map_or(Estimate::Unknown, Estimate::AtMost);
            format!("data loss: {}", format_estimate(period))
        }
    };
    format!("outage: {outage}, {loss}")
}

/// Renders the last `limit` rows, or all for 0, of a history that has `total` entries.
pub(super) fn render(rows: Vec<Row>, total: usize, limit: u32, paint: Paint) -> String {
    let mut successes = [0; ROUTINE.len()];
    let mut cells = Vec::new();
    for row in rows.into_iter().rev() {
        if let Some(job) = ROUTINE.iter().position(|what| *what == row.what) {
            successes[job] += 1;
            if successes[job] > SUCCESSES_SHOWN {
                continue;
            }
        }
        cells.push(vec![
            row.mark().to_owned(),
            row.time,
            row.what,
            row.member,
            row.text,
        ]);
    }
    if limit > 0 {
        cells.truncate(limit as usize);
    }
    cells.reverse();
    let columns = ["", "Time", "What", "Member", "Details"].map(|name| (name, Align::Left));
    let mut text = table("", &columns, &cells, paint);
    if cells.len() < total {
        text += &format!(
            "{} of {total} entries; --verbose shows every step.\n",
            cells.len()
        );
    }
    text
}
