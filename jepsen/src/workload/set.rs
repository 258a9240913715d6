//! The set workload: each row is inserted once and must exist at the end.
//!
//! Most writers follow the primary. One more per member attempts a write every 20 ms, to detect
//! split-brain.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::Row;
use cluster_tests::services::haproxy::{Proxy, WRITE_PORT};
use cluster_tests::{Cluster, History, Writers};

use super::WorkloadOptions;
use crate::history::{Edn, Event, Kind, Process};

/// Number of writers that connect through HAProxy.
const ROUTED: u32 = 2;
/// The ID of the first such writer.
const FIRST_ROUTED: u32 = 900;

/// The running writers.
pub struct Set {
    following: Writers,
    others: Vec<Writers>,
    /// Kept so that HAProxy stops when the writers are dropped.
    _router: Option<Proxy>,
}

impl Set {
    /// Starts the writers, `writers` of which follow the primary.
    pub fn start(cluster: &Cluster, writers: u32, workload: WorkloadOptions) -> Result<Self> {
        let router = workload.has_router.then(|| Proxy::start(cluster));
        let router = router.transpose()?;
        cluster.make_table()?;
        let mut options = cluster.writer_options(writers);
        options.pause = workload.pause;
        let following = cluster.writers(&options);
        let databases =
            (0..cluster.members.len()).filter(|index| !cluster.members[*index].is_witness);
        let mut others: Vec<Writers> = databases.map(|index| cluster.canary(index)).collect();
        if router.is_some() {
            options.servers = vec![("127.0.0.1".to_owned(), WRITE_PORT)];
            (options.writers, options.first) = (ROUTED, FIRST_ROUTED);
            others.push(cluster.writers(&options));
        }
        Ok(Self {
            following,
            others,
            _router: router,
        })
    }

    /// The number of rows acknowledged to the writers that follow the primary.
    pub fn count(&self) -> usize {
        self.following.count()
    }

    /// The newest row acknowledged to such a writer after `since`.
    pub fn newest_after(&self, since: Duration) -> Option<Row> {
        self.following.newest_after(since)
    }

    /// The times of all such acknowledgements, in order.
    pub fn acknowledged_after(&self, since: Duration) -> Vec<Duration> {
        self.following.acknowledged_after(since)
    }

    /// Stops the writers and merges their histories.
    pub fn stop(self) -> History {
        let mut history = self.following.stop();
        for other in self.others {
            history.merge(other.stop());
        }
        history
    }
}

/// Converts the writers' history to events. Rejected rows are omitted.
pub fn events(history: &History) -> Vec<Event> {
    // A value combines the writer ID and the row number. A writer gets a new process number after
    // each row with an unknown outcome.
    const ROWS: i64 = 1_000_000_000;
    let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let unknown: Vec<(u32, i64)> = history.unknown.keys().copied().collect();
    let process = |writer: u32, number: i64| {
        let before = |key: (u32, i64)| unknown.partition_point(|other| *other < key);
        let retired = before((writer, number)) - before((writer, i64::MIN));
        i64::from(writer) + 10_000 * i64::try_from(retired).unwrap_or(0)
    };
    let value = |writer: u32, number: i64| Edn::Integer(i64::from(writer) * ROWS + number);
    let event = |time, kind, process, value, extra| Event {
        time: nanoseconds(time),
        kind,
        process: Process::Client(process),
        f: "add".to_owned(),
        value,
        extra,
    };
    let mut all = Vec::new();
    for row in &history.rows {
        let (process, value) = (
            process(row.writer, row.number),
            value(row.writer, row.number),
        );
        let fields = vec![
            ("node".to_owned(), Edn::Text(row.server.clone())),
            ("tli".to_owned(), Edn::Integer(i64::from(row.timeline))),
        ];
        all.push(event(
            row.invoked,
            Kind::Invoke,
            process,
            value.clone(),
            Vec::new(),
        ));
        all.push(event(row.acknowledged, Kind::Ok, process, value, fields));
    }
    for ((writer, number), invoked) in &history.unknown {
        let value = value(*writer, *number);
        let process = process(*writer, *number);
        all.push(event(*invoked, Kind::Invoke, process, value, Vec::new()));
    }
    all.sort_by_key(|event| (event.time, event.kind != Kind::Invoke));
    all
}
