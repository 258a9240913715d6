//! Finds dependency cycles between transactions.
//!
//! The edge types in a cycle determine the anomaly (Adya 1999). Names follow Elle, with the suffix
//! `-realtime` if the cycle needs a real-time edge.

use std::collections::{BTreeMap, HashMap, VecDeque};

use petgraph::algo::tarjan_scc;
use petgraph::graph::DiGraph;

use super::graph::{Dependency, Edge, Graph};

/// A class of cycle: one edge of type `first`, then a path back over edges of the types in `rest`.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    first: Dependency,
    rest: &'static [Dependency],
    /// Forbids two consecutive `Rw` edges.
    is_nonadjacent: bool,
}

/// Cycles of write-write dependencies only.
pub const G0: Shape = Shape {
    first: Dependency::Ww,
    rest: &[Dependency::Ww],
    is_nonadjacent: false,
};
/// Cycles of write-write and write-read dependencies.
pub const G1C: Shape = Shape {
    first: Dependency::Wr,
    rest: &[Dependency::Ww, Dependency::Wr],
    is_nonadjacent: false,
};
/// Cycles with exactly one anti-dependency.
pub const G_SINGLE: Shape = Shape {
    first: Dependency::Rw,
    rest: &[Dependency::Ww, Dependency::Wr],
    is_nonadjacent: false,
};
/// Cycles with several anti-dependencies, none of them adjacent.
pub const G_NONADJACENT: Shape = Shape {
    first: Dependency::Rw,
    rest: &[Dependency::Ww, Dependency::Wr, Dependency::Rw],
    is_nonadjacent: true,
};
/// Cycles with any number of anti-dependencies (write skew).
pub const G2: Shape = Shape {
    first: Dependency::Rw,
    rest: &[Dependency::Ww, Dependency::Wr, Dependency::Rw],
    is_nonadjacent: false,
};

/// The nodes of a cycle, each with its outgoing edge.
pub type Cycle = Vec<(usize, Edge)>;

/// The result of a cycle search.
#[derive(Debug, Default)]
pub struct Cycles {
    /// The shortest cycle found for each anomaly name.
    pub found: BTreeMap<String, Cycle>,
    /// Whether the search finished within its step limit.
    pub is_complete: bool,
}

/// Searches for cycles of `shape`, first without and then with real-time edges, in at most `steps`
/// steps.
pub fn search(graph: &Graph, shape: Shape, steps: usize) -> Cycles {
    let mut cycles = Cycles::default();
    let mut steps_left = steps;
    for with_real_time in [false, true] {
        let is_used = |dependency: Dependency| {
            shape.first == dependency
                || shape.rest.contains(&dependency)
                || with_real_time && dependency == Dependency::Rt
        };
        let component = components(graph, is_used);
        for (from, edges) in graph.edges.iter().enumerate() {
            let first_edges = edges.iter().filter(|edge| {
                edge.dependency == shape.first && component[from] == component[edge.to]
            });
            for edge in first_edges {
                let inside = |next: &Edge| {
                    can_follow(shape, with_real_time, next) && component[next.to] == component[from]
                };
                let Some(back) =
                    shortest_path(graph, (edge.to, from), shape, inside, &mut steps_left)
                else {
                    continue;
                };
                let mut cycle = vec![(from, *edge)];
                cycle.extend(back);
                let length = |candidate: &Cycle| {
                    candidate
                        .iter()
                        .filter(|(node, _)| *node < graph.transactions)
                        .count()
                };
                let best = cycles.found.get(&name(&cycle));
                if best.is_none_or(|best| length(&cycle) < length(best)) {
                    cycles.found.insert(name(&cycle), cycle);
                }
            }
        }
    }
    cycles.is_complete = steps_left > 0;
    cycles
}

fn can_follow(shape: Shape, with_real_time: bool, edge: &Edge) -> bool {
    shape.rest.contains(&edge.dependency) || with_real_time && edge.dependency == Dependency::Rt
}

/// Maps each node to the index of its strongly connected component.
fn components(graph: &Graph, is_used: impl Fn(Dependency) -> bool) -> Vec<usize> {
    let mut plain = DiGraph::<(), ()>::with_capacity(graph.edges.len(), graph.edges.len());
    let nodes: Vec<_> = graph.edges.iter().map(|_| plain.add_node(())).collect();
    for (from, edges) in graph.edges.iter().enumerate() {
        for edge in edges
            .iter()
            .filter(|candidate| is_used(candidate.dependency))
        {
            plain.add_edge(nodes[from], nodes[edge.to], ());
        }
    }
    let mut component = vec![0; graph.edges.len()];
    for (number, members) in tarjan_scc(&plain).into_iter().enumerate() {
        for member in members {
            component[member.index()] = number;
        }
    }
    component
}

/// Finds the path with the fewest transactions between two nodes; time nodes are free. If the shape
/// forbids adjacent `Rw` edges, the path neither starts nor ends with one.
fn shortest_path(
    graph: &Graph,
    (from, to): (usize, usize),
    shape: Shape,
    is_inside: impl Fn(&Edge) -> bool,
    steps_left: &mut usize,
) -> Option<Cycle> {
    let start = (from, true);
    let mut predecessors: HashMap<(usize, bool), ((usize, bool), Edge)> = HashMap::new();
    let mut queue = VecDeque::from([start]);
    while let Some(at) = queue.pop_front() {
        let (node, after_rw) = at;
        for edge in graph.edges[node]
            .iter()
            .filter(|candidate| is_inside(candidate))
        {
            *steps_left = steps_left.checked_sub(1)?;
            let is_rw = edge.dependency == Dependency::Rw;
            if shape.is_nonadjacent && is_rw && after_rw {
                continue;
            }
            let next = (edge.to, shape.is_nonadjacent && is_rw);
            if edge.to == to && !(shape.is_nonadjacent && is_rw) {
                let mut cycle = vec![(node, *edge)];
                let mut back = at;
                while back != start {
                    let (before, edge) = predecessors[&back];
                    cycle.push((before.0, edge));
                    back = before;
                }
                cycle.reverse();
                return Some(cycle);
            }
            if next != start && !predecessors.contains_key(&next) {
                predecessors.insert(next, (at, *edge));
                if edge.to < graph.transactions {
                    queue.push_back(next)
                } else {
                    queue.push_front(next)
                }
            }
        }
    }
    None
}

/// Names the anomaly that a cycle represents.
fn name(cycle: &Cycle) -> String {
    let kinds: Vec<Dependency> = cycle.iter().map(|(_, edge)| edge.dependency).collect();
    let reads = kinds.iter().filter(|kind| **kind == Dependency::Rw).count();
    let around = kinds.iter().zip(kinds.iter().cycle().skip(1));
    let is_adjacent = around
        .into_iter()
        .any(|pair| pair == (&Dependency::Rw, &Dependency::Rw));
    let name = match reads {
        0 if kinds.contains(&Dependency::Wr) => "G1c",
        0 => "G0",
        1 => "G-single",
        _ if is_adjacent => "G2-item",
        _ => "G-nonadjacent",
    };
    if kinds.contains(&Dependency::Rt) {
        format!("{name}-realtime")
    } else {
        name.to_owned()
    }
}
