//! Parses the transactions of the list-append workload.

use std::collections::HashMap;

use crate::history::{Edn, Kind, Operation};

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Appends an element to a list.
    Append {
        /// The list's key.
        key: i64,
        /// The appended element.
        element: i64,
    },
    /// Reads a list.
    Read {
        /// The list's key.
        key: i64,
        /// The elements read, or `None` unless the transaction is known to have committed.
        list: Option<Vec<i64>>,
    },
}

/// A transaction.
#[derive(Clone, Debug)]
pub struct Transaction<'a> {
    /// The recorded operation.
    pub operation: &'a Operation,
    /// The steps in execution order.
    pub steps: Vec<Step>,
}

impl Transaction<'_> {
    /// Whether the transaction is known to have committed.
    pub fn is_ok(&self) -> bool {
        self.operation.kind == Kind::Ok
    }

    /// The elements that the transaction appended to `list`, in order.
    pub fn appended(&self, list: i64) -> impl Iterator<Item = i64> + '_ {
        self.steps.iter().filter_map(move |step| match step {
            Step::Append { key, element } if *key == list => Some(*element),
            _ => None,
        })
    }

    /// The reads whose result is known.
    pub fn reads(&self) -> impl Iterator<Item = (i64, &[i64])> {
        self.steps.iter().filter_map(|step| match step {
            Step::Read {
                key,
                list: Some(list),
            } => Some((*key, list.as_slice())),
            _ => None,
        })
    }

    /// Reads of lists that the transaction had not yet appended to, which show only other
    /// transactions' writes.
    pub fn external_reads(&self) -> Vec<(i64, &[i64])> {
        let mut found = Vec::new();
        let mut own: Vec<i64> = Vec::new();
        for step in &self.steps {
            match step {
                Step::Append { key, .. } => own.push(*key),
                Step::Read {
                    key,
                    list: Some(list),
                } if !own.contains(key) => found.push((*key, list.as_slice())),
                Step::Read { .. } => {}
            }
        }
        found
    }
}

/// Returns all transactions, and a description of each one that could not be parsed. Any such
/// transaction makes the verdict unknown.
pub fn transactions(operations: &[Operation]) -> (Vec<Transaction<'_>>, Vec<String>) {
    let (mut all, mut unreadable) = (Vec::new(), Vec::new());
    for operation in operations.iter().filter(|op| op.f == "txn") {
        let steps = operation.value.elements();
        match steps.and_then(|steps| steps.iter().map(step).collect()) {
            Some(steps) => all.push(Transaction { operation, steps }),
            None => unreadable.push(format!(
                "could not parse operation: {}",
                operation.describe()
            )),
        }
    }
    (all, unreadable)
}

fn step(value: &Edn) -> Option<Step> {
    let [f, key, value] = value.elements()? else {
        return None;
    };
    let key = key.integer()?;
    match (f.as_str()?, value) {
        ("append", element) => Some(Step::Append {
            key,
            element: element.integer()?,
        }),
        ("r", Edn::Nil) => Some(Step::Read { key, list: None }),
        ("r", list) => Some(Step::Read {
            key,
            list: Some(list.numbers()?),
        }),
        _ => None,
    }
}

/// Maps a list and an element to the index of the transaction that appended the element.
pub type Writers = HashMap<(i64, i64), usize>;

/// Indexes all appends by list and element.
pub fn writers(all: &[Transaction]) -> Writers {
    let mut writers = Writers::new();
    for (index, transaction) in all.iter().enumerate() {
        for step in &transaction.steps {
            if let Step::Append { key, element } = step {
                writers.insert((*key, *element), index);
            }
        }
    }
    writers
}
