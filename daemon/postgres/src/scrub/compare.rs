//! Finds lost blocks by comparing relation files with those of other members.
//!
//! Sizes differ between intact members, so a shorter file is only a lead. A block is lost if another
//! member has it with an LSN that this member has passed, and still has it after replaying all WAL
//! that could have removed it here.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::features::scrubs::state::Reference;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_postgres::types::PgLsn;

use super::files::{Files, Gap, Segment};
use super::relations::Catalog;
use super::{QUERY_LIMIT, ScrubError};
use crate::{Error, Scrubber};

/// The most gaps in one request.
const GAPS_PER_REQUEST: usize = 100;
/// How long another member may take to replay what this one has.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A few writes, such as the growth of a hash index, reach the WAL just before the file.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
const FLUSH_LIMIT: Duration = Duration::from_secs(600);
/// `FirstNormalUnloggedLSN`. Lower LSNs are placeholders, which do not tell when a page was written.
const FIRST_REAL_LSN: u64 = 1000;

const POSITION: &str = "\
SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END, \
  redo_lsn, NOT pg_is_in_recovery() FROM pg_control_checkpoint()";

/// Access to the other members of the cluster.
#[async_trait]
pub trait OtherMembers: Send + Sync {
    /// The members that have data, with delayed standbys last.
    fn references(&self) -> Vec<Reference>;
    /// Calls [`Scrubber::answer`] on a member. Fails if that member is no longer comparable.
    async fn ask(
        &self,
        other: &Reference,
        request: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, String>;
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Position {
    /// Files have been extended for all WAL up to here.
    applied: u64,
    /// Pages have been written for all WAL up to here.
    checkpointed: u64,
    pub is_primary: bool,
}

/// A request to another member. Its JSON and that of the answers are part of the protocol.
#[derive(Serialize, Deserialize)]
enum Request {
    Position,
    Checkpoint,
    /// The main forks that follow this file, with their sizes.
    List(Segment),
    /// For each gap, a block that a member at this position must have, if there is one.
    Sample(Vec<Gap>, Position),
}

impl Scrubber {
    /// Enables comparisons. Without it, this server counts as the only member.
    pub fn compare_with(&self, others: Arc<dyn OtherMembers>) {
        self.others.get_or_init(|| others);
    }

    pub(super) fn references(&self) -> Vec<Reference> {
        self.others
            .get()
            .map_or_else(Vec::new, |others| others.references())
    }

    /// Answers a request of another member's comparison.
    ///
    /// # Errors
    /// The request is invalid, or the server or its files could not be read.
    pub async fn answer(&self, request: &[u8]) -> Result<Vec<u8>, ScrubError> {
        let files = Files::of(self).await?;
        Ok(match serde_json::from_slice(request)? {
            Request::Position => serde_json::to_vec(&self.position().await?),
            Request::Checkpoint => {
                self.sessions.checkpoint(FLUSH_LIMIT).await?;
                serde_json::to_vec(&())
            }
            Request::List(after) => {
                let listed = files.blocking(move |files| files.list(after, Segment::is_main_fork));
                serde_json::to_vec(&listed.await?)
            }
            Request::Sample(gaps, at) => {
                let sampled = files.blocking(move |files| {
                    let sample = |gap: Gap| {
                        let lsns = if gap.is_zeroed {
                            FIRST_REAL_LSN..=at.checkpointed
                        } else {
                            1..=at.applied
                        };
                        files.written_block(gap.segment, gap.blocks, lsns)
                    };
                    gaps.into_iter().map(sample).collect::<Result<Vec<_>, _>>()
                });
                serde_json::to_vec(&sampled.await?)
            }
        }?)
    }

    pub(super) async fn position(&self) -> Result<Position, Error> {
        let row = self.sessions.query_one(QUERY_LIMIT, POSITION, &[]).await?;
        let lsn = |column: usize| u64::from(row.get::<_, PgLsn>(column));
        Ok(Position {
            applied: lsn(0),
            checkpointed: lsn(1),
            is_primary: row.get(2),
        })
    }
}

/// One search for lost blocks.
pub(super) struct Comparison<'a> {
    catalog: Catalog<'a>,
    files: &'a Files,
    /// Another member has a relation file that this one lacks, which only the catalog can judge.
    pub lacks_file: bool,
}

impl<'a> Comparison<'a> {
    pub fn new(catalog: Catalog<'a>, files: &'a Files) -> Self {
        Self {
            catalog,
            files,
            lacks_file: false,
        }
    }

    /// Compares with every member, since two can have the same damage, but needs only one to answer.
    /// `zeroed` are the zero pages that the caller has seen.
    pub async fn run(&mut self, others: &[Reference], zeroed: &[Gap]) -> Result<(), ScrubError> {
        self.check_segments().await?;
        let (mut is_compared, mut causes) = (others.is_empty(), Vec::new());
        for other in others {
            if is_compared && other.is_delayed {
                break;
            }
            match Box::pin(self.compare(other, zeroed)).await {
                Ok(()) => is_compared = true,
                Err(ScrubError::Incomplete(cause)) => {
                    causes.push(format!("{} ({cause})", other.member))
                }
                Err(corrupt) => return Err(corrupt),
            }
        }
        if is_compared {
            return Ok(());
        }
        Err(ScrubError::Incomplete(format!(
            "could not compare relation files with {}",
            causes.join(" or ")
        )))
    }

    /// PostgreSQL silently ignores all that follows a short segment.
    async fn check_segments(&self) -> Result<(), ScrubError> {
        let mut after = Segment::default();
        loop {
            let is_later = |segment: Segment| segment.is_main_fork() && segment.number > 0;
            let listed = self
                .files
                .blocking(move |files| files.list(after, is_later))
                .await?;
            let Some((last, _)) = listed.last() else {
                return Ok(());
            };
            after = *last;
            for (next, bytes) in listed {
                let segment = Segment {
                    number: next.number - 1,
                    ..next
                };
                // A relation grows from the front and shrinks from the back, hence the order.
                let is_short = move |files: &Files| {
                    let has_next =
                        || files.written_block(next, 0..files.blocks(bytes), 1..=u64::MAX);
                    Ok(has_next()?.is_some()
                        && files.blocks(files.bytes(segment)?.unwrap_or(0)) < files.segment_blocks
                        && has_next()?.is_some())
                };
                if let Some(owner) = self.owner_if(segment, is_short).await? {
                    return Err(self.finding(segment, &owner, "the next segment has data"));
                }
            }
        }
    }

    async fn compare(&mut self, other: &Reference, zeroed: &[Gap]) -> Result<(), ScrubError> {
        if let Some(obstacle) = other.obstacle {
            return Err(ScrubError::Incomplete(obstacle.to_owned()));
        }
        let scrubber = self.catalog.scrubber;
        let mut may_flush = !other.is_delayed && scrubber.position().await?.is_primary;
        let mut after = Segment::default();
        loop {
            let listed: Vec<(Segment, u64)> = self.ask(other, Request::List(after)).await?;
            let Some((last, _)) = listed.last() else {
                return self.check_gaps(other, zeroed).await;
            };
            after = *last;
            let (gaps, lacks_file) = self
                .files
                .blocking(move |files| differences(files, &listed))
                .await?;
            self.lacks_file |= lacks_file;
            self.check_gaps(other, &gaps).await?;
            // A standby's files have zeros in place of the pages that are only in its buffers.
            if may_flush && self.has_short_relation(&gaps).await? {
                may_flush = false;
                scrubber.sessions.checkpoint(FLUSH_LIMIT).await?;
                self.wait_for_replay(other).await?;
                self.ask::<()>(other, Request::Checkpoint).await?;
                self.check_gaps(other, &gaps).await?;
            }
        }
    }

    async fn has_short_relation(&self, gaps: &[Gap]) -> Result<bool, ScrubError> {
        for gap in gaps {
            if !gap.is_zeroed && self.owner_of_gap(gap.clone()).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn check_gaps(&self, other: &Reference, gaps: &[Gap]) -> Result<(), ScrubError> {
        for gaps in gaps.chunks(GAPS_PER_REQUEST) {
            let request = Request::Sample(gaps.to_vec(), self.catalog.scrubber.position().await?);
            let written: Vec<Option<u32>> = self.ask(other, request).await?;
            for (gap, block) in gaps.iter().zip(written) {
                let Some(block) = block else { continue };
                let gap = Gap {
                    blocks: block..block.saturating_add(1),
                    ..*gap
                };
                if self.confirm(other, &gap).await?.is_none() {
                    continue;
                }
                sleep(CONFIRM_AFTER).await;
                if let Some(owner) = self.confirm(other, &gap).await? {
                    let evidence = format!("{} has its block {block}", other.member);
                    return Err(self.finding(gap.segment, &owner, &evidence));
                }
            }
        }
        Ok(())
    }

    /// The relation that has lost the block, if one has.
    async fn confirm(&self, other: &Reference, gap: &Gap) -> Result<Option<String>, ScrubError> {
        let before = self.catalog.scrubber.position().await?;
        let Some(owner) = self.owner_of_gap(gap.clone()).await? else {
            return Ok(None);
        };
        self.wait_for_replay(other).await?;
        let request = Request::Sample(vec![gap.clone()], before);
        let written: Vec<Option<u32>> = self.ask(other, request).await?;
        Ok((written == [Some(gap.blocks.start)]).then_some(owner))
    }

    async fn owner_of_gap(&self, gap: Gap) -> Result<Option<String>, ScrubError> {
        self.owner_if(gap.segment, move |files| files.lacks(&gap))
            .await
    }

    /// The file's relation, if `test` holds between two lookups. The first shows that its creation
    /// is complete. The second waits for the lock of a truncation that `test` may have seen, which
    /// has then ended on the primary too.
    async fn owner_if(
        &self,
        segment: Segment,
        test: impl Fn(&Files) -> Result<bool, Error> + Clone + Send + 'static,
    ) -> Result<Option<String>, ScrubError> {
        let path = self.files.name(Segment {
            number: 0,
            ..segment
        });
        let mut owner = None;
        for _ in 0..2 {
            let test = test.clone();
            if !self.files.blocking(test).await? {
                return Ok(None);
            }
            owner = Box::pin(self.catalog.owner(segment, &path)).await?;
            if owner.is_none() {
                break;
            }
        }
        Ok(owner)
    }

    /// The commit probe's WAL moves a standby past the insert position of an idle primary.
    async fn wait_for_replay(&self, other: &Reference) -> Result<(), ScrubError> {
        let wanted = self.catalog.scrubber.position().await?.applied;
        let deadline = Instant::now() + CATCH_UP_LIMIT;
        while self
            .ask::<Position>(other, Request::Position)
            .await?
            .applied
            < wanted
        {
            if Instant::now() > deadline {
                return Err(ScrubError::Incomplete(
                    "its replay is too far behind".to_owned(),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        other: &Reference,
        request: Request,
    ) -> Result<T, ScrubError> {
        let others = self.catalog.scrubber.others.get();
        let others = others.ok_or_else(|| ScrubError::Incomplete("not connected".to_owned()))?;
        let limit = if matches!(request, Request::Checkpoint) {
            FLUSH_LIMIT
        } else {
            QUERY_LIMIT
        };
        let answer = others
            .ask(other, serde_json::to_vec(&request)?, limit)
            .await;
        Ok(serde_json::from_slice(
            &answer.map_err(ScrubError::Incomplete)?,
        )?)
    }

    fn finding(&self, segment: Segment, owner: &str, evidence: &str) -> ScrubError {
        let file = self.files.name(segment);
        ScrubError::Corrupt(format!(
            "{owner}: file {file} is missing, truncated or zeroed: {evidence}"
        ))
    }
}

/// What this member lacks of another's files, and whether that includes a whole relation.
fn differences(files: &Files, listed: &[(Segment, u64)]) -> Result<(Vec<Gap>, bool), Error> {
    let (mut gaps, mut lacks_file) = (Vec::new(), false);
    for &(segment, bytes) in listed {
        if let Some(found) = files.gaps(segment, bytes)? {
            gaps.extend(found);
        } else {
            lacks_file |= segment.number == 0;
            let blocks = 0..files.blocks(bytes);
            gaps.extend((bytes > 0).then_some(Gap {
                segment,
                blocks,
                is_zeroed: false,
            }));
        }
    }
    Ok((gaps, lacks_file))
}
