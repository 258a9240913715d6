//! Samples the daemons' resource usage to detect leaks in long runs.

use cluster_tests::Cluster;
use cluster_tests::measure::footprint::Footprint;

/// The limit for a member's daemon and guard together. A debug build used 92 MiB and 48 file
/// descriptors over 14 faults.
const LIMIT: Footprint = Footprint {
    memory: if cfg!(debug_assertions) { 192 } else { 96 } << 20,
    descriptors: 400,
    disk: 64 << 20,
};

/// Extra memory allowed for archiving, in bytes: a WAL segment, its compressed copy and the
/// compressor's state.
const ARCHIVE_MEMORY: u64 = 64 << 20;

/// The initial and peak resource usage of each member.
#[derive(Debug)]
pub struct ResourceUsage {
    limit: Footprint,
    first: Vec<Option<Footprint>>,
    peak: Vec<Footprint>,
    samples: usize,
}

impl ResourceUsage {
    /// Takes the first sample, before any fault.
    pub fn begin(cluster: &Cluster) -> Self {
        let archive_memory = if cluster.has_repository() {
            ARCHIVE_MEMORY
        } else {
            0
        };
        let mut usage = Self {
            limit: Footprint {
                memory: LIMIT.memory + archive_memory,
                ..LIMIT
            },
            first: vec![None; cluster.members.len()],
            peak: vec![Footprint::default(); cluster.members.len()],
            samples: 0,
        };
        usage.sample(cluster);
        usage
    }

    /// Samples every member.
    pub fn sample(&mut self, cluster: &Cluster) {
        for (index, member) in cluster.members.iter().enumerate() {
            if let Some(now) = Footprint::of(member) {
                self.first[index].get_or_insert(now);
                self.peak[index] = self.peak[index].max(now);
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
        let peak = max_of(&mut self.peak.iter().copied());
        let summary = format!(
            "peak daemon resource usage: {peak}; initially {first} ({} samples)",
            self.samples
        );
        let violation = format!(
            "a daemon used {peak}, which exceeds the limit of {}",
            self.limit
        );
        (summary, (!peak.is_within(self.limit)).then_some(violation))
    }
}
