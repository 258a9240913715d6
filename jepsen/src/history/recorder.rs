//! Records events in time order and allocates process numbers.

use std::sync::{Mutex, MutexGuard};

use cluster_tests::clients::writer::clock;

use super::{Edn, Event, Kind, Process};

/// Records the history of one workload.
#[derive(Debug, Default)]
pub struct Recorder(Mutex<Recorded>);

#[derive(Debug, Default)]
struct Recorded {
    events: Vec<Event>,
    processes: i64,
}

/// An operation that has been invoked but not completed.
#[derive(Debug)]
pub struct PendingOperation {
    process: i64,
    f: &'static str,
    value: Edn,
}

impl Recorder {
    /// Allocates a process number. A client needs a new one after an `info` outcome.
    pub fn process(&self) -> i64 {
        let mut recorded = self.lock();
        recorded.processes += 1;
        recorded.processes - 1
    }

    /// Records an invocation. Call this before sending the first byte.
    pub fn invoke(&self, process: i64, f: &'static str, value: Edn) -> PendingOperation {
        self.push(process, Kind::Invoke, f, value.clone(), Vec::new());
        PendingOperation { process, f, value }
    }

    /// Records a completion. Call this after reading the last byte. `result` is `None` if the
    /// operation read nothing.
    pub fn complete(
        &self,
        pending: PendingOperation,
        kind: Kind,
        result: Option<Edn>,
        extra: Vec<(String, Edn)>,
    ) {
        let value = result.unwrap_or(pending.value);
        self.push(pending.process, kind, pending.f, value, extra);
    }

    /// The number of successful operations.
    pub fn count_ok(&self) -> usize {
        let recorded = self.lock();
        let is_ok = |event: &&Event| event.kind == Kind::Ok;
        recorded.events.iter().filter(is_ok).count()
    }

    /// Returns the events recorded so far.
    pub fn events(&self) -> Vec<Event> {
        self.lock().events.clone()
    }

    fn push(&self, process: i64, kind: Kind, f: &str, value: Edn, extra: Vec<(String, Edn)>) {
        // Read the clock under the lock, so that events are stored in time order.
        let mut recorded = self.lock();
        let time = u64::try_from(clock().as_nanos()).unwrap_or(u64::MAX);
        recorded.events.push(Event {
            time,
            kind,
            process: Process::Client(process),
            f: f.to_owned(),
            value,
            extra,
        });
    }

    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock().expect("the recorder lock is not poisoned")
    }
}
