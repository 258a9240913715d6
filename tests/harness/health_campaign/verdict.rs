//! Reads the verdict, which is the claim under test.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use super::site::{MEMBERS, Site};

/// The time within which a difference must show, and a problem must clear.
pub const LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The output of `clusterctl status`.
pub struct Status(Value);

/// The last status of a wait.
pub struct Watched {
    pub status: Status,
    /// When the condition began to hold; `None` if it did not within the limit.
    pub after: Option<Duration>,
}

impl Status {
    pub fn read(site: &Site, member: usize) -> Result<Self> {
        Ok(Self(serde_json::from_str(
            &site.ctl(member, "status -o json")?,
        )?))
    }

    pub fn is_healthy(&self) -> bool {
        self.0["summary"]["verdict"] == "healthy"
    }

    pub fn primary(&self) -> Result<usize> {
        let found = MEMBERS.iter().position(|name| self.0["primary"] == *name);
        found.context("the status names no primary")
    }

    pub fn is_eligible(&self, member: usize) -> bool {
        items(&self.0["candidates"])
            .any(|it| it["member"] == MEMBERS[member] && it["is_eligible"] == true)
    }

    pub fn has_pending_restart(&self) -> bool {
        items(&self.0["members"]).any(|member| member["pending_restart"] == true)
    }

    /// The codes of the warnings.
    pub fn warnings(&self) -> BTreeSet<String> {
        let warnings = items(&self.0["summary"]["warnings"]);
        warnings
            .map(|warning| text(&warning["code"]).to_owned())
            .collect()
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let summary = &self.0["summary"];
        f.write_str(&text(&summary["verdict"]).to_uppercase())?;
        for (list, prefix) in [("problems", ""), ("warnings", "warning:")] {
            for item in items(&summary[list]) {
                write!(f, " {prefix}{}", text(&item["code"]))?;
                match text(&item["member"]) {
                    "" => {}
                    member => write!(f, "({member})")?,
                }
            }
        }
        Ok(())
    }
}

/// Polls a member until `condition` has held for `steady`. It must begin to hold within `limit`.
pub fn watch(
    site: &Site,
    member: usize,
    limit: Duration,
    steady: Duration,
    condition: impl Fn(&Status) -> bool,
) -> Result<Watched> {
    let started = Instant::now();
    let mut after = None;
    loop {
        let now = started.elapsed();
        let status = Status::read(site, member);
        let holds = status.as_ref().is_ok_and(&condition);
        if let Ok(status) = &status
            && !holds
            && items(&status.0["summary"]["problems"]).any(|it| it["code"] == "slot-unusable")
            && let Ok(primary) = status.primary()
        {
            // A consumer retries after an error.
            let _ = site.consume_slots(primary);
        }
        after = holds
            .then(|| after.unwrap_or(now))
            .filter(|after| *after <= limit);
        if now >= after.map_or(limit, |after| after + steady) {
            return Ok(Watched {
                status: status?,
                after,
            });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
