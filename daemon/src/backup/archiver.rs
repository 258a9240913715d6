//! PostgreSQL's archiver hands a file's name over a socket; it is told "ok" once the file is in the
//! repository. Files that wait behind it are sent meanwhile, so that a backlog is not sent one by one.
//!
//! Nothing is archived without an epoch: what a server writes that was never granted one must not
//! reach the repository [hazards C11].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_backup::command::word;
use cluster_backup::pgbackrest;
use cluster_core::model::Epoch;
use clusterd_guard::mutants::{self, Mutant};
use tokio::sync::watch;

use crate::board::Board;
use crate::reconcile::durable::DurableRecord;
use crate::telemetry;

use super::backlog::{Backlog, Sender};
use super::identity::Verifier;
use super::requests::{self, Request};
use super::require_own;
use super::teller::Teller;

/// `archive_command` for this socket. pgBackRest takes no backup where its name is not in it.
pub fn command(program: &Path, socket: &Path, repository: &str) -> String {
    let word = |path: &Path| word(&path.display().to_string());
    let with = match pgbackrest::is_place(repository) {
        true => " --with pgbackrest",
        false => "",
    };
    format!("{} push --socket {}{with} %f", word(program), word(socket))
}

/// The task's parts.
pub struct Archiver {
    /// Where to.
    pub shelf: Arc<Verifier>,
    /// Who is told how it goes.
    pub teller: Arc<Teller>,
    /// Where it listens.
    pub socket: PathBuf,
    /// `pg_wal`.
    pub directory: PathBuf,
    /// The durable record: under which epoch the server was promoted.
    pub durable: DurableRecord,
    /// The truth: which database this is.
    pub board: watch::Receiver<Arc<Board>>,
}

impl Archiver {
    /// Runs until `shutdown`; PostgreSQL asks again afterwards.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        let listener = tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => return,
            listener = requests::listen(&self.socket) => listener,
        };
        let mut backlog = Backlog::new();
        let mut failure = String::new();
        loop {
            let request = tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                request = Request::accept(&listener) => request,
            };
            let outcome = self.push(&request, &mut backlog).await;
            request.reply(&outcome).await;
            match outcome {
                Ok(()) => failure.clear(),
                Err(why) => {
                    self.teller.failed(&why);
                    if failure != why {
                        tracing::warn!(why, "a file of WAL could not be archived");
                    }
                    failure = why;
                }
            }
        }
    }

    async fn push(&self, request: &Request, backlog: &mut Backlog) -> Result<(), String> {
        let name = request.name()?;
        let sender = self.sender().await?;
        backlog.go_on_after(&name, &sender);
        if !backlog.has_sent(&name).await {
            let sent = sender.send(&name).await;
            sent.map_err(|error| telemetry::chain(&error))?;
        }
        backlog.finish_history_of(&name, &sender).await;
        self.teller.archived(&name);
        Ok(())
    }

    async fn sender(&self) -> Result<Sender, String> {
        let epoch = self.durable.get().promoted;
        if epoch == Epoch::NONE && !mutants::is_on(Mutant::ArchivesWithoutEpoch) {
            return Err("this server was not granted an epoch".to_owned());
        }
        let state = Arc::clone(&self.board.borrow().state);
        let database = state.system_identifier;
        let database = database.ok_or("which database this is is not known yet")?;
        require_own(&state, self.shelf.place())?;
        Ok(Sender {
            repository: self.shelf.repository().await?,
            database,
            epoch,
            directory: self.directory.as_path().into(),
        })
    }
}
