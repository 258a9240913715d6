//! Kills the primary under load, and checks what the clients saw.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_host::clock::millis;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::layout::MEMBERS;
use super::progress;
use super::writers::{self, Row, Writers};
use crate::output::Report;

/// The number of rows that each primary must acknowledge.
const ROWS_PER_PRIMARY: usize = 100;

/// The measurements of one failover.
pub struct Outcome {
    old_primary: &'static str,
    new_primary: &'static str,
    acknowledged: usize,
    missing: usize,
    outage: Duration,
    overlap: Option<Duration>,
}

/// Runs one failover, and brings the old primary back as a standby.
pub async fn run(cluster: &mut Cluster) -> Result<Outcome> {
    let create = async || writers::create_table(&cluster.layout, cluster.primary().await?).await;
    cluster.wait("the writers' table", create).await?;
    let writers = Writers::start(&cluster.layout);
    wait_for_rows(cluster, &writers, |_| true).await?;

    let old = cluster.wait_ready().await?;
    let (old_primary, count) = (MEMBERS[old], writers::COUNT);
    progress(&format!(
        "{count} writers are running. Killing every process of the primary, {old_primary}."
    ));
    let killed_at = Instant::now();
    cluster.kill(old)?;
    let is_new = |row: &Row| row.member != old && row.acknowledged > killed_at;
    let resumed = wait_for_rows(cluster, &writers, is_new).await?;
    let new_primary = MEMBERS[resumed.member];

    progress(&format!(
        "{new_primary} is the primary and accepts writes. Restarting {old_primary}."
    ));
    let restarted_at = Instant::now();
    cluster.start().await?;
    let seconds = restarted_at.elapsed().as_secs_f64();
    progress(&format!("{old_primary} has rejoined after {seconds:.1} s."));

    let rows = writers.stop().await;
    let read = async || writers::stored_ids(&cluster.layout, cluster.primary().await?).await;
    let stored = cluster.wait("the primary's rows", read).await?;
    Ok(Outcome {
        old_primary,
        new_primary,
        acknowledged: rows.len(),
        missing: rows.iter().filter(|row| !stored.contains(&row.id)).count(),
        outage: longest_gap(&rows, killed_at, resumed.acknowledged),
        overlap: overlap(&rows),
    })
}

/// Waits until enough rows match `counts`, and returns the first one.
async fn wait_for_rows(
    cluster: &Cluster,
    writers: &Writers,
    counts: impl Fn(&Row) -> bool,
) -> Result<Row> {
    let check = async || -> Result<Row> {
        let rows: Vec<Row> = writers.rows().into_iter().filter(&counts).collect();
        let count = rows.len();
        ensure!(count >= ROWS_PER_PRIMARY, "{count} rows were acknowledged");
        Ok(rows[0])
    };
    cluster.wait("writes to succeed", check).await
}

/// The longest time between `from` and `to` without an acknowledgement.
fn longest_gap(rows: &[Row], from: Instant, to: Instant) -> Duration {
    let times = rows.iter().map(|row| row.acknowledged);
    let (mut last, mut longest) = (from, Duration::ZERO);
    for time in times.filter(|time| (from..to).contains(time)).chain([to]) {
        longest = longest.max(time - last);
        last = time;
    }
    longest
}

/// For how long a primary acknowledged commits after its successor had begun to, if it did at all.
fn overlap(rows: &[Row]) -> Option<Duration> {
    // Two primaries can have the same timeline number, so the member is part of the key.
    let mut periods = BTreeMap::new();
    for row in rows {
        let period = periods.entry((row.timeline, row.member));
        period.or_insert((row.acknowledged, row.acknowledged)).1 = row.acknowledged;
    }
    let periods: Vec<(Instant, Instant)> = periods.into_values().collect();
    let overlaps = periods.windows(2).filter(|pair| pair[0].1 > pair[1].0);
    overlaps.map(|pair| pair[0].1 - pair[1].0).max()
}

impl Outcome {
    /// The guarantee that the failover broke, if any.
    pub fn violation(&self) -> Option<&'static str> {
        if self.missing > 0 {
            return Some("the failover lost acknowledged rows");
        }
        self.overlap
            .map(|_| "two primaries acknowledged commits at the same time")
    }

    pub fn report(&self) -> Report {
        let overlap_ms = self.overlap.unwrap_or_default().as_micros().div_ceil(1000);
        let text = format!(
            "Failover:                       {} -> {}\n\
             Rows acknowledged:              {}\n\
             Write outage:                   {:.2} s\n\
             Acknowledged rows missing:      {} (mode sync)\n\
             Two primaries acknowledged for: {overlap_ms} ms",
            self.old_primary,
            self.new_primary,
            self.acknowledged,
            self.outage.as_secs_f64(),
            self.missing,
        );
        let mut report = Report::single("text", &text);
        report.data = serde_json::json!({
            "text": text,
            "old_primary": self.old_primary,
            "new_primary": self.new_primary,
            "acknowledged_rows": self.acknowledged,
            "missing_rows": self.missing,
            "outage_ms": millis(self.outage),
            "two_primaries_ms": u64::try_from(overlap_ms).unwrap_or(u64::MAX),
        });
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn rows(start: Instant, commits: &[(usize, u32, u64)]) -> Vec<Row> {
        let row = |&(member, timeline, at): &(usize, u32, u64)| Row {
            id: 0,
            member,
            timeline,
            acknowledged: start + ms(at),
        };
        commits.iter().map(row).collect()
    }

    #[test]
    fn the_outage_is_the_longest_gap_after_the_kill() {
        let start = Instant::now();
        let rows = rows(
            start,
            &[(0, 1, 0), (0, 1, 5000), (1, 2, 8000), (1, 2, 20_000)],
        );
        let outage = longest_gap(&rows, start + ms(4990), start + ms(8000));
        assert_eq!(outage, ms(3000));
        assert_eq!(overlap(&rows), None);
    }

    #[test]
    fn a_late_commit_of_the_old_primary_is_an_overlap() {
        for timeline in [1, 2] {
            let rows = rows(
                Instant::now(),
                &[(0, 1, 0), (1, timeline, 100), (0, 1, 130)],
            );
            assert_eq!(overlap(&rows), Some(ms(30)));
        }
    }

    #[test]
    fn a_lost_row_or_an_overlap_fails_the_demo() {
        let outcome = |missing, overlap| Outcome {
            old_primary: "db1",
            new_primary: "db2",
            acknowledged: 200,
            missing,
            outage: ms(3000),
            overlap,
        };
        assert_eq!(outcome(0, None).violation(), None);
        assert!(outcome(1, None).violation().is_some());
        assert!(outcome(0, Some(ms(1))).violation().is_some());
    }
}
