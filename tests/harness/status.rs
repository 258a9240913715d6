//! The output of `clusterctl status`.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::debian::Machine;
use crate::debian::admin::ctl;

/// One member's view of its cluster.
pub struct Status(Value);

impl Status {
    /// Asks the member on `host`.
    pub fn read(host: &Machine) -> Result<Self> {
        Self::parse(&ctl(host, "status -o json")?)
    }

    /// Reads the output of `status -o json`.
    pub fn parse(json: &str) -> Result<Self> {
        Ok(Self(serde_json::from_str(json)?))
    }

    /// The code, member and cause of each problem. The member is empty for one of the whole cluster.
    pub fn problems(&self) -> impl Iterator<Item = [&str; 3]> {
        let problems = items(&self.0["summary"]["problems"]);
        problems.map(|problem| ["code", "member", "cause"].map(|key| text(&problem[key])))
    }

    /// Whether the verdict is HEALTHY.
    pub fn is_healthy(&self) -> bool {
        self.0["summary"]["verdict"] == "healthy"
    }

    /// The sentence that follows the verdict.
    pub fn headline(&self) -> &str {
        text(&self.0["summary"]["headline"])
    }

    /// Whether the verdict says that `member` accepts writes.
    pub fn accepts_writes(&self, member: &str) -> bool {
        self.0["summary"]["verdict"] != "unavailable" && self.0["primary"] == member
    }

    /// Whether the state of `member` is one in which its server answers queries.
    pub fn is_up(&self, member: &str) -> bool {
        let states = ["running", "streaming", "in archive recovery"];
        items(&self.0["members"])
            .any(|it| it["name"] == member && states.contains(&text(&it["state"])))
    }

    /// Whether routine work has no effects left.
    pub fn is_settled(&self) -> bool {
        items(&self.0["summary"]["expected"]).next().is_none()
    }

    /// The position of the primary in `members`.
    pub fn primary(&self, members: &[&str]) -> Result<usize> {
        let found = members.iter().position(|name| self.0["primary"] == *name);
        found.context("the status names no primary")
    }

    /// The name of the Raft leader.
    pub fn raft_leader(&self) -> Result<&str> {
        self.0["raft_leader"].as_str().context("no Raft leader")
    }

    /// Whether `member` could be promoted.
    pub fn is_eligible(&self, member: &str) -> bool {
        items(&self.0["candidates"]).any(|it| it["member"] == member && it["is_eligible"] == true)
    }

    /// Whether any member needs a restart to apply a parameter.
    pub fn has_pending_restart(&self) -> bool {
        items(&self.0["members"]).any(|member| member["pending_restart"] == true)
    }

    /// The remedies of the problems with this code.
    pub fn remedies(&self, code: &str) -> Vec<&str> {
        let problems = items(&self.0["summary"]["problems"]).filter(|it| it["code"] == code);
        problems.map(|problem| text(&problem["remedy"])).collect()
    }

    /// Whether a problem has this code.
    pub fn has_problem(&self, code: &str) -> bool {
        !self.remedies(code).is_empty()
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

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
