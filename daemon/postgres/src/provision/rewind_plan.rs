//! Plans a rewind in a standby cluster, where the timeline history files replace the ledger.

use cluster_core::base::wal::timeline::HistoryLine;
use cluster_core::{Lsn, TimelineId};

use crate::options::Upstream;
use crate::{Error, Postgres, Remote, tool};

/// The timeline that pg_rewind takes for the source's, before PostgreSQL 16.
const CHECKPOINT_TIMELINE: &str = "SELECT timeline_id FROM pg_control_checkpoint()";

/// The arguments of [`Postgres::rewind`], and the source that they are valid for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewindPlan {
    /// The last common LSN.
    pub fork: Lsn,
    /// Our timelines that the source's history does not continue after the fork, newest first.
    pub abandoned: Vec<TimelineId>,
    /// The source's current timeline.
    pub target: TimelineId,
}

impl Postgres {
    /// Plans the rewind of this data directory, whose WAL ends on `timeline`. `None` if the source has
    /// another database, or pg_rewind cannot separate the two histories.
    ///
    /// # Errors
    /// The source is unreachable, or a local file could not be read.
    pub async fn plan_rewind(
        &self,
        source: &Upstream,
        timeline: TimelineId,
    ) -> Result<Option<RewindPlan>, Error> {
        let theirs = self.remote().lineage_of(source).await?;
        if theirs.system_identifier != self.control().read().await?.system_identifier {
            return Ok(None);
        }
        let own = spans(&self.wal().history_of(timeline)?, timeline);
        let lines: Vec<HistoryLine> = theirs.history.iter().map(|switch| switch.line).collect();
        Ok(plan(&own, &spans(&lines, theirs.timeline)))
    }
}

impl Remote {
    /// The timeline of the source's latest checkpoint or restartpoint.
    ///
    /// # Errors
    /// [`Error::SourceUnreachable`] if the rewind role cannot query the source.
    pub async fn checkpoint_timeline_of(&self, source: &Upstream) -> Result<TimelineId, Error> {
        let conninfo = self.check_rewind_login(source).await?;
        let output = self.tools.psql(&conninfo, CHECKPOINT_TIMELINE).await?;
        match output.stdout.trim().parse() {
            Ok(timeline) if output.success => Ok(TimelineId(timeline)),
            Ok(_) | Err(_) => Err(Error::source_unreachable(tool::tail(&output.stderr))),
        }
    }
}

/// A timeline of a history and its switch point, or `None` for the last one.
type Span = (TimelineId, Option<Lsn>);

fn spans(history: &[HistoryLine], last: TimelineId) -> Vec<Span> {
    let ancestors = history.iter().map(|line| (line.parent, Some(line.end)));
    ancestors.chain([(last, None)]).collect()
}

fn plan(own: &[Span], theirs: &[Span]) -> Option<RewindPlan> {
    let is_last_common = |at: &usize| {
        let next = |spans: &[Span]| spans.get(at + 1).map(|span| span.0);
        own[*at] != theirs[*at] || next(own) != next(theirs)
    };
    let last = (0..own.len().min(theirs.len())).find(is_last_common)?;
    let ((timeline, own_end), (their_timeline, their_end)) = (own[last], theirs[last]);
    let fork = own_end.into_iter().chain(their_end).min()?;
    let mut abandoned: Vec<TimelineId> = own[last + 1..].iter().rev().map(|span| span.0).collect();
    // The WAL files of two timelines with the same id have the same names.
    let is_reused = theirs.iter().any(|span| abandoned.contains(&span.0));
    if timeline != their_timeline || is_reused {
        return None;
    }
    if their_end == Some(fork) {
        abandoned.push(timeline);
    }
    Some(RewindPlan {
        fork,
        abandoned,
        target: theirs.last()?.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Timelines with their switch points, of which 0 means none.
    fn planned(own: &[(u32, u64)], theirs: &[(u32, u64)]) -> Option<(u64, Vec<u32>)> {
        let span = |(id, end): &(u32, u64)| (TimelineId(*id), (*end > 0).then_some(Lsn(*end)));
        let own: Vec<Span> = own.iter().map(span).collect();
        let theirs: Vec<Span> = theirs.iter().map(span).collect();
        let found = plan(&own, &theirs)?;
        Some((
            found.fork.0,
            found.abandoned.iter().map(|id| id.0).collect(),
        ))
    }

    #[test]
    fn fork_is_the_first_switch_point_that_differs() {
        let theirs = [(1, 100), (2, 200), (4, 0)];
        assert_eq!(planned(&[(1, 100), (2, 0)], &theirs), Some((200, vec![2])));
        let same_lsn = [(1, 100), (2, 200), (3, 0)];
        assert_eq!(planned(&same_lsn, &theirs), Some((200, vec![3, 2])));
        let earlier = [(1, 100), (2, 150), (3, 300), (5, 0)];
        assert_eq!(planned(&earlier, &theirs), Some((150, vec![5, 3])));
    }

    #[test]
    fn reused_timeline_ids_and_unknown_histories_need_a_clone() {
        let theirs = [(1, 100), (2, 200), (4, 0)];
        assert_eq!(planned(&theirs, &theirs), None);
        assert_eq!(planned(&[(1, 100), (2, 250), (4, 0)], &theirs), None);
        assert_eq!(planned(&[(2, 0)], &theirs), None);
    }
}
