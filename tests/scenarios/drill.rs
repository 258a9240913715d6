//! The test procedure that most scenarios share: run writers, inject a fault, wait for the
//! failover, repair, and compare the acknowledged rows with the stored ones.

use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::{Silence, clock, require_no_overlap_despite};
use cluster_tests::{Cluster, History, WAIT_TIMEOUT, Writers, wait_until};

/// Length of a lease in preset `lan`.
pub const LEASE: Duration = Duration::from_secs(3);

/// Longest accepted write outage. It is several times the target because scenarios run on busy
/// machines and test behavior; the benchmark measures speed.
pub const LONGEST_OUTAGE: Duration = Duration::from_secs(15);

/// Longest accepted outage without a failover: shorter than any failover after a lease expiry. On
/// an idle machine it is far less.
pub const NO_FAILOVER: Duration = LEASE;

/// Pause between rows. Four writers still measure an outage to a few milliseconds, and leave the
/// CPUs to the cluster.
const PAUSE: Duration = Duration::from_millis(15);

/// Writers running against a healthy cluster.
pub struct Drill {
    /// The primary before the fault.
    pub primary: usize,
    following: Writers,
    /// One writer pinned to each member, whatever its role.
    canaries: Vec<Writers>,
    began: Duration,
    /// Set if the primary was replaced while its host was frozen.
    freeze: OnceLock<Silence>,
}

impl Drill {
    /// Starts the writers, including the pinned ones, and waits until they write.
    pub fn begin(cluster: &Cluster) -> Result<Self> {
        let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
        Self::begin_on(cluster, primary)
    }

    /// Like [`Drill::begin`], once `confirmations` of at least `standbys` standbys acknowledge each
    /// commit.
    pub fn begin_confirmed(cluster: &Cluster, confirmations: u32, standbys: usize) -> Result<Self> {
        // A standby that is not needed joins the sync quorum only after 30 seconds.
        let primary = cluster.wait_stable_quorum(confirmations, standbys, 2 * WAIT_TIMEOUT)?;
        Self::begin_on(cluster, primary)
    }

    fn begin_on(cluster: &Cluster, primary: usize) -> Result<Self> {
        cluster.make_table()?;
        let mut options = cluster.writer_options(4);
        options.pause = PAUSE;
        let following = cluster.writers(&options);
        let databases =
            (0..cluster.members.len()).filter(|index| !cluster.members[*index].is_witness);
        let canaries = databases.map(|member| cluster.canary(member)).collect();
        wait_until(
            "the writers are writing",
            WAIT_TIMEOUT,
            || match following.count() {
                rows if rows >= 100 => Ok(()),
                rows => Err(format!("{rows} rows")),
            },
        )?;
        Ok(Self {
            primary,
            following,
            canaries,
            began: clock(),
            freeze: OnceLock::new(),
        })
    }

    /// Waits until the writers use another primary, and returns it.
    pub fn wait_takeover(&self, cluster: &Cluster) -> Result<usize> {
        let new = cluster.wait_other_primary(self.primary, WAIT_TIMEOUT)?;
        let address = cluster.members[new].host.address.clone();
        wait_until("writers found the new primary", WAIT_TIMEOUT, || match self
            .following
            .newest_after(self.began)
        {
            Some(row) if row.server == address => Ok(()),
            newest => Err(format!("{newest:?}")),
        })?;
        let old = &cluster.members[self.primary].host;
        if old.is_frozen() {
            self.freeze.get_or_init(|| Silence {
                server: old.address.clone(),
                from: clock(),
                to: clock(),
            });
        }
        Ok(new)
    }

    /// Waits until a row is acknowledged after `since`.
    pub fn wait_writing(&self, since: Duration) -> Result<()> {
        wait_until("the writers resume", WAIT_TIMEOUT, || {
            self.following
                .newest_after(since)
                .map(drop)
                .ok_or_else(|| "no row since".to_owned())
        })
    }

    /// Rows acknowledged so far.
    pub fn count(&self) -> usize {
        self.following.count()
    }

    /// Longest time without an acknowledged row since `from`.
    pub fn outage_since(&self, from: Duration) -> Duration {
        self.following.so_far().outage(from, clock())
    }

    /// Like [`Drill::end`], and also checks that all members are equal and have every acknowledged
    /// row.
    pub fn end_complete(self, cluster: &Cluster) -> Result<(History, Duration)> {
        let (history, outage) = self.end(cluster)?;
        cluster.require_complete(&history)?;
        Ok((history, outage))
    }

    /// Stops the writers once the cluster is healthy, and checks the invariants: never two
    /// primaries at once, and no row of the newest epoch is missing. Also returns the longest
    /// outage.
    pub fn end(self, cluster: &Cluster) -> Result<(History, Duration)> {
        let now = clock();
        self.wait_writing(now)?;
        let until = clock();
        let mut history = self.following.stop();
        let outage = history.outage(self.began, until);
        for group in self.canaries {
            history.merge(group.stop());
        }
        require_no_overlap_despite(&history, self.freeze.into_inner().as_slice())?;
        let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
        let missing = cluster.missing(primary, &history)?;
        let newest = history.timelines().into_iter().max().unwrap_or_default();
        let lost = missing.iter().find(|row| row.timeline == newest);
        ensure!(
            lost.is_none(),
            "a row acknowledged in this epoch is missing: {lost:?}"
        );
        eprintln!(
            "outage {outage:?}, {} rows acknowledged, {} of older epochs missing",
            history.rows.len(),
            missing.len()
        );
        Ok((history, outage))
    }
}
