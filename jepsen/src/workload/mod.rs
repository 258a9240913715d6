//! Client workloads. The `set` writers always run, because they detect split-brain and measure
//! outages. The selected workloads run alongside them.

mod append;
mod bank;
mod bulk;
mod clients;
mod ddl;
mod monotonic;
mod register;
mod sequential;
mod set;
mod set_full;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use cluster_tests::clients::writer::Row;
use cluster_tests::{Cluster, History};

pub use append::Isolation;
pub use bank::{ACCOUNTS, BALANCE};
pub use bulk::BULK_ROWS;

use crate::history::Event;
use append::Append;
use bank::Bank;
use bulk::Bulk;
use clients::ClientGroup;
use ddl::Ddl;
use monotonic::{CounterReader, CounterWriter};
use register::Register;
use sequential::Chains;
use set::Set;
use set_full::SetFull;

/// The workloads to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum WorkloadKind {
    /// Only insert numbered rows.
    Set,
    /// Append to lists in transactions, at three isolation levels.
    Append,
    /// Read, write and compare-and-set single values.
    Register,
    /// Transfer money between accounts with a constant total.
    Bank,
    /// Increment a counter and read it on every member.
    Monotonic,
    /// Add to sets while reading them continuously.
    SetFull,
    /// Write ordered chains and read them in reverse on every member.
    Sequential,
    /// Add to sets and cancel the statements.
    Cancel,
    /// Create, alter and drop tables.
    Ddl,
    /// Run COPY, CREATE INDEX and VACUUM FULL, and write WAL records of many megabytes.
    Bulk,
    /// Run all workloads except `bulk`.
    All,
}

/// The options shared by all workloads.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadOptions {
    /// The random seed.
    pub seed: u64,
    /// The pause between a `set` writer's rows, and the minimum pause between other operations.
    pub pause: Duration,
    /// Whether some writers connect through HAProxy.
    pub has_router: bool,
}

/// The running workloads.
pub struct Workloads {
    set: Set,
    groups: Vec<ClientGroup>,
    bulk: Option<Arc<Bulk>>,
}

/// The histories of all workloads.
pub struct Recorded {
    /// The history of the `set` writers.
    pub set: History,
    /// The name and events of each workload.
    pub histories: Vec<(String, Vec<Event>)>,
}

impl Workloads {
    /// Creates the tables and starts the clients.
    ///
    /// # Errors
    /// There is no primary, or the tables could not be created.
    pub fn start(
        cluster: &Cluster,
        choice: WorkloadKind,
        options: WorkloadOptions,
    ) -> Result<Self> {
        let is_chosen = |kind: WorkloadKind| choice == kind || choice == WorkloadKind::All;
        let mut all: Vec<ClientGroup> = Vec::new();
        if is_chosen(WorkloadKind::Append) {
            for isolation in Isolation::ALL {
                let name = format!("append-{}", isolation.as_str());
                let work = Arc::new(Append::new(isolation));
                all.push(ClientGroup::start(cluster, &name, work, 3, options)?);
            }
        }
        if is_chosen(WorkloadKind::Register) {
            let work = Arc::new(Register::default());
            all.push(ClientGroup::start(cluster, "register", work, 4, options)?);
        }
        if is_chosen(WorkloadKind::Bank) {
            let mut group = ClientGroup::start(cluster, "bank", Arc::new(Bank), 3, options)?;
            group.add_on_each(cluster, Arc::new(bank::Totals), options);
            all.push(group);
        }
        if is_chosen(WorkloadKind::Monotonic) {
            let mut group = ClientGroup::start(
                cluster,
                "monotonic",
                Arc::new(CounterWriter::default()),
                1,
                options,
            )?;
            group.add_on_each(cluster, Arc::new(CounterReader), options);
            all.push(group);
        }
        if is_chosen(WorkloadKind::SetFull) {
            let work = Arc::new(SetFull::new());
            all.push(ClientGroup::start(cluster, "set-full", work, 3, options)?);
        }
        if is_chosen(WorkloadKind::Sequential) {
            let work = Arc::new(Chains::default());
            let reader = Arc::new(work.reader());
            let mut group = ClientGroup::start(cluster, "sequential", work, 2, options)?;
            group.add_on_each(cluster, reader, options);
            all.push(group);
        }
        if is_chosen(WorkloadKind::Cancel) {
            let work = Arc::new(SetFull::cancelled());
            all.push(ClientGroup::start(cluster, "cancel", work, 3, options)?);
        }
        if is_chosen(WorkloadKind::Ddl) {
            all.push(ClientGroup::start(
                cluster,
                "ddl",
                Arc::new(Ddl::default()),
                2,
                options,
            )?);
        }
        let bulk = (choice == WorkloadKind::Bulk).then(|| Arc::new(Bulk::new(cluster)));
        if let Some(bulk) = &bulk {
            all.push(ClientGroup::start(
                cluster,
                "bulk",
                bulk.clone(),
                1,
                options,
            )?);
        }
        let is_alone = all.is_empty() && cluster.profile().is_none();
        let set = Set::start(cluster, if is_alone { 8 } else { 3 }, options)?;
        Ok(Self {
            set,
            groups: all,
            bulk,
        })
    }

    /// The lowest number of successful operations among the workloads other than `set`.
    pub fn min_ok(&self) -> Option<usize> {
        self.groups.iter().map(ClientGroup::count_ok).min()
    }

    /// The number of rows acknowledged to the `set` writers that follow the primary.
    pub fn count(&self) -> usize {
        self.set.count()
    }

    /// The newest row acknowledged to such a writer after `since`.
    pub fn newest_after(&self, since: Duration) -> Option<Row> {
        self.set.newest_after(since)
    }

    /// The times of all such acknowledgements, in order.
    pub fn acknowledged_after(&self, since: Duration) -> Vec<Duration> {
        self.set.acknowledged_after(since)
    }

    /// Whether the bulk workload is running.
    pub fn has_bulk(&self) -> bool {
        self.bulk.is_some()
    }

    /// Starts or ends a burst of the bulk workload, if that is running.
    pub fn set_burst(&self, is_burst: bool) {
        if let Some(bulk) = &self.bulk {
            bulk.set_burst(is_burst);
        }
    }

    /// Stops or resumes the bulk workload's writes to the tablespace.
    pub fn set_tablespace_idle(&self, is_idle: bool) {
        if let Some(bulk) = &self.bulk {
            bulk.set_tablespace_idle(is_idle);
        }
    }

    /// Stops all clients. If the cluster has a healthy primary, runs the final reads on every
    /// member.
    ///
    /// # Errors
    /// The standbys did not catch up, or a final read failed.
    pub fn stop(self, cluster: &Cluster, primary: Option<usize>) -> Result<Recorded> {
        self.groups.iter().for_each(ClientGroup::stop);
        let set = self.set.stop();
        if let Some(primary) = primary {
            cluster.wait_replayed(primary, cluster_tests::WAIT_TIMEOUT)?;
            for group in &self.groups {
                group.read_all(cluster)?;
            }
        }
        let recorded = self.groups.into_iter().map(ClientGroup::into_history);
        let mut histories = vec![("set".to_owned(), set::events(&set))];
        histories.extend(recorded);
        Ok(Recorded { set, histories })
    }
}
