//! Bounded concurrency for transfers: a queue of tasks, and a pool of workers.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::Error;

pub const ABORTED: Error = Error::Aborted("a transfer");

/// Runs `work` on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| ABORTED)?
}

/// Tasks whose results are taken in order. Unlike a buffered stream, they make progress while their
/// owner waits for something else. Dropping the queue cancels them.
pub struct Queue<T> {
    tasks: VecDeque<JoinHandle<Result<T, Error>>>,
    limit: usize,
}

impl<T: Send + 'static> Queue<T> {
    pub fn new(limit: usize) -> Queue<T> {
        Queue {
            tasks: VecDeque::new(),
            limit: limit.max(1),
        }
    }

    pub fn has_room(&self) -> bool {
        self.tasks.len() < self.limit
    }

    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub fn spawn(&mut self, task: impl Future<Output = Result<T, Error>> + Send + 'static) {
        self.tasks.push_back(tokio::spawn(task));
    }

    /// Waits for the oldest task, if there is one. Cancel safe.
    pub async fn pop(&mut self) -> Result<Option<T>, Error> {
        let Some(oldest) = self.tasks.front_mut() else {
            return Ok(None);
        };
        let result = oldest.await;
        self.tasks.pop_front();
        result.map_err(|_| ABORTED)?.map(Some)
    }
}

impl<T> Drop for Queue<T> {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Runs a limited number of blocking jobs at once, and lends each the buffers `S` of an earlier one.
pub struct Workers<S> {
    count: usize,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<S>>,
}

impl<S: Default + Send + 'static> Workers<S> {
    pub fn new(count: usize) -> Arc<Workers<S>> {
        Arc::new(Workers {
            count,
            permits: Arc::new(Semaphore::new(count)),
            idle: Mutex::default(),
        })
    }

    pub async fn run<T: Send + 'static>(
        self: Arc<Self>,
        job: impl FnOnce(&mut S) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|_| ABORTED)?;
        blocking(move || {
            let idle = || self.idle.lock();
            let mut buffers = idle().pop().unwrap_or_default();
            let result = job(&mut buffers)?;
            idle().push(buffers);
            drop(permit);
            Ok(result)
        })
        .await
    }

    /// Waits for the running jobs, which cannot be cancelled, and admits no more.
    pub async fn close(&self) {
        let _all = self.permits.acquire_many(self.count as u32).await;
        self.permits.close();
    }
}
