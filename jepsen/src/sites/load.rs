//! The writers of a site campaign, and the checks of their history.
//!
//! Some writers follow the primary across all servers. One more per server attempts a write every
//! 20 ms, to detect split-brain.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::{Row, clock};
use cluster_tests::{Cluster, History, WAIT_TIMEOUT, Writers, wait_until};

use crate::checker;

/// The number of writers that follow the primary.
const FOLLOWING: u32 = 2;
/// The ID of the first writer that stays on one server.
const FIRST_PINNED: u32 = 1000;
/// A digest of all rows, including their random marks.
const DIGEST: &str = "SELECT count(*) || ' ' || sum(hashtext(mark::text)) FROM written";

/// The running writers.
pub struct Load {
    following: Writers,
    pinned: Vec<Writers>,
    /// The acknowledged rows that earlier rounds were allowed to lose.
    lost: BTreeSet<(u32, i64)>,
}

/// Whether a member of `cluster` acknowledged the row.
pub fn is_from(cluster: &Cluster, row: &Row) -> bool {
    let mut members = cluster.members.iter();
    members.any(|member| member.host.address == row.server)
}

impl Load {
    /// Creates the table on `active`, and starts writers for its servers and those of `passive`.
    pub fn start(active: &Cluster, passive: Option<&Cluster>) -> Result<Load> {
        active.make_table()?;
        let mut options = active.writer_options(FOLLOWING);
        if let Some(passive) = passive {
            options.servers.extend(passive.writer_options(0).servers);
        }
        options.pause = Duration::from_millis(10);
        let following = active.writers(&options);
        (options.writers, options.stays_on_standby) = (1, true);
        options.pause = Duration::from_millis(20);
        options.statement_timeout = Duration::from_secs(120);
        let mut pinned = Vec::new();
        for (id, server) in (FIRST_PINNED..).zip(options.servers.clone()) {
            (options.first, options.servers) = (id, vec![server]);
            pinned.push(active.writers(&options));
        }
        Ok(Load {
            following,
            pinned,
            lost: BTreeSet::new(),
        })
    }

    /// Everything that the writers have recorded so far.
    pub fn history(&self) -> History {
        let mut history = self.following.so_far();
        for writers in &self.pinned {
            history.merge(writers.so_far());
        }
        history
    }

    /// Waits until a member of `cluster` acknowledges a row that is sent from now on.
    pub fn wait_for_write(&self, cluster: &Cluster) -> Result<Row> {
        let since = clock();
        wait_until("a write at the active site", WAIT_TIMEOUT, || {
            match self.following.newest_after(since) {
                Some(row) if row.invoked > since && is_from(cluster, &row) => Ok(row),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// Waits until every member of `follower` has a new row from `source`, and returns that row.
    pub fn wait_replicated(&self, source: &Cluster, follower: &Cluster) -> Result<Row> {
        let row = self.wait_for_write(source)?;
        let (writer, number) = (row.writer, row.number);
        let query = format!("SELECT 1 FROM written WHERE (writer, number) = ({writer}, {number})");
        for member in 0..follower.members.len() {
            wait_until("a replicated row", 2 * WAIT_TIMEOUT, || {
                match follower.sql(member, &query) {
                    Ok(found) if !found.is_empty() => Ok(()),
                    other => Err(format!("{other:?}\n{}", follower.describe())),
                }
            })?;
        }
        Ok(row)
    }

    /// Fails if a member of `cluster` that `is_replaced` has acknowledged a row sent after `since`.
    pub fn require_silent(
        &self,
        cluster: &Cluster,
        is_replaced: impl Fn(usize) -> bool,
        since: Duration,
    ) -> Result<()> {
        let groups = self.pinned.iter().chain([&self.following]);
        for row in groups.filter_map(|writers| writers.newest_after(since)) {
            let mut members = cluster.members.iter();
            let member = members.position(|member| member.host.address == row.server);
            ensure!(
                row.invoked <= since || !member.is_some_and(&is_replaced),
                "a replaced server accepted a write: {row:?}"
            );
        }
        Ok(())
    }

    /// The rows of `history` that a member lacks, except those lost in earlier rounds.
    pub fn missing(&self, cluster: &Cluster, member: usize, history: &History) -> Result<Vec<Row>> {
        let mut missing = cluster.missing(member, history)?;
        missing.retain(|row| !self.lost.contains(&(row.writer, row.number)));
        Ok(missing)
    }

    /// Checks that no primaries have overlapped, and that the primary of `cluster` has every
    /// acknowledged row except those that it `may_lose`. Returns the number of newly lost rows.
    pub fn verify(&mut self, cluster: &Cluster, may_lose: impl Fn(&Row) -> bool) -> Result<usize> {
        let history = self.history();
        let verdict = checker::check_epochs(&history);
        ensure!(verdict.is_good(), "{verdict}");
        let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
        let missing = self.missing(cluster, primary, &history)?;
        let forbidden: Vec<&Row> = missing.iter().filter(|row| !may_lose(row)).collect();
        ensure!(
            forbidden.is_empty(),
            "{} acknowledged rows are lost, beginning with {:?}",
            forbidden.len(),
            forbidden.first()
        );
        let keys = missing.iter().map(|row| (row.writer, row.number));
        self.lost.extend(keys);
        Ok(missing.len())
    }

    /// Stops the writers, repeats the checks, and requires identical rows on all servers. Returns a
    /// summary.
    pub fn finish(mut self, active: &Cluster, passive: Option<&Cluster>) -> Result<String> {
        self.verify(active, |_| false)?;
        let groups = self.pinned.into_iter().chain([self.following]);
        let rows: usize = groups.map(|writers| writers.stop().rows.len()).sum();
        wait_until("identical rows on all servers", WAIT_TIMEOUT, || {
            let mut digests = BTreeSet::new();
            for cluster in [active].into_iter().chain(passive) {
                for member in 0..cluster.members.len() {
                    let digest = cluster.sql(member, DIGEST);
                    digests.insert(digest.map_err(|error| format!("{error:#}"))?);
                }
            }
            let is_same = digests.len() == 1;
            is_same.then_some(()).ok_or(format!("{digests:?}"))
        })
        .context("the final comparison")?;
        Ok(format!(
            "{rows} acknowledged rows; {} lost, none of them promised; no overlapping primaries",
            self.lost.len()
        ))
    }
}
