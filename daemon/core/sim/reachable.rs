//! Everything there is to visit, and what no schedule can, with the reason: a table that is wrong fails.

use cluster_core::decide::{RULES, reason};

use crate::actions::NAMES;
use crate::names::COMMANDS;

/// Its kind, its name, and for a transition where it leads.
type Key = (&'static str, &'static str, &'static str);

/// Things of one kind.
pub struct Group {
    pub title: &'static str,
    pub kind: &'static str,
    /// So much of what can be reached a run of CI's size visits at least. Unit: percent.
    pub least: u64,
    /// There is nothing but these.
    pub is_closed: bool,
    pub all: fn() -> Vec<Key>,
}

/// In the order they are told in.
pub const GROUPS: &[Group] = &[
    Group {
        title: "rules of the leader",
        kind: "rule",
        least: 95,
        is_closed: true,
        all: || {
            let names = RULES.iter().map(|rule| ("rule", rule.name, ""));
            names.chain([("rule", "steady", "")]).collect()
        },
    },
    Group {
        title: "reasons",
        kind: "reason",
        least: 95,
        is_closed: true,
        all: || {
            reason::ALL
                .iter()
                .map(|(code, _)| ("reason", *code, ""))
                .collect()
        },
    },
    Group {
        title: "actions",
        kind: "action",
        least: 95,
        is_closed: true,
        all: || NAMES.iter().map(|name| ("action", *name, "")).collect(),
    },
    Group {
        title: "commands accepted",
        kind: "accepted",
        least: 95,
        is_closed: true,
        all: || {
            COMMANDS
                .iter()
                .map(|name| ("accepted", *name, ""))
                .collect()
        },
    },
    Group {
        title: "commands rejected",
        kind: "rejected",
        // The leader decides by the truth: what is refused is a race.
        least: 0,
        is_closed: true,
        all: || {
            COMMANDS
                .iter()
                .map(|name| ("rejected", *name, ""))
                .collect()
        },
    },
    Group {
        title: "stages of a reign",
        kind: "reign",
        least: 95,
        is_closed: true,
        all: || pairs("reign", REIGN),
    },
    Group {
        title: "steps of a request",
        kind: "request",
        least: 95,
        is_closed: true,
        all: || pairs("request", REQUEST),
    },
    Group {
        title: "PostgreSQL's states",
        kind: "postgres",
        least: 95,
        is_closed: false,
        all: || pairs("postgres", POSTGRES),
    },
    Group {
        title: "hazards",
        kind: "hazard",
        least: 95,
        is_closed: true,
        all: || {
            HAZARDS
                .iter()
                .map(|(code, _)| ("hazard", *code, ""))
                .collect()
        },
    },
];

/// From each to each of the others that can follow it.
type Following = &'static [(&'static str, &'static [&'static str])];

fn pairs(kind: &'static str, following: Following) -> Vec<Key> {
    let each = following.iter();
    each.flat_map(|(from, all)| all.iter().map(move |to| (kind, *from, *to)))
        .collect()
}

/// Of the newest reign, from one entry of the log to the next.
const REIGN: Following = &[
    ("none", &["granted"]),
    ("granted", &["promoted", "revoked", "released"]),
    ("promoted", &["activated", "revoked", "released"]),
    ("activated", &["revoked", "released"]),
    ("revoked", &["released", "granted"]),
    ("released", &["granted"]),
];

/// From one entry of the log to the next.
const REQUEST: Following = &[
    ("none", &["accepted"]),
    ("accepted", &["drain", "moving", "rolling", "ended"]),
    ("drain", &["moving", "ended"]),
    ("moving", &["ended"]),
    ("rolling", &["ended"]),
];

/// As a member's daemon sees its own server, from one decision to the next.
const POSTGRES: Following = &[
    ("empty", &["stopped", "unusable"]),
    ("unusable", &["empty", "stopped", "starting"]),
    (
        "stopped",
        &["empty", "unusable", "starting", "standby", "stopping"],
    ),
    (
        "starting",
        &["standby", "stopped", "stopping", "unresponsive", "unusable"],
    ),
    (
        "standby",
        &["primary", "stopped", "stopping", "unresponsive", "unusable"],
    ),
    ("primary", &["stopped", "stopping", "unresponsive"]),
    (
        "unresponsive",
        &["standby", "primary", "stopped", "stopping"],
    ),
    ("stopping", &["stopped", "unusable"]),
];

/// Hazards that this world can express, by the codes that comments and tests use, each with what shows that it
/// occurred.
pub const HAZARDS: &[(&str, Key)] = &[
    (
        "A1",
        ("world", "an asynchronous primary took WAL with it", ""),
    ),
    ("A2", ("reason", "missing-members", "")),
    ("A3", ("world", "granted while a rule was proposed", "")),
    ("A6", ("fault", "wait cancelled", "")),
    ("A14", ("world", "cloned", "")),
    ("A16", ("world", "rule set in an epoch that is over", "")),
    ("A22", ("change", "zones", "")),
    ("A23", ("world", "acknowledged by a mixture of rules", "")),
    ("B1", ("world", "received after the order to stop", "")),
    ("B5", ("reason", "reading-wal", "")),
    ("B6", ("world", "a dead branch was the longer one", "")),
    ("B7", ("reason", "drain", "")),
    ("B10", ("reason", "fast-forward", "")),
    (
        "B13",
        ("world", "another leader went on with a failover", ""),
    ),
    ("B14", ("reign", "promoted", "revoked")),
    ("B17", ("reason", "restart-in-place", "")),
    ("C2", ("reason", "stale-truth", "")),
    ("C3", ("world", "guard killed", "")),
    ("C8", ("fault", "foreign start", "")),
    ("C14", ("reason", "paused", "")),
    ("D2", ("reason", "give-back", "")),
    ("D4", ("reason", "interrupted-work", "")),
    ("D11", ("fault", "directory unusable", "")),
    ("D12", ("reason", "diverged", "")),
    ("D16", ("world", "copy failed", "")),
    ("E2", ("fault", "clock jumps back", "")),
    ("E5", ("fault", "clock jumps ahead", "")),
    ("E6", ("world", "thawed after its lease", "")),
    ("E8", ("world", "leader resumed its term", "")),
    ("E9", ("fault", "clock changes its rate", "")),
    ("E10", ("reason", "lease-settled", "")),
    ("E11", ("world", "renewal refused", "")),
    ("F1", ("fault", "host wiped", "")),
    ("F15", ("reason", "leader-on-primary", "")),
    (
        "F16",
        ("world", "a leader without a quorum went silent", ""),
    ),
    ("G1", ("fault", "one way cut", "")),
    ("G2", ("reason", "replication-lost", "")),
    ("G6", ("reason", "flapping", "")),
    ("H6", ("reason", "cannot-write", "")),
    ("I6", ("reason", "undrain", "")),
    ("I7", ("reason", "schedule-dropped", "")),
    ("I8", ("rule", "restart-pending", "")),
    ("L2", ("reason", "parameters-taken-back", "")),
];

/// What no schedule can reach, and why.
pub const ELSEWHERE: &[(Key, &str)] = &[
    (("reason", "waiting-for-member", ""), "no rule gives it yet"),
    (("reason", "rule-withdrawn", ""), NEVER_WITHDRAWN),
    (("accepted", "Withdraw", ""), NEVER_WITHDRAWN),
    (("rule", "corruption", ""), NEVER_CORRUPT),
    (("reason", "data-corrupt", ""), NEVER_CORRUPT),
    (("reason", "repair-corruption", ""), NEVER_CORRUPT),
    (("reason", "corruption-cleared", ""), NEVER_CORRUPT),
    (("reason", "corrupt-source", ""), NEVER_CORRUPT),
    (("accepted", "RequestScrub", ""), NEVER_CORRUPT),
    (("accepted", "RecordCorruption", ""), NEVER_CORRUPT),
    (("accepted", "ClearCorruption", ""), NEVER_CORRUPT),
    (("reason", "strayed", ""), BY_HAND),
    (("action", "Quarantine", ""), BY_HAND),
    (("reason", "replay-everything", ""), NEVER_HELD),
    (("action", "ReplayEverything", ""), NEVER_HELD),
    (("reason", "clone-in-place", ""), NEVER_FULL),
    (("reason", "no-room", ""), NEVER_FULL),
    (
        ("reason", "too-little", ""),
        "no simulated standby pauses for a parameter; the rules' tests and a scenario have it",
    ),
    (
        ("reason", "rolled-back", ""),
        "no random schedule rolls a disk back; `deadlines.rs` and scenarios do",
    ),
    (
        ("reason", "rewind-needs-consent", ""),
        "needs an undetected rollback, which loses commits; a scenario has it",
    ),
    (
        ("reason", "degraded", ""),
        "only reported, never decided on; the rule tests have it",
    ),
    (
        ("accepted", "SetDurability", ""),
        "only an earlier version writes it; the stored formats have it",
    ),
    (("rule", "standby-cluster", ""), NO_OTHER_CLUSTER),
    (("reason", "standby-leader", ""), NO_OTHER_CLUSTER),
    (("reason", "begins-on", ""), NO_OTHER_CLUSTER),
    (("reason", "steps-down", ""), NO_OTHER_CLUSTER),
    (("accepted", "LeadStandbys", ""), NO_OTHER_CLUSTER),
    (("accepted", "BeginOn", ""), NO_OTHER_CLUSTER),
    (
        ("accepted", "Restored", ""),
        "no simulated cluster comes from a snapshot; the rules' tests have it",
    ),
];

const NO_OTHER_CLUSTER: &str =
    "no simulated cluster follows another one; the rules' tests and a scenario have it";
const NEVER_WITHDRAWN: &str =
    "no simulated primary gives a proposal up; the search of the durability protocol does";
const BY_HAND: &str = "only a promotion by hand leads to it: a case, not a schedule";
const NEVER_HELD: &str =
    "no simulated standby is paused or delayed; rules and scenarios of real ones are";
const NEVER_CORRUPT: &str = "pages are damaged only in the schedules of `corruption.rs`";
const NEVER_FULL: &str = "no simulated disk is full; the rules' tests have it";
