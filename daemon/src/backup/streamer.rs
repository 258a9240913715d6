//! Sends what is written to the newest segment at once, in pieces, so that the archive is behind by less than a second.
//! The whole segment follows through PostgreSQL's archiver, which this neither replaces nor holds up.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::names::WalName;
use cluster_backup::{Repository, stream};
use cluster_core::model::lease::Moment;
use cluster_core::model::{Epoch, PostgresStatus};
use tokio::sync::watch;

use crate::board::Board;
use crate::postgres::{FlushWatch, Flushed};
use crate::reconcile::durable::DurableRecord;
use crate::telemetry;

use super::identity::Verifier;
use super::require_own;
use super::teller::Teller;

/// Its parts.
pub struct Streamer {
    /// Where to.
    pub shelf: Arc<Verifier>,
    /// Who is told how far it is.
    pub teller: Arc<Teller>,
    /// `pg_wal`.
    pub directory: PathBuf,
    /// The durable record: under which epoch the server was promoted.
    pub durable: DurableRecord,
    /// The truth, and whether this member is the primary.
    pub board: watch::Receiver<Arc<Board>>,
    /// This host's clock.
    pub clock: fn() -> Moment,
    /// From one look to the next.
    pub interval: Duration,
}

/// What was sent of the newest segment.
struct Sent {
    segment: WalName,
    offset: u64,
}

/// Pieces of a segment, to be deleted once it is archived.
type Superseded = Vec<(WalName, String)>;

impl Streamer {
    /// Runs until it is dropped.
    pub async fn run(self, mut flushed: FlushWatch) {
        let mut failure = String::new();
        let mut sent = None;
        let mut pieces = Some(Superseded::new());
        loop {
            tokio::time::sleep(self.interval).await;
            let is_primary = matches!(self.board.borrow().own.postgres, PostgresStatus::Primary(_));
            if !is_primary {
                flushed.rest();
                sent = None;
                continue;
            }
            let at = (self.clock)();
            let done = match flushed.look().await {
                Ok(Some(found)) => self.send(&mut sent, &mut pieces, found, at).await,
                Ok(None) => Ok(()),
                Err(error) => Err(telemetry::chain(&error)),
            };
            let why = done.err().unwrap_or_default();
            if !why.is_empty() && failure != why {
                tracing::warn!(why, "WAL could not be streamed to the repository");
            }
            failure = why;
        }
    }

    async fn send(
        &self,
        sent: &mut Option<Sent>,
        pieces: &mut Option<Superseded>,
        found: Flushed,
        at: Moment,
    ) -> Result<(), String> {
        // At the boundary of two segments PostgreSQL up to 16 names the one before, with the place in the one after.
        if found.offset == 0 {
            return Ok(());
        }
        let segment = WalName::parse(&found.segment).map_err(|error| error.to_string())?;
        let from = match sent {
            Some(sent) if sent.segment == segment => sent.offset,
            Some(_) | None => 0,
        };
        if found.offset > from {
            let repository = self.shelf.repository().await?;
            let object = self
                .push(&repository, (&segment, from), found.offset)
                .await?;
            if let Some(pieces) = pieces {
                pieces.push((segment.clone(), object));
            }
            self.clear(&repository, pieces).await;
        }
        self.teller.streamed(&segment, found.offset, at);
        *sent = Some(Sent {
            segment,
            offset: found.offset.max(from),
        });
        Ok(())
    }

    async fn push(
        &self,
        repository: &Repository,
        (segment, from): (&WalName, u64),
        to: u64,
    ) -> Result<String, String> {
        let epoch = self.durable.get().promoted;
        if epoch == Epoch::NONE {
            return Err("this server was not granted an epoch".to_owned());
        }
        let state = Arc::clone(&self.board.borrow().state);
        let database = state.system_identifier;
        let database = database.ok_or("which database this is is not known yet")?;
        require_own(&state, self.shelf.place())?;
        let path = self.directory.join(segment.as_str());
        let read = tokio::task::spawn_blocking(move || {
            let mut content = vec![0; usize::try_from(to - from).unwrap_or(0)];
            let file = std::fs::File::open(path)?;
            file.read_exact_at(&mut content, from)?;
            Ok::<_, std::io::Error>(content)
        });
        let content = read.await.map_err(|error| error.to_string())?;
        let content = content.map_err(|error| format!("read {}: {error}", segment.as_str()))?;
        let pushed = stream::push(repository, database, epoch, (segment, from), content);
        pushed.await.map_err(|error| telemetry::chain(&error))
    }

    /// Deletes pieces whose segment is archived. Whoever may not leaves them to the next pruning, or to a rule of the
    /// bucket, and does not try again.
    async fn clear(&self, repository: &Repository, pieces: &mut Option<Superseded>) {
        let (Some(known), Some(archived)) = (pieces.as_mut(), self.teller.newest()) else {
            return;
        };
        let superseded = known.extract_if(.., |(segment, _)| *segment <= archived);
        for (_, object) in superseded.collect::<Vec<_>>() {
            if let Err(error) = repository.delete(&object).await {
                let why = telemetry::chain(&error);
                tracing::info!(
                    why,
                    "pieces of archived segments are left to the next pruning"
                );
                *pieces = None;
                return;
            }
        }
    }
}
