//! The time limit of an operation on the archive.

use std::time::Duration;

use anyhow::{Result, bail};
use cluster_postgres::Postgres;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// For how long an answer counts as this member's progress, which keeps a forced failover open.
pub(super) const ANSWER_VALIDITY: Duration = Duration::from_secs(60);

/// Its clones share the answers.
#[derive(Clone)]
pub(super) struct Deadline {
    first: Duration,
    /// The limit that each answer starts, and the server whose progress that is.
    renewal: Option<(Duration, Postgres)>,
    answers: watch::Sender<()>,
}

impl Deadline {
    /// Limits the whole operation.
    pub(super) fn fixed(limit: Duration) -> Self {
        Deadline {
            first: limit,
            renewal: None,
            answers: watch::Sender::new(()),
        }
    }

    /// Limits the wait for the `first` answer, and for each `later` one.
    pub(super) fn on_silence(first: Duration, later: Duration, postgres: &Postgres) -> Self {
        Deadline {
            renewal: Some((later, postgres.clone())),
            ..Deadline::fixed(first)
        }
    }

    pub(super) fn note_answer(&self) {
        self.answers.send_replace(());
        if let Some((_, postgres)) = &self.renewal {
            postgres.note_progress(ANSWER_VALIDITY);
        }
    }

    pub(super) async fn limit<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut answers = self.answers.subscribe();
        let expiry = async {
            let Some((later, _)) = &self.renewal else {
                return sleep(self.first).await;
            };
            let mut limit = self.first;
            while timeout(limit, answers.changed()).await.is_ok() {
                limit = *later;
            }
        };
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = expiry => bail!("the archive did not respond in time"),
        }
    }
}
