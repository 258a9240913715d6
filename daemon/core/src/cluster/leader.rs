//! Decisions of the Raft leader: an ordered list of rules, of which the first that can act wins.

use super::reason::Reason;
use super::verdict::{RuleVerdict, Verdict};
use super::view::ClusterView;
use crate::features::failover::candidates::candidate::{Assessment, assess};
use crate::features::failover::forecast::after_loss;
use crate::features::failover::leader::{fallback, missing_members, patience};
use crate::features::membership::leader::housekeeping;
use crate::features::planned_work::leader::{
    maintenance, requests, rolling_restart, schedules, shutdown,
};
use crate::features::replication::leader::{bypass, quorum_change};
use crate::features::replication::sync_status;
use crate::features::sites::leader::gate;
use crate::features::sites::{self, standby_leader};
use crate::features::status::health;
use crate::features::{
    backups, drills, failover, membership, quorum_recovery, restore, scrubs, snapshots, upgrade,
};

/// A named decision rule.
pub struct DecisionRule {
    /// Stable name, shown in status output and logs.
    pub name: &'static str,
    /// Evaluates the rule.
    pub evaluate: fn(&ClusterView) -> Verdict,
}

/// The leader's rules, in order of precedence.
pub const RULES: &[DecisionRule] = &[
    DecisionRule {
        name: "describe",
        evaluate: housekeeping::describe,
    },
    DecisionRule {
        name: "settle-lease",
        evaluate: housekeeping::settle_lease,
    },
    DecisionRule {
        name: "initialize",
        evaluate: housekeeping::initialize,
    },
    DecisionRule {
        name: "site-term",
        evaluate: sites::leader::follow_term,
    },
    DecisionRule {
        name: "site-demotion",
        evaluate: sites::leader::advance_demotion,
    },
    DecisionRule {
        name: "standby-cluster",
        evaluate: standby_leader::decide,
    },
    DecisionRule {
        name: "handoff",
        evaluate: sites::leader::advance_handoff,
    },
    DecisionRule {
        name: "restore",
        evaluate: restore::leader::switch_generation,
    },
    DecisionRule {
        name: "upgrade",
        evaluate: upgrade::leader::advance,
    },
    DecisionRule {
        name: "stop",
        evaluate: shutdown::advance,
    },
    DecisionRule {
        name: "moving-request",
        evaluate: requests::move_primary,
    },
    DecisionRule {
        name: "partial-partition",
        evaluate: patience::hand_over_leadership,
    },
    DecisionRule {
        name: "primary-lost",
        evaluate: failover::leader::primary_lost,
    },
    DecisionRule {
        name: "tells-missing",
        evaluate: missing_members::record,
    },
    DecisionRule {
        name: "succession",
        evaluate: succession,
    },
    DecisionRule {
        name: "promotion-stalled",
        evaluate: fallback::promotion_stalled,
    },
    DecisionRule {
        name: "activation",
        evaluate: |view| gate::hold_opening(view, failover::leader::activation(view)),
    },
    DecisionRule {
        name: "sync-standbys",
        evaluate: |view| gate::hold_opening(view, quorum_change::sync_standbys(view)),
    },
    DecisionRule {
        name: "commits-bypassed",
        evaluate: bypass::record,
    },
    DecisionRule {
        name: "maintenance",
        evaluate: maintenance::end_expired,
    },
    DecisionRule {
        name: "schedules",
        evaluate: schedules::due,
    },
    DecisionRule {
        name: "member-requests",
        evaluate: requests::member_requests,
    },
    DecisionRule {
        name: "restart-pending",
        evaluate: rolling_restart::restart_pending,
    },
    DecisionRule {
        name: "membership",
        evaluate: membership::leader::change,
    },
    DecisionRule {
        name: "placement",
        evaluate: membership::leader::placement,
    },
    DecisionRule {
        name: "snapshots",
        evaluate: snapshots::leader::fail_if_unreachable,
    },
    DecisionRule {
        name: "site-completion",
        evaluate: sites::leader::complete_promotion,
    },
    DecisionRule {
        name: "other-site",
        evaluate: sites::leader::record_other_site,
    },
    DecisionRule {
        name: "writes-wait",
        evaluate: sync_status::writes_wait,
    },
    DecisionRule {
        name: "corruption",
        evaluate: scrubs::leader::decide,
    },
    DecisionRule {
        name: "broken-database",
        evaluate: crate::features::planned_work::leader::broken_database::decide,
    },
    DecisionRule {
        name: "scheduled-backups",
        evaluate: backups::leader::scheduled,
    },
    DecisionRule {
        name: "drills",
        evaluate: drills::leader::decide,
    },
];

/// Replaces [`RULES`] once `apply` would reject their proposals.
const DISSOLVED: &[DecisionRule] = &[DecisionRule {
    name: "dissolved",
    evaluate: |_| Verdict::Wait(Reason::Dissolved),
}];

/// The rules that still apply in a stopped cluster. The others need a server, or would choose one.
const WHILE_STOPPED: &[&str] = &[
    "describe",
    "settle-lease",
    "site-term",
    "stop",
    "membership",
];

/// Chooses the next primary, unless the state of the sites forbids one.
fn succession(view: &ClusterView) -> Verdict {
    match quorum_recovery::leader::review(view, failover::leader::succession(view)) {
        Verdict::Pass => Verdict::Pass,
        verdict => gate::awaited(view).map_or(verdict, Verdict::Wait),
    }
}

/// What the leader does next. Call it only on a leader that is ready and confirmed.
///
/// A wait never starves later rules. Neither does a change of voters, which repeats for as long as
/// the new voter is unreachable.
pub fn decide_cluster(view: &ClusterView) -> RuleVerdict {
    let (mut voters, mut wait) = (None, None);
    for decided in verdicts(view) {
        match decided.verdict {
            // A leader that the others cannot call learns nothing from their silence, so the later
            // rules do not run either.
            Verdict::Propose(_, reason @ Reason::PrimarySilent(_))
            | Verdict::Wait(reason @ Reason::AwaitingPrimary(_))
                if !view.is_called_by_quorum =>
            {
                return RuleVerdict {
                    rule: decided.rule,
                    verdict: Verdict::Wait(reason),
                };
            }
            Verdict::Propose(..) | Verdict::Elect(..) => return decided,
            Verdict::Voters(..) => voters = voters.or(Some(decided)),
            Verdict::Wait(_) | Verdict::Pass => wait = wait.or(Some(decided)),
        }
    }
    voters.or(wait).unwrap_or(RuleVerdict {
        rule: STEADY,
        verdict: Verdict::Pass,
    })
}

/// What the leader reports: the most urgent verdict, or else the health of the members.
pub fn summarize(view: &ClusterView) -> RuleVerdict {
    verdicts(view).next().unwrap_or_else(|| RuleVerdict {
        rule: STEADY,
        verdict: health::degraded(view).map_or(Verdict::Pass, Verdict::Wait),
    })
}

/// The rule name when every rule passes.
const STEADY: &str = "steady";

fn verdicts(view: &ClusterView) -> impl Iterator<Item = RuleVerdict> {
    let rules = match view.state.last_primary {
        Some(_) => DISSOLVED,
        None => RULES,
    };
    let is_stopped = view.state.is_stopped();
    let rules = rules.iter();
    let rules = rules.filter(move |rule| !is_stopped || WHILE_STOPPED.contains(&rule.name));
    let all = rules.map(move |rule| RuleVerdict {
        rule: rule.name,
        verdict: (rule.evaluate)(view),
    });
    all.filter(|decided| decided.verdict != Verdict::Pass)
}

/// What the leader would do if the primary's host were lost now and its lease had run out.
pub fn explain(view: &ClusterView) -> (RuleVerdict, Assessment) {
    if view.state.is_stopped() {
        return (summarize(view), assess(view));
    }
    if let Some(leader) = view.state.current_standby_leader() {
        let verdict = RuleVerdict {
            rule: "standby-cluster",
            verdict: Verdict::Wait(Reason::StandbyLeader(leader.clone())),
        };
        return (verdict, assess(view));
    }
    after_loss(view, |view| {
        let verdict = match failover::leader::succession(view) {
            // There is no data yet, or this is a standby cluster without a leader.
            Verdict::Pass => super::leader::decide_cluster(view),
            verdict => RuleVerdict {
                rule: "succession",
                verdict,
            },
        };
        (verdict, assess(view))
    })
}
