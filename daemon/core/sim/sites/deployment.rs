//! One site or two paired ones, each an instance of the main world, advanced in steps.

use std::rc::Rc;

use cluster_core::base::lease::Preset;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::{
    AddressList, Location, Pairing, ReportVersion, Side, SiteTerm, Tracking,
};
use cluster_core::{ClusterState, Command, MemberKind, Tags};

use super::checks::Checks;
use super::link::Inbound;
use super::recovery::Recovery;
use crate::faults::mutant::Mutant;
use crate::runner::kinds::Kind;
use crate::world::network::{MS, Micros, SECOND};
use crate::world::postgres::Process;
use crate::world::random::Random;
use crate::world::{Setup, World};

/// The worlds run this long between two exchanges over the link.
pub const STEP: Micros = 50 * MS;
pub const NAMES: [&str; 2] = ["east", "west"];
/// What the second site follows until it is paired.
const SOURCE: &str = "east1,east2,east3:5432";
const STARTUP_LIMIT: Micros = 60 * SECOND;

/// What the operators of a schedule do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Only switchovers and aborts. The sites must then settle their roles alone.
    Planned,
    /// Every site operation.
    Forced,
    /// A quorum recovery of one of two sites, among site operations.
    PairedRecovery,
    /// A quorum recovery of a single cluster.
    Recovery,
}

pub struct Site {
    pub world: World,
    pub setup: Setup,
    pub inbound: Inbound,
    /// How many committed entries have been checked.
    pub checked: usize,
    /// The chance that the primary archives its WAL in a step, per mille.
    archiving_rate: u64,
}

impl Site {
    pub fn state(&self) -> &Rc<ClusterState> {
        self.world.log.newest()
    }

    pub fn is_passive(&self) -> bool {
        self.state().settings.standby_cluster.is_some()
    }

    /// The PostgreSQL servers of the paired site, as far as this one knows them.
    pub fn other_postgres(&self) -> RemotePrimary {
        let pairing = self.state().site.pairing.as_ref();
        pairing.expect("a pairing").other_postgres.clone()
    }

    /// What keeps the site from being healthy in its role.
    pub fn problems(&self) -> Vec<String> {
        if !self.is_passive() {
            return self.world.health_problems();
        }
        let mut problems = Vec::new();
        for host in &self.world.nodes {
            let member = self.state().members.get(&host.name);
            let streams = matches!(&host.postgres.process,
                Process::Recovery(recovery) if recovery.is_streaming);
            if member.is_none_or(|member| member.joining.is_some()) {
                problems.push(format!("L3: {} has not joined", host.name));
            } else if host.kind == MemberKind::Database && (!streams || host.daemon.work.is_some())
            {
                problems.push(format!("L2: {} does not stream", host.name));
            }
        }
        let open = self.state().open_requests().into_iter();
        problems.extend(open.map(|request| format!("L3: request {} is open", request.id)));
        problems
    }
}

pub struct Deployment {
    pub now: Micros,
    pub profile: Profile,
    pub sites: Vec<Site>,
    pub recovery: Option<Recovery>,
    pub random: Random,
    pub checks: Checks,
    pub mutant: Mutant,
    /// The age of the oldest report that a member may still serve.
    pub staleness: Micros,
    /// The chance of a fault in each step, per mille.
    pub fault_rate: u64,
    pub trace: Option<Vec<String>>,
}

fn draw_setup(profile: Profile, random: &mut Random) -> Setup {
    // Numbers of database members and witnesses.
    let layouts: &[(usize, usize)] = match profile {
        Profile::Planned | Profile::Forced => &[(3, 0), (3, 0), (3, 0), (2, 1), (1, 0)],
        Profile::PairedRecovery => &[(3, 0), (3, 0), (2, 1)],
        Profile::Recovery => &[(3, 0), (2, 1), (3, 2), (2, 3), (5, 0), (4, 3)],
    };
    let (databases, witnesses) = layouts[random.index(layouts.len())];
    let mut tags = vec![Tags::default(); databases];
    tags[databases - 1].nofailover = databases > 2 && random.chance(300);
    let kinds = [Kind::ASYNC, Kind::SYNC, Kind::STRICT];
    Setup {
        kind: kinds[random.index(if databases > 1 { 3 } else { 2 })],
        databases,
        witnesses,
        preset: [Preset::Fast, Preset::Lan][random.index(2)],
        tags,
        ..Setup::default()
    }
}

impl Deployment {
    /// Draws the sites of a schedule and starts them.
    pub fn new(seed: u64, profile: Profile, mutant: Mutant, is_traced: bool) -> Deployment {
        let mut random = Random::new(seed ^ 0x517E);
        let count = if profile == Profile::Recovery { 1 } else { 2 };
        let setups = (0..count).map(|_| draw_setup(profile, &mut random));
        Deployment::of(seed, (profile, setups.collect()), mutant, is_traced)
    }

    /// Runs until the first site is active and the second has cloned it, and then pairs them.
    pub fn of(
        seed: u64,
        (profile, setups): (Profile, Vec<Setup>),
        mutant: Mutant,
        is_traced: bool,
    ) -> Deployment {
        let mut random = Random::new(seed);
        let mut sites = Vec::new();
        for (own, mut setup) in setups.into_iter().enumerate() {
            setup.source = (own == 1).then(|| SOURCE.parse().expect("valid address"));
            let mut world = World::new(random.next(), &setup, mutant);
            world.trace = is_traced.then(Vec::new);
            world.site = Some(Box::default());
            world.site().name = NAMES[own];
            world.site().streaming_rate = random.between(150, 900);
            sites.push(Site {
                world,
                setup,
                inbound: Inbound::default(),
                checked: 0,
                archiving_rate: [0, 20, 300][random.index(3)],
            });
        }
        let mut all = Deployment {
            now: SECOND,
            profile,
            sites,
            recovery: None,
            checks: Checks::default(),
            mutant,
            staleness: [SECOND, 3 * SECOND, 3 * SECOND, 15 * SECOND][random.index(4)],
            fault_rate: random.between(1, 6),
            random,
            trace: is_traced.then(Vec::new),
        };
        all.await_startup(|all| all.sites.iter().all(|site| site.problems().is_empty()));
        if all.sites.len() == 2 {
            all.await_startup(Deployment::pair);
        }
        all
    }

    fn await_startup(&mut self, mut is_done: impl FnMut(&mut Deployment) -> bool) {
        while self.checks.violation.is_none() && !is_done(self) {
            if self.now > STARTUP_LIMIT {
                self.checks.fail("the sites do not start".to_owned());
            }
            self.step();
        }
    }

    /// Returns whether both sites are paired.
    fn pair(&mut self) -> bool {
        let highest_timeline = self.sites[0].state().ledger.highest();
        let is_unpaired = |own: &usize| self.sites[*own].state().site.pairing.is_none();
        let Some(own) = (0..2).find(is_unpaired) else {
            return true;
        };
        let mut pairing = Pairing {
            id: "pair".to_owned(),
            side: [Side::First, Side::Second][own],
            slot: "site".to_owned(),
            other_name: NAMES[1 - own].parse().expect("valid name"),
            other_key: String::new(),
            other_peers: Vec::new(),
            other_postgres: SOURCE.parse().expect("valid address"),
            other_networks: Vec::new(),
            other_cas: Vec::new(),
            tracking: Some(Tracking {
                version: Some(ReportVersion::default()),
                ..Tracking::default()
            }),
        };
        let location = Location::of(self.sites[1 - own].state());
        for list in AddressList::ALL {
            // The other site has not described every member yet.
            if pairing.set_addresses(list, location.list(list)).is_err() {
                return false;
            }
        }
        let pair = SiteCommand::Pair {
            pairing,
            term: SiteTerm::default(),
            highest_timeline,
            by: String::new(),
        };
        self.request(own, pair);
        false
    }

    /// Sends a command to the site's leader, if it has one.
    pub fn request(&mut self, own: usize, command: SiteCommand) {
        let world = &mut self.sites[own].world;
        world.operator(Command::Site(Box::new(command)));
    }

    pub fn note(&mut self, own: usize, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let seconds = self.now as f64 / SECOND as f64;
            trace.push(format!("{} {seconds:8.3} {:.400}", NAMES[own], text()));
        }
    }

    pub fn pass(&mut self, duration: Micros) {
        (0..duration / STEP).for_each(|_| self.step());
    }

    pub fn step(&mut self) {
        self.now += STEP;
        for (site, name) in self.sites.iter_mut().zip(NAMES) {
            site.world.run_until(self.now);
            collect(&mut site.world, name, &mut self.checks, &mut self.trace);
            let primary = site.world.open_primary();
            if let Some(data) = primary.and_then(|node| site.world.data_of(node))
                && self.random.chance(site.archiving_rate)
            {
                let data = data.clone();
                site.world.site().archive.wal.insert(data.timeline(), data);
            }
        }
        self.advance_recovery();
        if self.sites.len() == 2 {
            self.exchange();
        }
        self.check();
    }
}

/// Takes a world's trace and its own violations.
pub fn collect(
    world: &mut World,
    name: &str,
    checks: &mut Checks,
    trace: &mut Option<Vec<String>>,
) {
    if let (Some(all), Some(lines)) = (trace, &mut world.trace) {
        all.extend(lines.drain(..).map(|line| format!("{name} {line:.400}")));
    }
    if let Some(text) = world.violations.first() {
        checks.fail(format!("{name} {text}"));
    }
}
