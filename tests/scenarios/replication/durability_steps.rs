//! A daemon may die between any two steps of a sync quorum change. The change still completes or is
//! superseded, and no acknowledged row is lost.
//!
//! Each round holds one change at one step, kills one daemon, lets the change continue, and then
//! kills the primary's host. The new primary must have every row acknowledged under any quorum.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::{Member, signal};
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::durability_faults::walsender_of;
use crate::drill::Drill;

/// A step is reached quickly or not at all; after that, something else has changed the quorum.
const SOON: Duration = Duration::from_secs(5);

/// The step at which the change is held.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Committed in Raft, but not configured in PostgreSQL.
    Proposed,
    /// Configured but not verified, because a walsender is stopped.
    Set,
    /// Verified but not active: a standby that must flush the barrier LSN is cut off from the
    /// primary.
    Proven,
    /// Just activated.
    Active,
}

/// The member whose daemon is killed.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Primary,
    RaftLeader,
}

/// The value of k before and after the change.
const UP: (u32, u32) = (1, 2);
const DOWN: (u32, u32) = (2, 1);

/// The `durability` object of one member's `/cluster`.
fn durability(cluster: &Cluster, member: usize) -> Result<Value> {
    Ok(cluster.get(member, "/cluster")?.json()["durability"].clone())
}

/// IDs of the live sync quorums on one member. There are several during a change.
pub fn live_quorums(cluster: &Cluster, member: usize) -> Result<Vec<u64>> {
    let durability = durability(cluster, member)?;
    let ids = durability["live_rules"].as_array();
    let ids = ids.with_context(|| format!("{durability}"))?;
    Ok(ids.iter().filter_map(Value::as_u64).collect())
}

fn wait_raft_leader(cluster: &Cluster, primary: usize) -> Result<usize> {
    wait_until(
        "a Raft leader that is not the primary",
        WAIT_TIMEOUT,
        || {
            let output = cluster.ctl(&["status", "-o", "json"]);
            let output = output.map_err(|error| format!("{error:#}"))?;
            let status: Value = serde_json::from_str(&output).map_err(|error| error.to_string())?;
            let leader = &status["raft_leader"];
            let is_leader = |member: &Member| leader == member.name.as_str();
            match cluster.members.iter().position(is_leader) {
                Some(index) if index != primary => Ok(index),
                _ => Err(format!("{leader}")),
            }
        },
    )
}

/// Changes k without contacting the primary, whose daemon may be stopped.
fn set_k(cluster: &Cluster, primary: usize, k: u32) -> Result<()> {
    let others = cluster.members.iter().enumerate();
    let others = others.filter(|(index, _)| *index != primary);
    let endpoints: Vec<String> = others.map(|(_, member)| member.grpc()).collect();
    let mut command =
        cluster.ctl_command(&["settings", "set", &format!("sync_standbys={k}"), "--yes"])?;
    command.env("CLUSTERCTL_ENDPOINTS", endpoints.join(","));
    cluster_tests::cluster::host::Host::run(command).map(drop)
}

/// One change with one crash.
struct Round<'a> {
    cluster: &'a mut Cluster,
    primary: usize,
    /// The member that is neither primary nor Raft leader.
    third: usize,
    victim: usize,
    k: u32,
    /// The quorums that were live before the change.
    rules: Vec<u64>,
}

impl Round<'_> {
    /// Holds the change at this step, kills the victim, and releases the change. Fails if the step
    /// had already passed, which can happen on a busy machine.
    fn crash_at(&mut self, step: Step) -> Result<()> {
        let before = self.cluster.sync_standby_names(self.primary)?.text;
        match step {
            Step::Proposed => {
                self.cluster.members[self.primary].stop_daemon()?;
                let done = self.crash_when("the quorum is proposed but not set", |round, _| {
                    let rule = round.cluster.sync_standby_names(round.primary);
                    rule.is_ok_and(|rule| rule.text == before)
                });
                // It may be the one that was killed.
                let _ = self.cluster.members[self.primary].continue_daemon();
                done?;
            }
            Step::Set => {
                let sender = walsender_of(self.cluster, self.primary, self.third)?;
                signal(sender, Signal::SIGSTOP)?;
                let done = self.crash_when("the quorum is set but not active", |round, _| {
                    let rule = round.cluster.sync_standby_names(round.primary);
                    rule.is_ok_and(|rule| rule.text != before)
                });
                // Its server may have ended it meanwhile.
                let _ = signal(sender, Signal::SIGCONT);
                done?;
            }
            Step::Proven => {
                let primary = self.cluster.members[self.primary].host.address.clone();
                self.cluster.members[self.third].cut(&Cut::PeersPort(vec![primary], 5432))?;
                let done = self.crash_when(
                    "the quorum is verified but not active",
                    |round, durability| durability["k"] == round.k,
                );
                self.cluster.members[self.third].heal()?;
                done?;
            }
            Step::Active => {
                self.change()?;
                wait_until("it is active", SOON, || {
                    match live_quorums(self.cluster, self.third) {
                        Ok(now) if now.len() == 1 && now != self.rules => Ok(()),
                        other => Err(format!("{other:?}, before {:?}", self.rules)),
                    }
                })?;
                self.kill()?;
            }
        }
        Ok(())
    }

    /// Starts the change, kills the victim once `has_reached` holds, and checks that the kill was
    /// in time.
    fn crash_when(
        &mut self,
        what: &str,
        has_reached: impl Fn(&Self, &Value) -> bool,
    ) -> Result<()> {
        self.change()?;
        self.wait_open(what, |durability| has_reached(self, durability))?;
        self.kill()?;
        self.wait_open("it was not activated meanwhile", |_| true)
    }

    fn change(&self) -> Result<()> {
        set_k(self.cluster, self.primary, self.k)
    }

    fn kill(&mut self) -> Result<()> {
        self.cluster.members[self.victim].kill_daemon()
    }

    /// Waits until the third member sees the change in progress (the previous quorum is still live,
    /// next to a newer one) and `is_wanted` holds.
    fn wait_open(&self, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<()> {
        wait_until(what, SOON, || {
            let to_text = |error| format!("{error:#}");
            let now = live_quorums(self.cluster, self.third).map_err(to_text)?;
            let seen = durability(self.cluster, self.third).map_err(to_text)?;
            let is_open = now.len() > 1 && now.starts_with(&self.rules);
            if is_open && is_wanted(&seen) {
                Ok(())
            } else {
                Err(format!("{seen}, before {:?}", self.rules))
            }
        })
    }
}

/// A step may pass before the crash, so it is retried.
const TRIES: u32 = 5;

/// Kills one daemon at this step of the change. Returns the primary.
fn crash_in_time(
    cluster: &mut Cluster,
    step: Step,
    victim: Victim,
    (from, to): (u32, u32),
) -> Result<usize> {
    for tried in 1..=TRIES {
        let primary = cluster.wait_synchronous(from, 2, 2 * WAIT_TIMEOUT)?;
        let leader = wait_raft_leader(cluster, primary)?;
        let victim = match victim {
            Victim::Primary => primary,
            Victim::RaftLeader => leader,
        };
        let mut round = Round {
            rules: live_quorums(cluster, primary)?,
            primary,
            third: 3 - primary - leader,
            victim,
            k: to,
            cluster,
        };
        let done = round.crash_at(step);
        if !cluster.members[victim].is_running() {
            cluster.members[victim].start()?;
        }
        match done {
            Ok(()) => return Ok(primary),
            Err(missed) => eprintln!("{step:?}, try {tried}, missed: {missed:#}"),
        }
        set_k(cluster, primary, from)?;
    }
    bail!("{step:?} was missed {TRIES} times, to k = {to}")
}

/// Runs each round's crash followed by a failover, then checks that no member lacks a row.
fn each_loses_nothing(name: &str, rounds: [(Step, Victim); 4]) -> Result<()> {
    let mut cluster = ClusterBuilder::new(name).mode("sync").start()?;
    let mut drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    for (number, (step, victim)) in rounds.into_iter().enumerate() {
        let (from, to) = if number % 2 == 0 { UP } else { DOWN };
        let primary = crash_in_time(&mut cluster, step, victim, (from, to))?;
        let crashed = clock();
        let now = cluster.wait_synchronous(to, 2, 2 * WAIT_TIMEOUT)?;
        drill.wait_writing(clock())?;
        eprintln!(
            "{step:?}, {victim:?}, to k = {to}: ended {:?}, m{} then m{}",
            clock() - crashed,
            primary + 1,
            now + 1,
        );
        drill.primary = now;
        cluster.members[now].kill_host()?;
        drill.wait_takeover(&cluster)?;
        cluster.members[now].start()?;
    }
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(
        history.changes_of_primary() >= 4,
        "{:?}",
        history.timelines()
    );
    cluster.finish()
}

#[test]
fn daemon_crash_at_any_quorum_change_step_loses_no_row() -> Result<()> {
    each_loses_nothing(
        "steps",
        [
            (Step::Proposed, Victim::Primary),
            (Step::Set, Victim::RaftLeader),
            (Step::Proven, Victim::Primary),
            (Step::Active, Victim::RaftLeader),
        ],
    )
}

#[test]
fn other_daemon_crash_at_any_quorum_change_step_loses_no_row() -> Result<()> {
    each_loses_nothing(
        "steps-other",
        [
            (Step::Proposed, Victim::RaftLeader),
            (Step::Set, Victim::Primary),
            (Step::Proven, Victim::RaftLeader),
            (Step::Active, Victim::Primary),
        ],
    )
}
