//! Takes a base backup of this member's server and stores it; tells what the repository holds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use cluster_backup::chain::BackupType;
use cluster_backup::pgbackrest::{self, Server, Stanza};
use cluster_backup::pieces::{self, Unfinished};
use cluster_backup::{Extent, Manifest, Repository, manifest};
use cluster_core::model::{ClusterState, Lsn, MemberName, TimelineId};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};

use crate::api::{BackupControl, BackupProgress, BackupWish, ListedBackups as Listed};
use crate::board::Board;
use crate::postgres::Postgres;
use crate::telemetry;

use super::cataloguer::Tidings;
use super::identity::Verifier;
use super::{parent, policy, require_own};

/// Where a copy lies until it is stored, below the façade's own directory.
pub(super) const SPOOL: &str = "backup-spool";

/// A copy that could not be stored is kept for so long: the next backup goes on with it. Judgement: longer than a
/// repository is away, and no longer than the room of a whole database can be done without.
const KEPT_FOR: Duration = Duration::from_secs(3600);

/// The parts.
#[derive(Clone)]
pub struct Backups {
    /// Own name.
    pub me: MemberName,
    /// Where to.
    pub shelf: Arc<Verifier>,
    /// The server.
    pub postgres: Postgres,
    /// The truth.
    pub board: watch::Receiver<Arc<Board>>,
    /// The runtime of everything about backups.
    pub beside: Handle,
    /// One at a time.
    pub turn: Arc<Mutex<()>>,
    /// What the catalogue is to learn.
    pub tidings: Arc<Tidings>,
    /// Of the backup that is taken now.
    pub meter: Meter,
}

/// How much is stored, and about how much it will be.
pub type Meter = Arc<std::sync::Mutex<Option<(Arc<AtomicU64>, u64)>>>;

/// Rounded up: what is complete now was not complete before.
pub fn now_unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_millis() + 1).unwrap_or(0))
}

impl Backups {
    fn measure(&self, now: Option<(Arc<AtomicU64>, u64)>) {
        *self.meter.lock().unwrap_or_else(PoisonError::into_inner) = now;
    }

    async fn take(self, by: String, wish: BackupWish) -> Result<Manifest, String> {
        let _turn = self
            .turn
            .try_lock()
            .map_err(|_| format!("{} is taking a backup or a snapshot already", self.me))?;
        let state = Arc::clone(&self.board.borrow().state);
        let database = state
            .system_identifier
            .ok_or("the cluster has no data yet")?;
        // Before anything is copied.
        require_own(&state, self.shelf.place())?;
        if self.board.borrow().own.health.is_corrupt() {
            return Err(format!(
                "the data of {} is corrupt; take the backup on another member",
                self.me
            ));
        }
        let repository = self.shelf.repository().await?;
        let stored = match repository.stanza() {
            Some(stanza) => self.take_by(stanza, &repository, &state, wish).await,
            None => {
                let taken = self.take_here(&repository, database, &by, &state, wish);
                let taken = taken.await;
                self.measure(None);
                taken
            }
        };
        let stored = stored.inspect_err(|why| self.postgres.report_backup_error(why))?;
        self.tidings.stored(stored.entry());
        let kind = stored.kind();
        tracing::info!(id = stored.id, by, end = %stored.end, kind, "a base backup is stored");
        Ok(stored)
    }

    /// pgBackRest reads the server's files itself, and those of a primary only.
    async fn take_by(
        &self,
        stanza: &Stanza,
        repository: &Repository,
        state: &ClusterState,
        wish: BackupWish,
    ) -> Result<Manifest, String> {
        match self.only_taker() {
            Some(primary) if primary == self.me => {}
            Some(primary) => return Err(format!("pgBackRest copies the primary only: {primary}")),
            None => return Err("pgBackRest copies the primary only, and there is none".to_owned()),
        }
        let options = self.postgres.options();
        let server = Server {
            data_dir: options.data_dir.clone(),
            socket_dir: options.socket_dir.clone(),
            port: options.port,
            user: options.superuser.clone(),
            member: self.me.clone(),
            epoch: state.epoch(),
        };
        let known = self.backups_of(repository, state).await?;
        // The last letter of a label is the backup's type.
        let describe = |backup: &Manifest| match backup.id.chars().last() {
            Some('F') => (BackupType::Full, backup.began_unix_ms),
            Some('D') => (BackupType::Differential, backup.began_unix_ms),
            _ => (BackupType::Incremental, backup.began_unix_ms),
        };
        let earlier: Vec<_> = known.iter().map(describe).collect();
        let kind = policy::choose(&state.settings.recovery, wish, &earlier, now_unix_ms());
        let taken = stanza.back_up(&server, kind).await;
        taken.map_err(|error| telemetry::chain(&error))?;
        let mut now = self.backups_of(repository, state).await?;
        now.retain(|it| known.iter().all(|known| known.id != it.id));
        now.pop()
            .ok_or_else(|| "pgBackRest does not list the backup that it has taken".to_owned())
    }

    async fn take_here(
        &self,
        repository: &Repository,
        database: u64,
        by: &str,
        state: &ClusterState,
        wish: BackupWish,
    ) -> Result<Manifest, String> {
        let stored = match self.interrupted(repository, database, state, wish) {
            Some(begun) => {
                let (id, bytes) = (&begun.manifest.id, begun.stored_bytes());
                tracing::info!(id, by, bytes, "an interrupted base backup goes on");
                self.store(repository, begun).await
            }
            None => {
                let began_unix_ms = now_unix_ms();
                let id = manifest::id_of(began_unix_ms, &self.me, rand::random());
                tracing::info!(id, by, "a base backup begins");
                let facts = (id, began_unix_ms);
                self.copy_and_store(repository, database, facts, state, wish)
                    .await
            }
        };
        match &stored {
            Err(why) if pieces::abandoned_for(&self.postgres.spool(SPOOL)).is_some() => {
                tracing::warn!(
                    why,
                    "the copy is kept for an hour: the next backup goes on with it"
                );
                self.beside.spawn(self.clone().clear_later());
            }
            Ok(_) | Err(_) => self.clear().await,
        }
        stored
    }

    async fn copy_and_store(
        &self,
        repository: &Repository,
        database: u64,
        (id, began_unix_ms): (String, i64),
        state: &ClusterState,
        wish: BackupWish,
    ) -> Result<Manifest, String> {
        let facts = Manifest {
            format: 0,
            id,
            database,
            major: self.postgres.major().0,
            member: self.me.clone(),
            epoch: state.epoch(),
            timeline: TimelineId::FIRST,
            start: Lsn::ZERO,
            end: Lsn::ZERO,
            began_unix_ms,
            ended_unix_ms: 0,
            key: None,
            extent: Extent::Full,
            files: Vec::new(),
        };
        let postgres = self.postgres.clone();
        let bytes = tokio::task::spawn_blocking(move || postgres.data_bytes()).await;
        let bytes = bytes.unwrap_or(0);
        let begun = Unfinished::begin(repository, facts.clone(), bytes).await;
        let mut begun = begun.map_err(|error| telemetry::chain(&error))?;
        self.measure(Some((begun.counter(), bytes)));
        let folder = self.postgres.spool(SPOOL);
        let captured = Box::pin(self.capture(repository, &mut begun, state, wish)).await;
        if captured.is_err() {
            parent::remove_index(self.index_folder(repository, &facts.id)).await;
        }
        let (mut facts, files) = captured.map_err(|error| telemetry::chain(&*error))?;
        facts.ended_unix_ms = now_unix_ms();
        begun.describe(facts, &files, &folder);
        self.store(repository, begun).await
    }

    /// What an earlier backup has left here, if it would be the same still: it is void in another epoch [hazards K4 K10].
    fn interrupted(
        &self,
        repository: &Repository,
        database: u64,
        state: &ClusterState,
        wish: BackupWish,
    ) -> Option<Unfinished> {
        let folder = self.postgres.spool(SPOOL);
        if pieces::abandoned_for(&folder)? > KEPT_FOR {
            return None;
        }
        let begun = pieces::unfinished(repository, &folder)?;
        let is_wanted = match BackupType::of_chain(begun.manifest.builds_on()) {
            BackupType::Full => true,
            BackupType::Differential => wish != BackupWish::Full,
            BackupType::Incremental => matches!(wish, BackupWish::Usual | BackupWish::Incremental),
        };
        let is_same = (begun.manifest.database, begun.manifest.epoch) == (database, state.epoch());
        (is_same && is_wanted).then_some(begun)
    }

    /// What an earlier daemon has left.
    pub(super) async fn clear_left_over(self) {
        let turn = self.turn.clone().lock_owned().await;
        self.postgres.end_left_over_copy(SPOOL);
        if pieces::abandoned_for(&self.postgres.spool(SPOOL)).is_none() {
            self.clear().await;
        }
        drop(turn);
        self.clear_later().await;
    }

    /// A copy that nobody came back for.
    async fn clear_later(self) {
        let folder = self.postgres.spool(SPOOL);
        while let Some(left) = pieces::abandoned_for(&folder) {
            let until_over = KEPT_FOR.saturating_sub(left);
            tokio::time::sleep(until_over.max(Duration::from_secs(60))).await;
            let is_over = pieces::abandoned_for(&folder).is_some_and(|left| left >= KEPT_FOR);
            if is_over && let Ok(_turn) = self.turn.try_lock() {
                self.clear().await;
            }
        }
    }

    pub(super) async fn clear(&self) {
        let folder = self.postgres.spool(SPOOL);
        let removed = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(folder)).await;
        if let Ok(Err(error)) = removed
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "a copy is left in the spool");
        }
    }

    async fn store(&self, repository: &Repository, begun: Unfinished) -> Result<Manifest, String> {
        let folder = self.postgres.spool(SPOOL);
        self.measure(Some((begun.counter(), begun.bytes())));
        let stored = begun.store(repository, &folder).await;
        let stored = stored.map_err(|error| telemetry::chain(&error))?;
        self.require_parent(&stored).await?;
        self.prune_indexes(repository, &stored).await;
        Ok(stored)
    }
}

#[async_trait]
impl BackupControl for Backups {
    async fn create(&self, by: &str, wish: BackupWish) -> Result<Manifest, String> {
        let take = self.clone().take(by.to_owned(), wish);
        let taken = self.beside.spawn(take).await;
        taken.map_err(|error| error.to_string())?
    }

    fn progress(&self) -> Option<BackupProgress> {
        let now = self.meter.lock().unwrap_or_else(PoisonError::into_inner);
        now.as_ref().map(|(stored, total)| BackupProgress {
            stored_bytes: stored.load(Ordering::Relaxed),
            total_bytes: *total,
        })
    }

    fn only_taker(&self) -> Option<MemberName> {
        let board = self.board.borrow();
        let reign = board.state.granted().filter(|it| it.is_activated)?;
        pgbackrest::is_place(self.shelf.place()).then(|| reign.holder.clone())
    }

    async fn list(&self) -> Listed {
        let shelf = Arc::clone(&self.shelf);
        let read = async move {
            let repository = shelf.reader().await?;
            let listed = manifest::read_all(&repository).await;
            let listed = listed.map_err(|error| telemetry::chain(&error))?;
            for error in &listed.damaged {
                tracing::warn!(error = telemetry::chain(error), "a backup cannot be used");
            }
            Ok(listed.backups.iter().map(Manifest::entry).collect())
        };
        let read = self.beside.spawn(read).await;
        let read = read.unwrap_or_else(|error| Err(error.to_string()));
        let repository = self.shelf.place().to_owned();
        match read {
            Ok(backups) => Listed {
                repository,
                backups,
                not_read: None,
            },
            Err(why) => Listed {
                repository,
                backups: self.board.borrow().state.catalogue.clone(),
                not_read: Some(why),
            },
        }
    }
}
