//! The oracle for the verdict: `status` and the health checks must agree with what new clients get,
//! in both directions.

mod expectation;
mod history;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Finding, Verdict};
use expectation::{Got, Seen, expected};

pub use history::{Attempt, CHECKS, Check, Claim, History, Question, Service};

/// How long an answer may be wrong: 5 s for a member to notice, and 5 s for its report to spread
/// on a busy machine.
const GRACE: Duration = Duration::from_secs(10);
/// A read is current if it has every row that was acknowledged this long before its login.
/// Synchronous replication does not wait for replay.
const REPLAY: Duration = Duration::from_secs(2);

/// The manual promises that readers stay connected through an outage of this length.
const BLIP: Duration = Duration::from_secs(8);

/// Consecutive wrong answers of one member to one question.
struct Streak<'a> {
    first: &'a Claim,
    last: &'a Claim,
}

impl Streak<'_> {
    fn length(&self) -> Duration {
        self.last.at - self.first.at
    }
}

/// An attempt, and what it amounts to.
type Judged<'a> = (&'a Attempt, Got);

/// Reports the answers that contradict the clients for longer than [`GRACE`] without a break.
pub fn check(history: &History) -> Verdict {
    let attempts = judge_attempts(history);
    let streaks = streaks(history, &attempts);
    let longest = streaks.iter().map(Streak::length).max().unwrap_or_default();
    let summary = format!(
        "{} logins, {} answers, wrong for at most {longest:.1?}",
        history.attempts.len(),
        history.claims.len()
    );
    let mut verdict = Verdict::new("verdict", summary);
    let mut groups: BTreeMap<(usize, bool), Vec<&Streak>> = BTreeMap::new();
    for streak in streaks.iter().filter(|streak| streak.length() > GRACE) {
        let key = (streak.first.member, streak.first.is_yes);
        groups.entry(key).or_default().push(streak);
    }
    let findings = groups.values().map(|it| finding(history, &attempts, it));
    verdict.violations.extend(findings);
    for (member, name) in history.members.iter().enumerate() {
        let is_asked = history.claims.iter().any(|claim| claim.member == member);
        if attempts[member].is_empty() || !is_asked {
            verdict.unknown.push(format!("{name} was not probed"));
        }
    }
    verdict
}

/// Each member's attempts, in order.
fn judge_attempts(history: &History) -> Vec<Vec<Judged<'_>>> {
    let mut judged = vec![Vec::new(); history.members.len()];
    for attempt in &history.attempts {
        let is_stale = |newest: u64| {
            let mut commits = history.commits();
            commits.any(|(row, at)| row > newest && at + REPLAY <= attempt.time.start)
        };
        let got = match attempt.service {
            Service::Refused(_) => Got::Nothing,
            Service::DatabaseRefused(_) => Got::OtherDatabase,
            Service::Primary { commit: Ok(_), .. } => Got::Commit,
            Service::Primary { newest, .. } | Service::Standby { newest } if is_stale(newest) => {
                Got::StaleRead
            }
            Service::Primary { .. } => Got::PrimaryRead,
            Service::Standby { .. } => Got::StandbyRead,
        };
        judged[attempt.member].push((attempt, got));
    }
    judged
}

/// Each member's latest attempt at the time `at`, once all have one.
fn latest<'a>(attempts: &[Vec<Judged<'a>>], at: Duration) -> Option<Vec<Judged<'a>>> {
    let of_member = |own: &Vec<Judged<'a>>| {
        let ended = own.partition_point(|(attempt, _)| attempt.time.end <= at);
        own[..ended].last().copied()
    };
    attempts.iter().map(of_member).collect()
}

fn is_wrong(history: &History, attempts: &[Vec<Judged>], claim: &Claim) -> bool {
    let seen = |(attempt, got): Judged| {
        let mut partitions = history.partitions.iter();
        let partition =
            partitions.find(|(it, time)| *it == attempt.member && time.contains(&claim.at));
        Seen {
            got,
            is_cut_off: partition.is_some(),
            is_lost: partition.is_some_and(|(_, time)| claim.at > time.start + BLIP),
        }
    };
    latest(attempts, claim.at).is_some_and(|latest| {
        let all: Vec<Seen> = latest.into_iter().map(seen).collect();
        expected(claim.question, claim.member, &all) == Some(!claim.is_yes)
    })
}

fn streaks<'a>(history: &'a History, attempts: &[Vec<Judged>]) -> Vec<Streak<'a>> {
    let mut open: BTreeMap<(usize, Question), Streak> = BTreeMap::new();
    let mut ended = Vec::new();
    for claim in &history.claims {
        let key = (claim.member, claim.question);
        if is_wrong(history, attempts, claim) {
            let (first, last) = (claim, claim);
            open.entry(key).or_insert(Streak { first, last }).last = claim;
        } else {
            ended.extend(open.remove(&key));
        }
    }
    ended.extend(open.into_values());
    ended
}

/// Describes one member's streaks with the same answer.
fn finding(history: &History, attempts: &[Vec<Judged>], streaks: &[&Streak]) -> Finding {
    let Streak { first, last } = streaks[0];
    let name = &history.members[first.member];
    let anomaly = match first.is_yes {
        true => format!("{name} promises what clients do not get"),
        false => format!("{name} denies what clients get"),
    };
    let answers = streaks.iter().map(|streak| {
        let question = history.describe(streak.first.question);
        let (from, length, text) = (streak.first.at, streak.length(), &streak.last.text);
        format!("{question}: from {from:.1?} for {length:.1?}: {text}")
    });
    let middle = first.at + (last.at - first.at) / 2;
    let clients = latest(attempts, middle).into_iter().flatten();
    let clients = clients.map(|(attempt, got)| {
        let (name, service) = (&history.members[attempt.member], &attempt.service);
        let stale = match got {
            Got::StaleRead => ", without acknowledged rows",
            _ => "",
        };
        format!("at {middle:.1?}, clients of {name} {service}{stale}")
    });
    Finding::new(&anomaly, answers.chain(clients))
}
