//! What every test requires of its cluster at the end: the verdict HEALTHY, and no error in a log.

use std::fs;

use anyhow::{Result, ensure};

use super::{Cluster, Member, WAIT_TIMEOUT, logs};
use crate::status::Status;
use crate::wait::wait_until;

/// The problems that a stopped member causes for the cluster and for the other members.
const OF_STOPPED_MEMBER: [&str; 4] = ["failover", "member-links", "quorum", "synchronous-standbys"];

impl Cluster {
    /// Allows ERROR log lines that contain `text`, which would otherwise fail [`Self::finish`].
    pub fn expect_error(&mut self, text: &str) {
        self.expected_errors.push(text.to_owned());
    }

    /// Allows problems with these codes, which would otherwise fail [`Self::finish`].
    pub fn expect_problems(&mut self, codes: &[&'static str]) {
        self.expected_problems.extend(codes);
    }

    /// The ERROR log lines of all members that [`Self::expect_error`] did not allow.
    pub fn unexpected_errors(&self) -> Vec<String> {
        let of_member = |member: &Member| -> Vec<String> {
            member.collect_log();
            let log = fs::read(member.log()).unwrap_or_default();
            let lines =
                logs::unexpected_errors(&String::from_utf8_lossy(&log), &self.expected_errors);
            lines
                .into_iter()
                .map(|line| format!("{}: {line}", member.name))
                .collect()
        };
        self.members.iter().flat_map(of_member).collect()
    }

    /// Fails if there are [`Self::unexpected_errors`].
    pub(crate) fn require_no_errors(&self) -> Result<()> {
        let errors = self.unexpected_errors();
        ensure!(errors.is_empty(), "unexpected ERROR lines: {errors:#?}");
        Ok(())
    }

    /// Moves the daemons' logs to `NAME.log`, checks them, and forgets the errors that were expected.
    pub(crate) fn rotate_logs(&mut self, name: &str) -> Result<()> {
        let expected = std::mem::take(&mut self.expected_errors);
        for member in &self.members {
            let log = fs::read(member.log())?;
            fs::write(member.log(), "")?;
            fs::write(member.folder.join(format!("{name}.log")), &log)?;
            let errors = logs::unexpected_errors(&String::from_utf8_lossy(&log), &expected);
            ensure!(errors.is_empty(), "ERROR on {}: {errors:#?}", member.name);
        }
        Ok(())
    }

    /// Waits for the verdict HEALTHY.
    pub fn wait_healthy(&self) -> Result<Status> {
        self.wait_verdict(|_, _| false)
    }

    /// Waits until there are only problems whose code and member are allowed.
    fn wait_verdict(&self, is_allowed: impl Fn(&str, &str) -> bool) -> Result<Status> {
        let check = || {
            let status = Status::parse(&self.ctl(&["status", "-o", "json"])?)?;
            let (allowed, others): (Vec<_>, Vec<_>) = status
                .problems()
                .partition(|[code, member, _]| is_allowed(code, member));
            let is_explained = others.is_empty() && !allowed.is_empty();
            ensure!(
                status.is_healthy() && status.is_settled() || is_explained,
                "{status}; undeclared: {others:?}"
            );
            Ok(status)
        };
        let what = format!("the verdict HEALTHY for {}", self.builder.name);
        wait_until(&what, WAIT_TIMEOUT, || {
            check().map_err(|error| format!("{error:#}"))
        })
    }

    /// The members that the test has stopped or never started. One that exited by itself is not among them.
    fn stopped_members(&self) -> Vec<&str> {
        let stopped = self.members.iter().filter(|member| member.daemon.is_none());
        stopped.map(|member| member.name.as_str()).collect()
    }

    /// The checks of [`Self::finish`].
    pub(crate) fn require_good_end(&self) -> Result<()> {
        let stopped = self.stopped_members();
        if stopped.len() < self.members.len() {
            self.wait_verdict(|code, member| {
                self.expected_problems.contains(&code)
                    || stopped.contains(&member)
                    || !stopped.is_empty() && OF_STOPPED_MEMBER.contains(&code)
            })?;
        }
        self.require_no_errors()
    }

    /// Ends a successful test. The verdict must be HEALTHY, apart from the declared problems and
    /// the members that the test left stopped, and no member may have logged an undeclared ERROR.
    /// A cluster that is dropped without this call keeps its logs.
    pub fn finish(self) -> Result<()> {
        self.require_good_end()?;
        self.remove()
    }

    /// Like [`Self::finish`], for a test that leaves problems with these codes.
    pub fn finish_with(mut self, problems: &[&'static str]) -> Result<()> {
        self.expect_problems(problems);
        self.finish()
    }

    /// Like [`Self::finish`], but checks only the logs: for benchmarks, and where there is no verdict.
    pub fn remove(mut self) -> Result<()> {
        self.require_no_errors()?;
        self.is_finished = true;
        Ok(())
    }
}
