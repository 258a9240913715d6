//! The coverage targets, and those that no schedule can reach. A campaign fails if these tables are
//! wrong.

use cluster_core::RULES;
use cluster_core::cluster::reason;

use crate::runner::labels::COMMANDS;
use crate::world::actions::NAMES;

/// Kind, name and, for a transition, the target state.
type Key = (&'static str, &'static str, &'static str);

/// The coverage targets of one kind.
pub struct Group {
    pub title: &'static str,
    pub kind: &'static str,
    /// Minimum coverage of the reachable targets in a CI-sized campaign, in percent.
    pub min_percent: u64,
    /// The list is exhaustive: any other key of this kind is an error.
    pub is_exhaustive: bool,
    pub all: fn() -> Vec<Key>,
}

/// All groups, in report order.
pub const GROUPS: &[Group] = &[
    Group {
        title: "rules of the leader",
        kind: "rule",
        min_percent: 95,
        is_exhaustive: true,
        all: || {
            let names = RULES.iter().map(|rule| ("rule", rule.name, ""));
            names.chain([("rule", "steady", "")]).collect()
        },
    },
    Group {
        title: "reasons",
        kind: "reason",
        min_percent: 95,
        is_exhaustive: true,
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
        min_percent: 95,
        is_exhaustive: true,
        all: || NAMES.iter().map(|name| ("action", *name, "")).collect(),
    },
    Group {
        title: "commands accepted",
        kind: "accepted",
        min_percent: 95,
        is_exhaustive: true,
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
        // The leader decides on the committed state, so only races cause rejections.
        min_percent: 0,
        is_exhaustive: true,
        all: || {
            COMMANDS
                .iter()
                .map(|name| ("rejected", *name, ""))
                .collect()
        },
    },
    Group {
        title: "stages of an epoch",
        kind: "epoch phase",
        min_percent: 95,
        is_exhaustive: true,
        all: || pairs("epoch phase", EPOCH),
    },
    Group {
        title: "steps of a request",
        kind: "request",
        min_percent: 95,
        is_exhaustive: true,
        all: || pairs("request", REQUEST),
    },
    Group {
        title: "PostgreSQL states",
        kind: "postgres",
        min_percent: 95,
        is_exhaustive: false,
        all: || pairs("postgres", POSTGRES),
    },
    Group {
        title: "hazards",
        kind: "hazard",
        min_percent: 95,
        is_exhaustive: true,
        all: || {
            HAZARDS
                .iter()
                .map(|(code, _)| ("hazard", *code, ""))
                .collect()
        },
    },
];

/// Each state with its possible successors.
type Transitions = &'static [(&'static str, &'static [&'static str])];

fn pairs(kind: &'static str, transitions: Transitions) -> Vec<Key> {
    let each = transitions.iter();
    each.flat_map(|(from, all)| all.iter().map(move |to| (kind, *from, *to)))
        .collect()
}

/// Transitions of the newest epoch between two log entries.
const EPOCH: Transitions = &[
    ("none", &["granted"]),
    ("granted", &["promoted", "revoked", "released"]),
    ("promoted", &["activated", "revoked", "released"]),
    ("activated", &["revoked", "released"]),
    ("revoked", &["released", "granted"]),
    ("released", &["granted"]),
];

/// Transitions of a request between two log entries.
const REQUEST: Transitions = &[
    ("none", &["accepted"]),
    ("accepted", &["drain", "moving", "rolling", "ended"]),
    ("drain", &["moving", "ended"]),
    ("moving", &["ended"]),
    ("rolling", &["ended"]),
];

/// Transitions of a server's status between two decisions of its daemon.
const POSTGRES: Transitions = &[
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

/// The hazards that the simulation can express: each code with the counter that shows that it
/// occurred.
pub const HAZARDS: &[(&str, Key)] = &[
    ("A1", ("world", "asynchronous failover lost WAL", "")),
    ("A2", ("reason", "missing-members", "")),
    ("A3", ("world", "granted during a sync quorum change", "")),
    ("A6", ("fault", "wait cancelled", "")),
    ("A14", ("world", "cloned", "")),
    ("A16", ("world", "sync quorum set in an ended epoch", "")),
    ("A22", ("change", "zones", "")),
    (
        "A23",
        ("world", "acknowledged under mixed sync quorums", ""),
    ),
    ("B1", ("world", "received WAL while detaching", "")),
    ("B5", ("reason", "reading-wal", "")),
    ("B6", ("world", "an abandoned timeline had more WAL", "")),
    ("B7", ("reason", "drain", "")),
    ("B10", ("reason", "fast-forward", "")),
    ("B13", ("world", "leader changed during a failover", "")),
    ("B14", ("epoch phase", "promoted", "revoked")),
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
    ("L2", ("fault", "parameter refused", "")),
];

/// The targets that no schedule can reach, with the reason.
pub const UNREACHABLE: &[(Key, &str)] = &[
    (("reason", "waiting-for-member", ""), "no rule returns it"),
    (("reason", "rule-withdrawn", ""), NEVER_WITHDRAWN),
    (("accepted", "Withdraw", ""), NEVER_WITHDRAWN),
    (("rule", "corruption", ""), NEVER_CORRUPT),
    (("reason", "data-corrupt", ""), NEVER_CORRUPT),
    (("reason", "repair-corruption", ""), NEVER_CORRUPT),
    (("reason", "corruption-cleared", ""), NEVER_CORRUPT),
    (("reason", "corrupt-source", ""), NEVER_CORRUPT),
    (
        ("reason", "volume-missing", ""),
        "volumes vanish only in the schedules of `volumes.rs`",
    ),
    (("accepted", "RequestScrub", ""), NEVER_CORRUPT),
    (("accepted", "RecordCorruption", ""), NEVER_CORRUPT),
    (("accepted", "ClearCorruption", ""), NEVER_CORRUPT),
    (
        ("accepted", "RecordPresence", ""),
        "only the daemon records it, and no rule reads it; covered by rule tests and a scenario",
    ),
    (
        ("accepted", "RecordOutage", ""),
        "only the daemon measures outages; covered by a scenario",
    ),
    (
        ("accepted", "RecordUnloggedReset", ""),
        "only the daemon looks for unlogged tables; covered by a scenario",
    ),
    (
        ("reason", "awaiting-restart", ""),
        "no simulated member leaves; covered by rule tests and a scenario",
    ),
    (("reason", "logins-fail", ""), LOGINS_WORK),
    (("rule", "broken-database", ""), LOGINS_WORK),
    (("reason", "broken-database", ""), LOGINS_WORK),
    (("reason", "strayed", ""), MANUAL_PROMOTION),
    (("action", "Quarantine", ""), MANUAL_PROMOTION),
    (("reason", "replay-everything", ""), NEVER_HELD),
    (("action", "ReplayEverything", ""), NEVER_HELD),
    (("reason", "clone-in-place", ""), NEVER_FULL),
    (("reason", "no-room", ""), NEVER_FULL),
    (
        ("reason", "too-little", ""),
        "no simulated standby pauses for a parameter; covered by rule tests and a scenario",
    ),
    (
        ("reason", "load-slots", ""),
        "no simulated server has logical slots; covered by scenarios",
    ),
    (
        ("reason", "rolled-back", ""),
        "no random schedule rolls back a disk; covered by `deadlines.rs` and scenarios",
    ),
    (
        ("reason", "rewind-needs-consent", ""),
        "needs an undetected rollback, which loses commits; covered by a scenario",
    ),
    (
        ("reason", "degraded", ""),
        "only reported, never decided on; covered by rule tests",
    ),
    (
        ("accepted", "SetDurability", ""),
        "only an earlier version writes it; covered by the stored format tests",
    ),
    (("rule", "standby-cluster", ""), NO_OTHER_CLUSTER),
    (("reason", "standby-leader", ""), NO_OTHER_CLUSTER),
    (("reason", "begins-on", ""), NO_OTHER_CLUSTER),
    (("reason", "steps-down", ""), NO_OTHER_CLUSTER),
    (("reason", "source-refused", ""), NO_OTHER_CLUSTER),
    (("reason", "keep-diverged", ""), NO_OTHER_CLUSTER),
    (("reason", "diverged-waits", ""), NO_OTHER_CLUSTER),
    (("reason", "diverged-from-source", ""), NO_OTHER_CLUSTER),
    (("action", "KeepDiverged", ""), NO_OTHER_CLUSTER),
    (("action", "StopForDemotion", ""), NO_OTHER_CLUSTER),
    (("accepted", "SetStandbyLeader", ""), NO_OTHER_CLUSTER),
    (("accepted", "SetFirstTimeline", ""), NO_OTHER_CLUSTER),
    (("rule", "site-term", ""), NO_OTHER_SITE),
    (("rule", "site-demotion", ""), NO_OTHER_SITE),
    (("rule", "handoff", ""), NO_OTHER_SITE),
    (("rule", "other-site", ""), NO_OTHER_SITE),
    (("reason", "site-updated", ""), NO_OTHER_SITE),
    (("reason", "site-demotion", ""), NO_OTHER_SITE),
    (("reason", "site-demotion-aborted", ""), NO_OTHER_SITE),
    (("reason", "site-promotion", ""), NO_OTHER_SITE),
    (("reason", "site-offer-refused", ""), NO_OTHER_SITE),
    (("reason", "site-superseded", ""), NO_OTHER_SITE),
    (("reason", "site-fencing", ""), NO_OTHER_SITE),
    (("reason", "site-unconfirmed", ""), NO_OTHER_SITE),
    (("reason", "site-lacks-wal", ""), NO_OTHER_SITE),
    (("reason", "site-offer-in-doubt", ""), NO_OTHER_SITE),
    (("reason", "handoff", ""), NO_OTHER_SITE),
    (("accepted", "Site", ""), NO_OTHER_SITE),
    (("rule", "drills", ""), NO_DRILLS),
    (("reason", "drill-due", ""), NO_DRILLS),
    (("reason", "drill-waits", ""), NO_DRILLS),
    (("reason", "drill-skipped", ""), NO_DRILLS),
    (("reason", "drill-aborted", ""), NO_DRILLS),
    (("accepted", "Drill", ""), NO_DRILLS),
    (("rule", "stop", ""), NEVER_STOPPED),
    (("reason", "cluster-stopping", ""), NEVER_STOPPED),
    (("reason", "cluster-stopped", ""), NEVER_STOPPED),
    (("action", "StopStandby", ""), NEVER_STOPPED),
    (("accepted", "Shutdown", ""), NEVER_STOPPED),
    (("rule", "upgrade", ""), NO_UPGRADES),
    (("reason", "upgrade-advances", ""), NO_UPGRADES),
    (("reason", "upgrade-waits", ""), NO_UPGRADES),
    (("reason", "upgrade-fails", ""), NO_UPGRADES),
    (("reason", "upgrade-step", ""), NO_UPGRADES),
    (("action", "Upgrade", ""), NO_UPGRADES),
    (("accepted", "Upgrade", ""), NO_UPGRADES),
    (
        ("accepted", "Security", ""),
        "only the daemon proposes it; covered by unit tests and scenarios",
    ),
    (
        ("accepted", "Restored", ""),
        "no simulated cluster is restored from a snapshot; covered by rule tests",
    ),
];

const NO_OTHER_CLUSTER: &str =
    "needs a standby cluster; covered by the simulation in `sites` and by rule tests";
const NO_OTHER_SITE: &str = "needs a second site; covered by the simulation in `sites`";
const NEVER_WITHDRAWN: &str =
    "no simulated primary withdraws a proposal; covered by the durability search";
const MANUAL_PROMOTION: &str = "needs a manual promotion; covered by a recorded case";
const NEVER_HELD: &str =
    "no simulated standby is paused or delayed; covered by rule tests and scenarios";
const LOGINS_WORK: &str = "logins fail only in the schedules of `impaired.rs`";
const NEVER_CORRUPT: &str = "pages are damaged only in the schedules of `corruption.rs`";
const NO_DRILLS: &str = "drills run only in the schedules of `drills.rs`";
const NO_UPGRADES: &str = "upgrades run only in the schedules of `upgrades.rs`";
const NEVER_STOPPED: &str = "the cluster is stopped only in the schedules of `shutdown.rs`";
const NEVER_FULL: &str = "no simulated disk is full; covered by rule tests";
