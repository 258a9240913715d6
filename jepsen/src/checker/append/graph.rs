//! The dependency graph between transactions.

use super::order::Orders;
use super::transaction::{Transaction, Writers};
use crate::history::Kind;

/// Why one transaction must precede another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Dependency {
    /// The first appended the element directly before the second's.
    Ww,
    /// The second read what the first appended.
    Wr,
    /// The first read a list without the second's element (an anti-dependency).
    Rw,
    /// The first completed before the second was invoked.
    Rt,
}

impl Dependency {
    /// The name used in the literature.
    pub fn as_str(self) -> &'static str {
        match self {
            Dependency::Ww => "ww",
            Dependency::Wr => "wr",
            Dependency::Rw => "rw",
            Dependency::Rt => "real time",
        }
    }
}

/// A dependency of a later node on an earlier one.
#[derive(Clone, Copy, Debug)]
pub struct Edge {
    /// The later node.
    pub to: usize,
    /// The type of dependency.
    pub dependency: Dependency,
    /// The list and element that show the dependency.
    pub seen_in: (i64, i64),
}

/// An adjacency list. The first nodes are transactions. The rest are time nodes, one per completed
/// transaction, chained so that real-time order needs only a linear number of edges.
#[derive(Debug)]
pub struct Graph {
    /// The outgoing edges of each node.
    pub edges: Vec<Vec<Edge>>,
    /// The number of nodes that are transactions.
    pub transactions: usize,
}

impl Graph {
    /// Builds the graph of all transactions that committed or may have committed.
    pub fn new(all: &[Transaction], orders: &Orders, writers: &Writers) -> Self {
        let mut graph = Self {
            edges: vec![Vec::new(); all.len()],
            transactions: all.len(),
        };
        let writer = |key: i64, element: i64| {
            let found = writers.get(&(key, element)).copied();
            found.filter(|index| all[*index].operation.kind != Kind::Fail)
        };
        for (key, order) in orders {
            for pair in order.windows(2) {
                if let (Some(before), Some(after)) = (writer(*key, pair[0]), writer(*key, pair[1]))
                {
                    graph.add(before, after, Dependency::Ww, (*key, pair[1]));
                }
            }
        }
        for (reader, transaction) in all.iter().enumerate().filter(|(_, txn)| txn.is_ok()) {
            for (key, list) in transaction.external_reads() {
                let order = orders.get(&key).map(Vec::as_slice).unwrap_or_default();
                if !order.starts_with(list) {
                    continue;
                }
                if let Some((element, by)) = list
                    .last()
                    .and_then(|last| Some((*last, writer(key, *last)?)))
                {
                    graph.add(by, reader, Dependency::Wr, (key, element));
                }
                if let Some((element, by)) = order
                    .get(list.len())
                    .and_then(|next| Some((*next, writer(key, *next)?)))
                {
                    graph.add(reader, by, Dependency::Rw, (key, element));
                }
            }
        }
        graph.add_real_time(all);
        graph
    }

    fn add(&mut self, from: usize, to: usize, dependency: Dependency, seen_in: (i64, i64)) {
        if from != to {
            self.edges[from].push(Edge {
                to,
                dependency,
                seen_in,
            });
        }
    }

    fn add_real_time(&mut self, all: &[Transaction]) {
        let ended = all.iter().enumerate().filter(|(_, txn)| txn.is_ok());
        let mut ends: Vec<(u64, usize)> = ended
            .filter_map(|(index, txn)| Some((txn.operation.completed?, index)))
            .collect();
        ends.sort_unstable();
        let first = self.edges.len();
        self.edges.resize_with(first + ends.len(), Vec::new);
        for (number, (_, index)) in ends.iter().enumerate() {
            self.add(*index, first + number, Dependency::Rt, (0, 0));
            if number > 0 {
                self.add(first + number - 1, first + number, Dependency::Rt, (0, 0));
            }
        }
        for (index, transaction) in all.iter().enumerate() {
            let begun = transaction.operation.invoked;
            let before = ends.partition_point(|(completed, _)| *completed < begun);
            if before > 0 {
                self.add(first + before - 1, index, Dependency::Rt, (0, 0));
            }
        }
    }
}
