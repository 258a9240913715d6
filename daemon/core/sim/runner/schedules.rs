//! Runs one schedule: set up a cluster, inject faults, repair them and check recovery. A schedule
//! is either random ([`run`]) or recorded ([`Script::play`]).

use cluster_core::base::durability::Mode;

use crate::faults::generator::FaultGenerator;
use crate::faults::mutant::Mutant;
use crate::faults::{BackgroundConditions, CALM, Fault};
use crate::real_raft::OPENRAFT_INTERVAL;
use crate::runner::coverage::Coverage;
use crate::runner::kinds::{Kind, setup_of};
use crate::runner::syntax::{Header, fault_text, plan_text, seconds};
use crate::world::World;
use crate::world::archiving::Archiving;
use crate::world::network::{Micros, SECOND};
use crate::world::random::Random;

/// Minimum simulated duration of a schedule.
pub const LENGTH: Micros = 60 * SECOND;

/// The default seed of a recorded case.
const SEED: u64 = 20;

/// Duration of the fault phase.
const FAULT_PHASE: Micros = 46 * SECOND;

/// The result of a schedule.
pub struct Outcome {
    pub violations: Vec<String>,
    pub coverage: Coverage,
    pub trace: Option<Vec<String>>,
    pub faults: u32,
    pub jumps: u32,
    pub changes: usize,
    pub acknowledgements: u64,
    pub simulated: Micros,
    pub events: u64,
    /// Time from the start of the fault phase to the first violation. `None` if that phase had
    /// none.
    pub broken_after: Option<Micros>,
    /// A digest of the run. A schedule has the same digest on every machine.
    pub digest: u64,
    /// The schedule as a replayable script.
    pub script: Script,
}

/// A schedule with fixed faults. Only the world's own randomness remains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub header: Header,
    /// The faults start only once the cluster is healthy.
    pub starts_healthy: bool,
    pub plan: BackgroundConditions,
    /// The faults, each with its offset from the start of the fault phase.
    pub faults: Vec<(Micros, Fault)>,
    /// The offset at which the run ends. If `None`, all faults are repaired and the cluster must
    /// recover.
    pub ends: Option<Micros>,
}

/// Runs one schedule.
pub fn run(kind: Kind, seed: u64, mutant: Mutant, is_verbose: bool) -> Outcome {
    let mut random = Random::new(seed ^ 0x5EED);
    let mut setup = setup_of(kind, seed, &mut random);
    setup.on_openraft = seed.is_multiple_of(OPENRAFT_INTERVAL);
    let mut script = Script {
        header: Header {
            setup,
            seed: Some(seed),
            is_quiet: false,
            mutant,
        },
        // Most schedules start with a healthy cluster.
        starts_healthy: random.chance(850),
        plan: CALM,
        faults: Vec::new(),
        ends: None,
    };
    let mut world = script.begin(is_verbose);
    let began = world.now;
    let mut generator = FaultGenerator::new(seed, &script.header.setup, began, FAULT_PHASE);
    script.plan = generator.plan();
    world.plan = script.plan.clone();
    while let Some(at) = generator.next_at() {
        world.run_until(at);
        if !world.violations.is_empty() {
            break;
        }
        for fault in generator.inject_due(&mut world) {
            script.faults.push((at - began, fault));
        }
    }
    world.run_until(began + FAULT_PHASE);
    let broken_after = broken_after(&world, began);
    heal(&mut world);
    outcome(world, script, broken_after)
}

fn broken_after(world: &World, began: Micros) -> Option<Micros> {
    (!world.violations.is_empty()).then(|| world.now - began)
}

impl Script {
    /// Creates the world and runs it up to the fault phase.
    fn begin(&self, is_verbose: bool) -> World {
        let mut world = self.header.world(is_verbose);
        if self.starts_healthy {
            world.must_become_healthy();
        }
        world
    }

    /// Plays the script.
    pub fn play(&self, is_verbose: bool) -> Outcome {
        let mut world = self.begin(is_verbose);
        let began = world.now;
        world.plan = self.plan.clone();
        for (at, fault) in &self.faults {
            world.run_until(began + at);
            if world.violations.is_empty() {
                world.inject_fault(fault);
            }
        }
        world.run_until(began + self.ends.unwrap_or(FAULT_PHASE));
        let broken_after = broken_after(&world, began);
        if self.ends.is_none() {
            heal(&mut world);
        }
        outcome(world, self.clone(), broken_after)
    }

    /// Returns the script as transcript commands.
    pub fn text(&self) -> String {
        let names = World::new(0, &self.header.setup, Mutant::None).names;
        let mut lines = vec![format!("cluster {}", self.header.text())];
        if self.starts_healthy {
            lines.push("well".to_owned());
        }
        lines.push(format!("conditions {}", plan_text(&self.plan)));
        let mut now = 0;
        let mut advance = |until: Micros, lines: &mut Vec<String>| {
            if until > now {
                lines.push(format!("advance {}", seconds(until - now)));
                now = until;
            }
        };
        for (at, fault) in &self.faults {
            advance(*at, &mut lines);
            lines.push(fault_text(fault, &names));
        }
        advance(self.ends.unwrap_or(FAULT_PHASE), &mut lines);
        if self.ends.is_none() {
            lines.push("heals".to_owned());
        }
        lines.join("\n")
    }
}

impl Header {
    /// Creates the world that this header describes.
    pub fn world(&self, is_verbose: bool) -> World {
        let mut world = World::new(self.seed.unwrap_or(SEED), &self.setup, self.mutant);
        if is_verbose {
            world.trace = Some(Vec::new());
        }
        let is_chosen = self.seed.is_some_and(|seed| seed % 4 == 1) && self.mutant == Mutant::None;
        if is_chosen || self.mutant == Mutant::DropsUnarchivedWal {
            let model = Archiving::new(self.seed.unwrap_or(SEED), world.nodes.len());
            world.archiving = Some(Box::new(model));
        }
        if self.is_quiet {
            world.plan = BackgroundConditions {
                writes: 0,
                has_reliable_probes: true,
                ..CALM
            };
        }
        if self.setup.with_data > 1 {
            // An operator must choose between the existing data directories.
            world.run_until(world.now + 2 * SECOND);
            world.nodes[1].postgres.data = None;
        }
        world
    }
}

/// Repairs all faults and checks that the cluster recovers and stays healthy.
pub fn heal(world: &mut World) {
    if !world.violations.is_empty() {
        return;
    }
    world.end_faults();
    world.must_heal();
    let rest = (LENGTH + SECOND).saturating_sub(world.now);
    world.run_until(world.now + rest);
    let has_commits = world.kind.mode == Mode::Async || !world.history.acknowledged.is_empty();
    if world.violations.is_empty() && !has_commits {
        world.violated("no commit was ever acknowledged");
    }
}

fn outcome(world: World, script: Script, broken_after: Option<Micros>) -> Outcome {
    let changes = world
        .history
        .primaries
        .windows(2)
        .filter(|pair| pair[0].1 != pair[1].1)
        .count();
    Outcome {
        digest: digest(&world),
        violations: world.violations,
        coverage: world.coverage,
        trace: world.trace,
        faults: world.history.faults,
        jumps: world.history.jumps,
        changes,
        acknowledgements: world.history.acknowledgements,
        simulated: world.now,
        events: world.events,
        broken_after,
        script,
    }
}

/// Combines the generator state, the log and the counters, which reflect every random draw,
/// decision and event.
fn digest(world: &World) -> u64 {
    let mut random = world.random.clone();
    let mut mix = |number: u64| {
        random = Random::new(random.next() ^ number);
    };
    mix(world.now);
    mix(world.log.committed.len() as u64);
    mix(world.history.acknowledgements);
    mix(world.coverage.digest());
    let newest = world.log.newest();
    for entry in world.log.history.iter().chain(&newest.history) {
        mix(entry.index);
        for bytes in entry.reason.as_bytes().chunks(8) {
            mix(bytes
                .iter()
                .fold(0, |all, byte| all << 8 | u64::from(*byte)));
        }
    }
    world
        .violations
        .iter()
        .flat_map(|text| text.bytes())
        .for_each(|byte| mix(u64::from(byte)));
    random.next()
}
