//! Samples the daemons' resource usage to detect leaks in long runs.

use cluster_tests::Cluster;
use cluster_tests::footprint::Footprint;

/// The limit for a member's daemon and guard together. A debug build used 92 MiB and 48 file
/// descriptors over 14 faults.
const MOST: Footprint = Footprint {
    memory: if cfg!(debug_assertions) { 192 } else { 96 } << 20,
    descriptors: 400,
    disk: 64 << 20,
};

/// Extra memory allowed for archiving, in bytes: a WAL segment, its compressed copy and the
/// compressor's state.
const OF_ARCHIVE: u64 = 64 << 20;

/// The initial and peak resource usage of each member.
#[derive(Debug)]
pub struct Soak {
    may: Footprint,
    first: Vec<Option<Footprint>>,
    most: Vec<Footprint>,
    samples: usize,
}

impl Soak {
    /// Takes the first sample, before any fault.
    pub fn begin(cluster: &Cluster) -> Self {
        let archive_memory = match cluster.has_repository() {
            true => OF_ARCHIVE,
            false => 0,
        };
        let mut usage = Self {
            may: Footprint {
                memory: MOST.memory + archive_memory,
                ..MOST
            },
            first: vec![None; cluster.members.len()],
            most: vec![Footprint::default(); cluster.members.len()],
            samples: 0,
        };
        usage.look(cluster);
        usage
    }

    /// Samples every member.
    pub fn look(&mut self, cluster: &Cluster) {
        for (index, member) in cluster.members.iter().enumerate() {
            if let Some(now) = Footprint::of(member) {
                self.first[index].get_or_insert(now);
                self.most[index] = self.most[index].max(now);
                self.samples += 1;
            }
        }
    }

    /// Returns a summary, and a violation if the limit was exceeded.
    pub fn end(&self) -> (String, Option<String>) {
        let max_of = |all: &mut dyn Iterator<Item = Footprint>| {
            all.fold(Footprint::default(), Footprint::max)
        };
        let first = max_of(&mut self.first.iter().flatten().copied());
        let peak = max_of(&mut self.most.iter().copied());
        let summary = format!(
            "peak daemon resource usage: {peak}; initially {first} ({} samples)",
            self.samples
        );
        let violation = format!(
            "a daemon used {peak}, which exceeds the limit of {}",
            self.may
        );
        (summary, (!peak.is_within(self.may)).then_some(violation))
    }
}
