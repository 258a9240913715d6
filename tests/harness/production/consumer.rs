//! A logical consumer: `pg_recvlogical` on a permanent slot of the database `shop`.
//!
//! A failover may lose a slot whose copy is incomplete. The consumer then gets a new slot and starts
//! a new stream. Within one stream, no transaction may be missing.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};

use super::libpq::{self, Libpq};
use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::wait::wait_until;

/// The consumer's streams, each with its own slot and output file.
#[derive(Debug)]
pub(super) struct Consumer {
    directory: PathBuf,
    /// Number of the current stream; 0 before the first.
    stream: AtomicUsize,
}

impl Consumer {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self {
            directory: cluster.folder.clone(),
            stream: AtomicUsize::new(0),
        }
    }

    /// Number of the current stream.
    pub(super) fn stream(&self) -> usize {
        self.stream.load(Ordering::SeqCst)
    }

    fn file(&self, stream: usize) -> PathBuf {
        self.directory.join(format!("consumer-{stream}.log"))
    }

    /// Receives changes until the connection ends; returns the client's messages.
    pub(super) fn receive(&self, libpq: &Libpq, abort: impl Fn() -> bool) -> Result<String> {
        let stream = self.stream();
        let mut command = libpq.command("pg_recvlogical", "dbname=shop user=cdc");
        command.args([
            "--start",
            "--no-loop",
            "--status-interval=1",
            "--fsync-interval=1",
        ]);
        command.arg(format!("--slot=cdc{stream}"));
        command.arg("--file").arg(self.file(stream));
        libpq::run(command, Stdio::null(), || {
            abort() || self.stream() != stream
        })
    }

    /// Starts a new stream unless the primary has the current one's slot.
    pub(super) fn ensure_slot(&self, cluster: &Cluster) -> Result<()> {
        if self.has_slot(cluster)? {
            return Ok(());
        }
        let old = self.stream();
        let create = format!("slots.cdc{}=logical shop test_decoding", old + 1);
        cluster.ctl(&["settings", "set", &format!("slots.cdc{old}="), &create])?;
        fs::write(self.file(old + 1), "").context("create the consumer's file")?;
        self.stream.store(old + 1, Ordering::SeqCst);
        wait_until("the logical slot", WAIT_TIMEOUT, || {
            match self.has_slot(cluster) {
                Ok(true) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    }

    fn has_slot(&self, cluster: &Cluster) -> Result<bool> {
        let query = format!(
            "SELECT 1 FROM pg_replication_slots WHERE slot_name = 'cdc{}' \
             AND wal_status <> 'lost' AND confirmed_flush_lsn IS NOT NULL",
            self.stream()
        );
        Ok(!cluster
            .sql(cluster.wait_primary(WAIT_TIMEOUT)?, &query)?
            .is_empty())
    }

    /// The batches of one client that a stream delivered.
    pub(super) fn delivered(&self, stream: usize, client: &str) -> Result<BTreeSet<u64>> {
        let text = fs::read_to_string(self.file(stream)).context("read the consumer's file")?;
        let prefix = format!("client[text]:'{client}' batch[bigint]:");
        let batch = |line: &str| line.split_once(&prefix)?.1.split_once(' ')?.0.parse().ok();
        Ok(text.lines().filter_map(batch).collect())
    }
}
