//! The profiles of a campaign: combinations of cluster, workload and faults.

/// A named set of arguments for `cargo xtask chaos`.
#[derive(Debug)]
pub struct Profile {
    /// The profile's name.
    pub name: &'static str,
    /// The number of members, including witnesses.
    pub members: u8,
    /// All arguments except the seed, duration and pause.
    pub arguments: &'static [&'static str],
}

const fn three(name: &'static str, arguments: &'static [&'static str]) -> Profile {
    Profile {
        name,
        members: 3,
        arguments,
    }
}

const fn five(name: &'static str, arguments: &'static [&'static str]) -> Profile {
    Profile {
        name,
        members: 5,
        arguments,
    }
}

/// All profiles. The defaults are mode `sync` and preset `lan`.
pub const PROFILES: &[Profile] = &[
    three("members", &["--menu", "members", "--router"]),
    three("cuts", &["--menu", "cuts"]),
    three("splits", &["--menu", "splits"]),
    three("people", &["--menu", "people", "--router"]),
    three("copies", &["--menu", "copies"]),
    three("disks", &["--menu", "disks"]),
    three("archive", &["--menu", "archive"]),
    three("store", &["--menu", "store"]),
    three("clocks", &["--menu", "clocks"]),
    three("histories", &["--menu", "members", "--workload", "all"]),
    three("strict", &["--mode", "strict", "--menu", "members"]),
    three("strict-cuts", &["--mode", "strict", "--menu", "cuts"]),
    three(
        "strict-histories",
        &["--mode", "strict", "--menu", "all", "--workload", "all"],
    ),
    three("async", &["--mode", "async", "--menu", "all"]),
    three(
        "async-histories",
        &["--mode", "async", "--menu", "members", "--workload", "all"],
    ),
    three("production", &["--production"]),
    three("production-18", &["--production", "--major", "18"]),
    three("extended", &["--menu", "extended"]),
    three("extended-18", &["--menu", "extended", "--major", "18"]),
    three("host-losses", &["--menu", "host-losses"]),
    three(
        "strict-sequences",
        &["--mode", "strict", "--menu", "sequences"],
    ),
    three("fast", &["--preset", "fast", "--menu", "members"]),
    three("wan", &["--preset", "wan", "--menu", "members"]),
    three(
        "witness",
        &["--members", "2", "--witnesses", "1", "--menu", "members"],
    ),
    // Run with `--only soak --each 120` to measure resource usage after two hours of failovers.
    three("soak", &["--menu", "all", "--k", "1"]),
    five("five", &["--members", "5", "--k", "2", "--menu", "all"]),
    five(
        "five-splits",
        &["--members", "5", "--k", "2", "--menu", "splits"],
    ),
    five(
        "five-strict",
        &[
            "--members",
            "5",
            "--mode",
            "strict",
            "--k",
            "2",
            "--menu",
            "all",
        ],
    ),
    five(
        "five-async",
        &["--members", "5", "--mode", "async", "--menu", "all"],
    ),
    five(
        "five-witnesses",
        &["--members", "3", "--witnesses", "2", "--menu", "members"],
    ),
];
