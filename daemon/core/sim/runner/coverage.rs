//! Counts how often each rule, reason, action, command, transition and hazard occurs.
//! `reachable.rs` lists what must occur and what cannot.

use std::collections::{BTreeMap, BTreeSet};

use crate::runner::reachable::{GROUPS, Group, HAZARDS, UNREACHABLE};
use crate::world::random::Random;

/// Kind, name and, for a transition, the target state.
type Key = (&'static str, &'static str, &'static str);

/// Counts by kind and name.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    counts: BTreeMap<Key, u64>,
    /// Counts not yet merged into `counts`. Keys are compared by address, because counting is the
    /// hottest path of the simulation.
    pending: Vec<(Key, u64)>,
}

impl Coverage {
    pub fn count(&mut self, kind: &'static str, name: &'static str) {
        self.count_transition(kind, name, "");
    }

    /// Counts a transition.
    pub fn count_transition(&mut self, kind: &'static str, from: &'static str, to: &'static str) {
        let same = |((known_kind, known, other), _): &(Key, u64)| {
            std::ptr::eq(*known, from)
                && std::ptr::eq(*other, to)
                && std::ptr::eq(*known_kind, kind)
        };
        match self.pending.iter().position(same) {
            Some(index) => {
                self.pending[index].1 += 1;
                // Move frequent keys toward the front.
                if index > 0 {
                    self.pending.swap(index, index / 2);
                }
            }
            None => self.pending.push(((kind, from, to), 1)),
        }
    }

    /// Returns a digest of the keys and counts, independent of the order of counting.
    pub fn digest(&self) -> u64 {
        let mut summed = Coverage::default();
        summed.add(self);
        let of = |((kind, name, to), count): (&Key, &u64)| {
            let mut random = Random::new(*count);
            for byte in kind.bytes().chain(name.bytes()).chain(to.bytes()) {
                random = Random::new(random.next() ^ u64::from(byte));
            }
            random.next()
        };
        summed.counts.iter().map(of).fold(0, u64::wrapping_add)
    }

    pub fn add(&mut self, other: &Coverage) {
        for (key, count) in &other.pending {
            *self.counts.entry(*key).or_default() += count;
        }
    }

    pub fn merge(&mut self, other: &Coverage) {
        for (key, count) in &other.counts {
            self.add_number(*key, *count);
        }
    }

    pub fn get(&self, key: Key) -> u64 {
        let shown = HAZARDS.iter().find(|(code, _)| *code == key.1);
        let key = shown
            .filter(|_| key.0 == "hazard")
            .map_or(key, |(_, by)| *by);
        self.counts.get(&key).copied().unwrap_or_default()
    }

    pub fn add_number(&mut self, key: Key, number: u64) {
        let known = self.counts.entry(key).or_default();
        *known = known.wrapping_add(number);
    }

    /// Returns one tab-separated line per count.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let counts = self.counts.iter();
        counts.map(|((kind, name, to), count)| format!("{kind}\t{name}\t{to}\t{count}\n"))
    }

    /// Returns the errors in `reachable.rs`: entries that were reached although declared
    /// unreachable, that no longer exist, or that are missing.
    pub fn table_errors(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut all: BTreeSet<Key> = BTreeSet::new();
        for group in GROUPS {
            all.extend((group.all)());
        }
        for (key, reason) in UNREACHABLE {
            if !all.contains(key) {
                found.push(format!(
                    "{} is no longer a known {}",
                    format_key(key),
                    key.0
                ));
            }
            if self.get(*key) > 0 {
                found.push(format!(
                    "{} {} was reached: {reason}",
                    key.0,
                    format_key(key)
                ));
            }
        }
        let is_closed = |kind: &str| {
            GROUPS
                .iter()
                .any(|group| group.is_exhaustive && group.kind == kind)
        };
        let unknown = self
            .counts
            .keys()
            .filter(|key| is_closed(key.0) && !all.contains(*key));
        found.extend(unknown.map(|key| {
            format!(
                "{} {} was reached but is not listed",
                key.0,
                format_key(key)
            )
        }));
        found
    }

    /// Returns the reachable entries that were never visited.
    fn missing(&self, group: &Group) -> Vec<String> {
        let all = (group.all)().into_iter();
        let missing = all.filter(|key| self.get(*key) == 0 && !is_unreachable(key));
        missing
            .map(|key| format!("{} {}", key.0, format_key(&key)))
            .collect()
    }

    /// Returns the groups with insufficient coverage, each with its missing entries.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        for group in GROUPS {
            let all = (group.all)();
            let reachable = all.iter().filter(|key| !is_unreachable(key)).count() as u64;
            let missing = self.missing(group);
            if (reachable - missing.len() as u64) * 100 < reachable * group.min_percent {
                gaps.push(format!("{}: {}", group.title, missing.join(", ")));
            }
        }
        gaps
    }

    /// Prints all counts, a summary per group, and the entries that were not visited.
    pub fn print(&self) {
        let mut last = "";
        for (key, count) in &self.counts {
            if key.0 != last {
                last = key.0;
                println!("  {last}:");
            }
            println!("    {count:>12}  {}", format_key(key));
        }
        println!("\n  visited                 of   share  unreachable");
        for group in GROUPS {
            self.print_group(group);
        }
        for (key, reason) in UNREACHABLE {
            println!("  unreachable: {} {}: {reason}", key.0, format_key(key));
        }
        for text in GROUPS.iter().flat_map(|group| self.missing(group)) {
            println!("  never visited: {text}");
        }
    }

    fn print_group(&self, group: &Group) {
        let all = (group.all)();
        let visited = all.iter().filter(|key| self.get(**key) > 0).count();
        let unreachable_count = all.iter().filter(|key| is_unreachable(key)).count();
        println!(
            "  {:<20} {visited:>3} {:>3} {:>5.1} %  {unreachable_count}",
            group.title,
            all.len(),
            100.0 * visited as f64 / all.len() as f64
        );
    }
}

fn is_unreachable(key: &Key) -> bool {
    UNREACHABLE.iter().any(|(known, _)| known == key)
}

/// Formats a name or a transition.
fn format_key((_, name, to): &Key) -> String {
    match *to {
        "" => (*name).to_owned(),
        to => format!("{name} > {to}"),
    }
}
