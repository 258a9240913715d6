//! Pairs invocation and completion events into operations.

use std::collections::HashMap;

use super::{Edn, Event, Kind, Process};

/// An operation and its outcome.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client's process number.
    pub process: i64,
    /// The operation's name (Jepsen's `:f`).
    pub f: String,
    /// The arguments and, if the operation succeeded, the values read.
    pub value: Edn,
    /// The outcome. Never `Invoke`; an operation without a completion event is `Info`.
    pub kind: Kind,
    /// The invocation time, in nanoseconds on the harness clock.
    pub invoked: u64,
    /// The completion time, or `None` if the outcome is unknown.
    pub completed: Option<u64>,
    /// The additional fields of the last event.
    pub extra: Vec<(String, Edn)>,
}

impl Operation {
    /// Looks up an additional field.
    pub fn get(&self, name: &str) -> Option<&Edn> {
        let found = self.extra.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value)
    }

    /// Formats the operation as a line of evidence, with times in seconds.
    pub fn describe(&self) -> String {
        let seconds =
            |time: u64| format!("{:.6}", std::time::Duration::from_nanos(time).as_secs_f64());
        let end = self.completed.map_or("?".to_owned(), seconds);
        let node = self
            .get("node")
            .map_or(String::new(), |name| format!(" on {name}"));
        format!(
            "process {} :{} :{} {} [{} s, {end} s]{node}",
            self.process,
            self.kind.as_str(),
            self.f,
            self.value,
            seconds(self.invoked)
        )
    }
}

/// Returns all client operations in invocation order.
pub fn operations(events: &[Event]) -> Vec<Operation> {
    let mut all: Vec<Operation> = Vec::new();
    let mut pending: HashMap<i64, usize> = HashMap::new();
    for event in events {
        let Process::Client(process) = event.process else {
            continue;
        };
        if event.kind == Kind::Invoke {
            pending.insert(process, all.len());
            all.push(Operation {
                process,
                f: event.f.clone(),
                value: event.value.clone(),
                kind: Kind::Info,
                invoked: event.time,
                completed: None,
                extra: event.extra.clone(),
            });
        } else if let Some(index) = pending.remove(&process) {
            let operation = &mut all[index];
            operation.kind = event.kind;
            operation.extra.clone_from(&event.extra);
            if event.kind == Kind::Ok {
                operation.value = event.value.clone();
            }
            if event.kind != Kind::Info {
                operation.completed = Some(event.time);
            }
        }
    }
    all
}
