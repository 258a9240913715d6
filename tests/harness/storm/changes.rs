//! Generates random settings changes, both valid and invalid.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng as _, RngExt as _};

/// The expected outcome of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedOutcome {
    /// Accepted.
    Accepted,
    /// Rejected without any effect.
    Rejected,
    /// Accepted, but PostgreSQL cannot start with it, so the operator has to revert it.
    Reverted,
}

/// One `clusterctl settings set` command.
#[derive(Clone, Debug)]
pub struct Change {
    /// The expected outcome.
    pub expected: ExpectedOutcome,
    /// The member that the change is limited to.
    pub member: Option<String>,
    /// `KEY=VALUE` arguments.
    pub assignments: Vec<String>,
}

/// Reloadable parameters that are verified at the end of a run.
pub const VERIFIED_PARAMETERS: [&str; 5] = [
    "work_mem",
    "random_page_cost",
    "log_min_duration_statement",
    "checkpoint_timeout",
    "max_standby_streaming_delay",
];

const INVALID: [&str; 15] = [
    "parameters.no_such=1",
    "parameters.work_mem=lots",
    "parameters.max_connections=-1",
    "parameters.fsync=off",
    "parameters.shared_preload_libraries=x",
    "primary.parameters.primary_conninfo=host=x",
    "sync_standbys=0",
    "sync_standbys=99",
    "mode=quorum",
    "zones.nobody=x",
    "colour=red",
    "probe_limit=10ms",
    "hba.30=host all all all no_such_method",
    "ident.10=clusterd bob postgres",
    "slots.clusterd_x=physical",
];

/// Generates a random change.
pub fn draw(rng: &mut StdRng, members: &[String]) -> Change {
    match rng.random_range(0..20) {
        0 => Change {
            expected: ExpectedOutcome::Reverted,
            member: None,
            assignments: vec!["parameters.shared_buffers=7TB".to_owned()],
        },
        1..=6 => invalid_change(rng, members),
        7..=10 => member_change(rng, members),
        _ => Change {
            expected: ExpectedOutcome::Accepted,
            member: None,
            assignments: valid_assignments(rng, members),
        },
    }
}

fn invalid_change(rng: &mut StdRng, members: &[String]) -> Change {
    let invalid = *INVALID.choose(rng).unwrap_or(&INVALID[0]);
    let mut assignments = vec![invalid.to_owned()];
    if rng.random_bool(0.5) {
        // Valid assignments in the same command must be rejected too.
        let good = valid_assignments(rng, members);
        let is_other =
            |assignment: &String| assignment.split('=').next() != invalid.split('=').next();
        assignments.extend(good.into_iter().filter(is_other));
    }
    Change {
        expected: ExpectedOutcome::Rejected,
        member: None,
        assignments,
    }
}

fn member_change(rng: &mut StdRng, members: &[String]) -> Change {
    let number = rng.random_range(1..64);
    let assignment = match rng.random_range(0..5) {
        0 => format!("parameters.work_mem={number}MB"),
        1 => "parameters.work_mem=".to_owned(),
        2 => format!("failover_priority={}", 1 + number % 3),
        // Not `noloadbalance`: the member would return 503 and be counted as not ready.
        3 => format!("clonefrom={}", number % 2 == 0),
        _ => "failover_priority=".to_owned(),
    };
    Change {
        expected: ExpectedOutcome::Accepted,
        member: members.choose(rng).cloned(),
        assignments: vec![assignment],
    }
}

fn valid_assignments(rng: &mut StdRng, members: &[String]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for _ in 0..rng.random_range(1..=3) {
        let one = valid_assignment(rng, members);
        let key = one.split('=').next().unwrap_or_default();
        if !found
            .iter()
            .any(|existing| existing.split('=').next() == Some(key))
        {
            found.push(one);
        }
    }
    found
}

fn valid_assignment(rng: &mut StdRng, members: &[String]) -> String {
    let number = rng.random_range(1..60_u32);
    let member = members.choose(rng).cloned().unwrap_or_default();
    match rng.random_range(0..15) {
        0 => format!("parameters.work_mem={number}MB"),
        1 => "parameters.work_mem=".to_owned(),
        2 => format!("parameters.random_page_cost={}", 1 + number % 4),
        3 => format!("parameters.log_min_duration_statement={}ms", 1001 + number),
        4 => format!(
            "primary.parameters.checkpoint_timeout={}min",
            5 + number % 20
        ),
        5 => format!("standby.parameters.max_standby_streaming_delay={number}s"),
        6 => format!("parameters.max_connections={}", 110 + number),
        7 => format!("parameters.shared_buffers={}MB", 32 + number),
        8 => format!("sync_standbys={}", 1 + rng.next_u32() % 2),
        9 => format!("seal_timeout={}s", 1 + number % 3),
        10 => format!("zones.{member}=zone{}", number % 3),
        11 => format!("standby.hba.{number}=host all nobody_{number} all reject"),
        12 => format!("slots.receiver_{}=physical", number % 3),
        13 => format!("slots.receiver_{}=", number % 3),
        _ => format!("zones.{member}="),
    }
}
