//! Changes the ledger, and records recovery targets between the changes.

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::content::{Content, SCHEMA};
use super::inventory::Inventory;
use super::oracle::{Kind, Point};
use crate::cluster::host::Host;
use crate::{Cluster, WAIT_TIMEOUT};

pub(super) struct Recorder {
    pub cluster: Cluster,
    pub primary: usize,
    pub rng: StdRng,
    pub inventory: Inventory,
    pub points: Vec<Point>,
    /// The newest point and the backups in the primary's history. An in-place restore resets them.
    pub head: Option<usize>,
    pub backups: Vec<String>,
}

impl Recorder {
    pub fn new(cluster: Cluster, rng: StdRng) -> Result<Self> {
        let mut recorder = Self {
            primary: cluster.wait_replicating(WAIT_TIMEOUT)?,
            cluster,
            rng,
            inventory: Inventory::default(),
            points: Vec::new(),
            head: None,
            backups: Vec::new(),
        };
        recorder.sql(SCHEMA)?;
        recorder.record(Kind::Time)?;
        Ok(recorder)
    }

    /// The last value that the statements return on the primary.
    pub fn sql(&self, sql: &str) -> Result<String> {
        Ok(self
            .cluster
            .sql(self.primary, sql)?
            .pop()
            .unwrap_or_default())
    }

    pub fn tool(&self, verb: &str, arguments: &[&str]) -> Result<String> {
        let cluster = &self.cluster;
        let mut command = cluster
            .clients
            .command_as_postgres(&cluster.backup_program());
        command
            .arg(verb)
            .args(cluster.repository_arguments())
            .args(arguments);
        Host::run(command)
    }

    pub fn content(&self) -> Result<Content> {
        Content::read(|database, sql| self.cluster.sql_in(self.primary, database, sql))
    }

    pub fn segment(&self) -> Result<String> {
        self.sql("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    }

    /// Updates scattered rows and appends one; returns the XID.
    fn change(&mut self) -> Result<String> {
        let remainder = self.rng.random_range(0..997);
        self.sql(&format!(
            "UPDATE ledger SET value = DEFAULT WHERE id % 997 = {remainder}; \
             INSERT INTO ledger DEFAULT VALUES RETURNING txid_current()"
        ))
    }

    /// Extends, truncates or rewrites the ledger's files, then records each ordinary kind of target.
    pub fn record_all(&mut self) -> Result<()> {
        match self.rng.random_range(0..5) {
            0 => self.sql("VACUUM FULL ledger")?,
            1 | 2 => self.sql("INSERT INTO ledger SELECT FROM generate_series(1, 500)")?,
            _ => {
                self.sql("DELETE FROM ledger WHERE id > 4500")?;
                self.sql("VACUUM ledger")?
            }
        };
        let mut kinds = [
            Kind::Time,
            Kind::TimeWhilePrepared,
            Kind::Lsn,
            Kind::Name,
            Kind::Commit,
            Kind::CommitPrepared,
            Kind::RollbackPrepared,
        ];
        kinds.shuffle(&mut self.rng);
        for kind in kinds {
            self.record(kind)?;
            if self.rng.random_ratio(1, 7) {
                self.sql("SELECT pg_switch_wal()")?;
            }
        }
        Ok(())
    }

    pub fn record(&mut self, kind: Kind) -> Result<()> {
        const PREPARE: &str = "BEGIN; INSERT INTO ledger DEFAULT VALUES RETURNING txid_current(); PREPARE TRANSACTION 'ledger'";
        let mut point = self.begin(kind)?;
        point.value = match kind {
            Kind::Lsn => self.sql("SELECT pg_current_wal_insert_lsn()")?,
            Kind::Name => self.sql(&format!(
                "SELECT name, pg_create_restore_point(name) FROM concat('point_', {}) name",
                self.points.len()
            ))?,
            Kind::Commit => self.change()?,
            Kind::CommitPrepared | Kind::RollbackPrepared => {
                let xid = self.sql(PREPARE)?;
                self.change()?;
                let verb = if kind == Kind::CommitPrepared {
                    "COMMIT"
                } else {
                    "ROLLBACK"
                };
                self.sql(&format!("{verb} PREPARED 'ledger'"))?;
                xid
            }
            Kind::TimeWhilePrepared => {
                self.sql(PREPARE)?;
                self.sql("SELECT now()")?
            }
            _ => self.sql("SELECT now()")?,
        };
        point.content.ledger = Content::ledger(|_, sql| self.cluster.sql(self.primary, sql))?;
        if kind == Kind::TimeWhilePrepared {
            self.sql("COMMIT PREPARED 'ledger'")?;
        }
        self.end(point)
    }

    pub fn begin(&self, kind: Kind) -> Result<Point> {
        Ok(Point {
            kind,
            content: self.content()?,
            time: Timestamp::now(),
            next_xid: u64::MAX,
            segment: self.segment()?,
            backups: self.backups.clone(),
            parent: self.head,
            ..Point::default()
        })
    }

    /// Commits a change after the target. Once a standby has acknowledged it, the target survives a failover.
    pub fn end(&mut self, mut point: Point) -> Result<()> {
        point.next_xid = self.change()?.parse()?;
        point.segment = self.segment()?;
        let later = Content {
            ledger: Content::ledger(|_, sql| self.cluster.sql(self.primary, sql))?,
            ..point.content.clone()
        };
        ensure!(
            point.require_exact(&later).is_err(),
            "the oracle accepts one commit too many"
        );
        self.push(point);
        Ok(())
    }

    pub fn push(&mut self, point: Point) {
        self.head = Some(self.points.len());
        self.points.push(point);
    }

    /// Makes the history of `head` the current one.
    pub fn return_to(&mut self, head: usize) {
        self.head = Some(head);
        self.backups.clone_from(&self.points[head].backups);
        for point in &mut self.points {
            point.is_abandoned = true;
        }
        let mut next = self.head;
        while let Some(index) = next {
            self.points[index].is_abandoned = false;
            next = self.points[index].parent;
        }
    }

    /// Adds the end of the history and targets beyond it, and stops the cluster.
    pub fn finish(&mut self) -> Result<()> {
        self.push(self.begin(Kind::Latest)?);
        self.cluster.wait_archived()?;
        for (kind, value) in [
            (
                Kind::FutureTime,
                (Timestamp::now() + SignedDuration::from_hours(240)).to_string(),
            ),
            (Kind::FutureLsn, "FF/0".to_owned()),
            (Kind::FutureXid, "1000000000".to_owned()),
            (Kind::UnusedName, "unused".to_owned()),
        ] {
            self.points.push(Point {
                kind,
                value,
                ..Point::default()
            });
        }
        for member in &mut self.cluster.members {
            member.kill_host().context("stop the cluster")?;
        }
        self.inventory.refresh(&self.cluster.repository())
    }
}
