//! The profiles of a campaign: combinations of cluster, workload and faults.

/// A named set of arguments for `cargo xtask chaos`.
#[derive(Debug)]
pub struct Profile {
    /// The profile's name.
    pub name: &'static str,
    /// All arguments except the seed, duration and pause, separated by spaces.
    arguments: &'static str,
}

impl Profile {
    /// The arguments for `cargo xtask chaos`.
    pub fn arguments(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.arguments.split(' ')
    }

    /// Whether it runs the usual writers. A subcommand has its own clients.
    pub fn has_writers(&self) -> bool {
        self.arguments.starts_with("--")
    }
}

const fn profile(name: &'static str, arguments: &'static str) -> Profile {
    Profile { name, arguments }
}

/// Together, these have every fault, workload, mode and preset. The defaults are three members, mode
/// `sync`, preset `lan` and the menu `all`.
pub const PROFILES: &[Profile] = &[
    profile("sync", "--workload all --router"),
    profile("strict", "--mode strict --workload all"),
    profile("async", "--mode async --workload all"),
    profile("disks", "--menu disks"),
    profile("archive", "--menu archive"),
    profile("store", "--menu store"),
    profile("backlog", "--menu backlog"),
    profile("backlog-pgbackrest", "--menu backlog --archiver pgbackrest"),
    profile("backlog-commands", "--menu backlog --archiver commands"),
    profile(
        "backlog-command",
        "--menu backlog --archiver archive-command",
    ),
    profile("clocks", "--menu clocks"),
    profile("production", "--production --major 18"),
    profile("extended", "--menu extended"),
    profile("sequences", "--mode strict --menu sequences --major 18"),
    profile("disturbances", "--menu disturbances"),
    profile("hosts", "hosts"),
    profile("five", "--members 5"),
    profile("five-zones", "--members 5 --zones 3"),
    profile(
        "witness",
        "--members 2 --witnesses 1 --preset wan --menu members",
    ),
    profile(
        "five-witnesses",
        "--members 3 --witnesses 2 --preset fast --menu members",
    ),
];
