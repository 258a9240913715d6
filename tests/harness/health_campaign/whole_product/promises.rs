//! The checks after every step. Only the verdict comes from the product; it is the claim under test.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::allowance::Allowance;
use super::deployment::{Deployment, SLOT};
use super::{Run, eventually, within};
use crate::applications::{Mark, Outage};
use crate::clients::rows::{Rows, parse_rows, require_all};
use crate::debian::admin::{archive_wal, psql, read_restored_with};
use crate::debian::majors::{NAMES, bin_dir};
use crate::health_campaign::verdict::LIMIT;
use crate::status::Status;

pub const READ_ROWS: &str = "SELECT number FROM written";
/// A problem is sent once it has lasted 30 s. The rest allows for its detection and delivery.
const ALARM_DELAY: Duration = Duration::from_secs(45);

/// The server that accepts writes. A restart or a promotion makes it another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Primary {
    pub member: usize,
    timeline: u32,
    started: String,
}

impl Primary {
    /// Asks every server. Exactly one must be out of recovery.
    pub fn find(site: &Deployment) -> Result<Self> {
        let query = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8), \
                     pg_postmaster_start_time() WHERE NOT pg_is_in_recovery()";
        let mut found = Vec::new();
        for member in 0..NAMES.len() {
            if let Some((timeline, started)) = site.sql_on(member, query)?.split_once('|') {
                found.push(Self {
                    member,
                    timeline: u32::from_str_radix(timeline, 16)?,
                    started: started.to_owned(),
                });
            }
        }
        match found.as_slice() {
            [primary] => Ok(primary.clone()),
            _ => bail!("the primaries are {found:?}"),
        }
    }
}

impl Run {
    /// Waits until every writer has committed after `mark`. [`Self::check_outages`] judges the time.
    pub(super) fn await_writes(&mut self, mark: Mark) -> Result<()> {
        eventually("every writer commits", || self.load.require_commits(mark))
    }

    /// Waits until every member says HEALTHY. The administrator does nothing to help.
    pub(super) fn await_health(&self) -> Result<()> {
        eventually("the verdict is HEALTHY", || {
            for host in &self.site.hosts {
                let status = Status::read(host)?;
                ensure!(status.is_healthy(), "{} says {status}", host.name());
            }
            // The verdict excuses the effects of routine work, and this command does not.
            self.ctl(0, "wait --healthy --timeout 5s")
        })
    }

    /// Checks that the primary has changed only as allowed, and remembers the new one.
    pub(super) fn check_primary(&mut self, allowance: &Allowance) -> Result<()> {
        let new = Primary::find(&self.site).context("false HEALTHY")?;
        let old = std::mem::replace(&mut self.primary, new.clone());
        let is_allowed = match (
            &allowance.promotions,
            new.timeline.checked_sub(old.timeline),
        ) {
            (None, _) => new.member == old.member,
            (Some(allowed), Some(0)) => allowed.contains(&0) && new == old,
            (Some(allowed), count) => count.is_some_and(|count| allowed.contains(&count)),
        };
        ensure!(
            is_allowed,
            "the primary was {old:?} and is {new:?}; promotions allowed: {:?}",
            allowance.promotions
        );
        Ok(())
    }

    /// Checks what HEALTHY claims: each standby could take over with the slot, and every address
    /// leads to the right server.
    pub(super) fn check_verdict(&self) -> Result<()> {
        let site = &self.site;
        // A standby keeps a staged copy until PostgreSQL has synchronized the slot.
        let ready = format!(
            "SELECT (SELECT status FROM pg_stat_wal_receiver), \
             '{SLOT}.json' IN (SELECT pg_ls_dir('pg_wal/clusterd-slots', true, false)) OR EXISTS (\
               SELECT FROM pg_replication_slots \
               WHERE slot_name = '{SLOT}' AND NOT temporary AND invalidation_reason IS NULL)"
        );
        for (member, host) in site.hosts.iter().enumerate() {
            let found = psql(host, "dbname=app", &ready)?;
            let is_primary = member == self.primary.member;
            ensure!(
                found == if is_primary { "|t" } else { "streaming|t" },
                "false HEALTHY: the WAL receiver and the slot of {} are `{found}`",
                host.name()
            );
        }
        let to = &site.addresses;
        for (dsn, expected) in [(&to.primary, "f"), (&to.pooler, "f"), (&to.read, "t")] {
            within("the address leads to its role", LIMIT, || {
                let found = site.sql_at(dsn, "SELECT pg_is_in_recovery()")?;
                ensure!(found == expected, "in recovery at {dsn}: {found}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The application can log in to every server, and finds the version and the parameters.
    pub(super) fn check_settings(&self) -> Result<()> {
        let mut script = "SELECT current_setting('server_version_num')::int / 10000;".to_owned();
        let mut expected = self.site.major.to_string();
        for (name, value) in &self.site.parameters {
            script += &format!("SHOW {name};");
            expected += &format!("\n{value}");
        }
        for (member, name) in NAMES.into_iter().enumerate() {
            let found = self.site.sql_on(member, &script)?;
            ensure!(found == expected, "{name} has {found:?}, not {expected:?}");
        }
        Ok(())
    }

    pub(super) fn rows_on(&self, member: usize) -> Result<Rows> {
        parse_rows(&self.site.sql_on(member, READ_ROWS)?)
    }

    fn required_rows(&mut self) -> Result<Rows> {
        self.load.refresh()?;
        Ok(&self.load.acknowledged | &self.restored)
    }

    /// Every member has every acknowledged row, and the primary every row that the consumer has.
    pub(super) fn check_rows(&mut self) -> Result<()> {
        let required = self.required_rows()?;
        let rows = self.rows_on(self.primary.member)?;
        require_all("the primary", &rows, &required)?;
        require_all(
            "unlike the consumer, the primary",
            &rows,
            &self.load.consumed,
        )?;
        self.outcome.rows = required.len();
        for standby in (0..NAMES.len()).filter(|it| *it != self.primary.member) {
            within("the standby has every row", LIMIT, || {
                require_all(NAMES[standby], &self.rows_on(standby)?, &required)
            })?;
        }
        Ok(())
    }

    pub(super) fn check_consumer(&mut self) -> Result<()> {
        let required = self.load.acknowledged.clone();
        eventually("the consumer has every row", || {
            self.load.refresh()?;
            require_all("the consumer", &self.load.consumed, &required)
                .with_context(|| format!("its last error: {}", self.load.consumer_error()))
        })
    }

    /// The repository restores every acknowledged row on a host outside the cluster.
    pub(super) fn check_restore(&mut self) -> Result<()> {
        let required = self.required_rows()?;
        archive_wal(&self.site.hosts[self.primary.member])?;
        let (host, bin) = (&self.site.outside, bin_dir(self.site.major));
        let rows = read_restored_with(host, &bin, &Deployment::repository_options(), |server| {
            parse_rows(&psql(host, &format!("{server} dbname=app"), READ_ROWS)?)
        })?;
        require_all("the restored copy", &rows, &required)
    }

    /// Judges what the writers have seen since the previous step's check.
    pub(super) fn check_outages(&mut self, allowance: &Allowance) -> Result<()> {
        let mut violations = Vec::new();
        for (index, Outage { path, gap, errors }) in self.load.take_outages()?.iter().enumerate() {
            self.note(&format!("{path}: gap {gap:.1?}, {} errors", errors.len()));
            let limit = allowance.gaps[index];
            if *gap > limit {
                violations.push(format!(
                    "no commit at the {path} for {gap:.1?} (limit {limit:.1?})"
                ));
            }
            if !errors.is_empty() && !allowance.errors[index] {
                let distinct = BTreeSet::from_iter(errors);
                violations.push(format!("transactions failed at the {path}: {distinct:?}"));
            }
        }
        ensure!(violations.is_empty(), "{}", violations.join("; "));
        Ok(())
    }

    /// A failover must be reported to the chat, and nothing but a fault may be.
    pub(super) fn check_chat(&mut self, is_fault: bool, has_failed_over: bool) -> Result<()> {
        let mut messages = self.site.chat.read()?;
        if has_failed_over {
            within("the chat hears of the failover", LIMIT, || {
                messages += &self.site.chat.read()?;
                ensure!(messages.contains("[critical]"), "it has: {messages}");
                Ok(())
            })?;
        }
        for message in messages.lines() {
            self.note(&format!("chat: {message}"));
        }
        // The end of a problem is sent later. Its beginning was judged in an earlier step.
        let mut alarms = Vec::from_iter(messages.lines().filter(|it| !it.contains("Resolved: ")));
        // The warning of repeated crashes outlasts the recovery, so it can be sent in a later step.
        if self
            .crashed_at
            .is_some_and(|at| self.began < at + ALARM_DELAY)
        {
            alarms.retain(|it| !it.contains("keeps crashing"));
        }
        ensure!(is_fault || alarms.is_empty(), "false alarms: {alarms:?}");
        Ok(())
    }

    /// Fails for a panic or an ERROR line that no earlier step has reported.
    pub(super) fn check_journals(&mut self) -> Result<()> {
        let mut errors = self.site.machines.unexpected_errors()?;
        errors.retain(|line| self.logged_errors.insert(line.clone()));
        ensure!(errors.is_empty(), "unexpected ERROR lines: {errors:#?}");
        Ok(())
    }
}
