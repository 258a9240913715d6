//! Checks monotonic reads on each member.
//!
//! Within a session, neither the value nor the LSN decreases. No read returns a value that was not
//! yet written. While no fault is active, no read is staler than the bound.

use std::collections::HashMap;
use std::time::Duration;

use crate::history::{Edn, Kind, Operation};

use super::verdict::Verdict;

/// The staleness bound and the periods in which it applies.
#[derive(Clone, Debug)]
pub struct Staleness {
    /// How long a standby may lack an acknowledged write.
    pub bound: Duration,
    /// The start and end of each fault-free period, in nanoseconds.
    pub fault_free: Vec<(u64, u64)>,
}

impl Staleness {
    /// Applies `bound` before the first fault and after the recovery.
    pub fn outside(bound: Duration, first: Duration, recovered: Duration) -> Self {
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let fault_free = vec![(0, nanoseconds(first)), (nanoseconds(recovered), u64::MAX)];
        Self { bound, fault_free }
    }
}

/// A successful read and its result.
struct ParsedRead<'a> {
    read: &'a Operation,
    value: i64,
    lsn: i64,
    is_standby: bool,
    completed: u64,
}

/// Checks all reads. In `async` mode an acknowledged write may be lost for good, so the caller must
/// allow for the resulting staleness.
pub fn check(operations: &[Operation], staleness: &Staleness) -> Verdict {
    let reads: Vec<ParsedRead> = operations.iter().filter_map(parse_read).collect();
    let mut verdict = Verdict::new("monotonic", String::new());
    let mut sessions: HashMap<(i64, Option<i64>), &ParsedRead> = HashMap::new();
    for seen in &reads {
        let session = seen.read.get("session").and_then(Edn::integer);
        let before = sessions.insert((seen.read.process, session), seen);
        let pair = |before: &ParsedRead| vec![before.read.describe(), seen.read.describe()];
        let is_final = seen.read.get("final").is_some();
        if let Some(before) = before.filter(|_| !is_final) {
            if seen.value < before.value {
                verdict.add_violation("value-went-back", pair(before));
            }
            // A promotion switches the reported position from the replay LSN to the flush LSN.
            if seen.lsn < before.lsn && seen.is_standby == before.is_standby {
                verdict.add_violation("position-went-back", pair(before));
            }
        }
    }
    let writes: Vec<&Operation> = operations.iter().filter(|op| op.f == "write").collect();
    for seen in &reads {
        let sent = writes.iter().filter(|op| op.invoked < seen.completed);
        let highest = sent.filter_map(|op| op.value.integer()).max().unwrap_or(0);
        if seen.value > highest {
            let evidence = vec![
                seen.read.describe(),
                format!("the highest value written was {highest}"),
            ];
            verdict.add_violation("never-written", evidence);
        }
    }
    let mut worst = 0;
    for seen in &reads {
        let Some((since, write)) = oldest_missing_write(seen, &writes) else {
            continue;
        };
        worst = worst.max(since);
        let (from, to) = (seen.read.invoked.saturating_sub(since), seen.completed);
        let is_fault_free = staleness
            .fault_free
            .iter()
            .any(|period| period.0 <= from && to <= period.1);
        if is_fault_free && Duration::from_nanos(since) > staleness.bound {
            let evidence = vec![write.describe(), seen.read.describe()];
            verdict.add_violation("staler-than-bound", evidence);
        }
    }
    verdict.summary = format!(
        "{} reads in {} sessions; maximum staleness {} ms, including during faults",
        reads.len(),
        sessions.len(),
        worst / 1_000_000
    );
    verdict
}

/// Returns the oldest acknowledged write that the read lacks, and its age when the read began.
fn oldest_missing_write<'a>(
    seen: &ParsedRead,
    writes: &[&'a Operation],
) -> Option<(u64, &'a Operation)> {
    let is_missing = |op: &&&Operation| {
        op.kind == Kind::Ok && op.value.integer().is_some_and(|value| value > seen.value)
    };
    let missing = writes.iter().filter(is_missing);
    let since = missing.filter_map(|op| {
        let since = seen.read.invoked.checked_sub(op.completed?)?;
        Some((since, *op))
    });
    since.max_by_key(|(since, _)| *since)
}

fn parse_read(read: &Operation) -> Option<ParsedRead<'_>> {
    if read.f != "read" || read.kind != Kind::Ok {
        return None;
    }
    Some(ParsedRead {
        read,
        value: read.value.get("v")?.integer()?,
        lsn: read.value.get("lsn")?.integer()?,
        is_standby: read.value.get("standby") == Some(&Edn::Bool(true)),
        completed: read.completed?,
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::history;
    use super::*;

    /// Checks a history with events 1 ms apart, no faults and a bound of 10 ms.
    fn anomalies(text: &str) -> Vec<String> {
        let staleness = Staleness {
            bound: Duration::from_millis(10),
            fault_free: vec![(0, u64::MAX)],
        };
        let found = check(&history(text), &staleness).violations;
        found.into_iter().map(|finding| finding.anomaly).collect()
    }

    fn read(process: i64, value: i64, lsn: i64) -> String {
        format!(
            "{process} invoke read nil / {process} ok read {{:v {value} :standby true :lsn {lsn}}} / "
        )
    }

    const WRITES: &str = "0 invoke write 1 / 0 ok write 1 / 0 invoke write 2 / 0 ok write 2 / ";

    #[test]
    fn monotonic_reads_pass_and_other_sessions_may_lag() {
        let text = WRITES.to_owned() + &read(1, 1, 10) + &read(2, 2, 20) + &read(1, 2, 20);
        assert!(anomalies(&text).is_empty());
    }

    #[test]
    fn backward_reads_and_unwritten_values_are_detected() {
        let back = WRITES.to_owned() + &read(1, 2, 20) + &read(1, 1, 20);
        assert_eq!(anomalies(&back), ["value-went-back"]);
        let position = WRITES.to_owned() + &read(1, 2, 20) + &read(1, 2, 19);
        assert_eq!(anomalies(&position), ["position-went-back"]);
        let future = read(1, 1, 10) + "0 invoke write 1 / 0 ok write 1";
        assert_eq!(anomalies(&future), ["never-written"]);
    }

    #[test]
    fn reads_staler_than_the_bound_are_detected() {
        let late = (0..6).fold(WRITES.to_owned(), |text, _| text + &read(1, 1, 10));
        assert_eq!(anomalies(&late), ["staler-than-bound"]);
    }
}
