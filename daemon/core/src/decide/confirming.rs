//! Who confirms commits now and, for every other standby, why not: words for people and numbers for
//! metrics. Nothing is done by them; the facts and the wish are those of `sync_standbys` and
//! `wanted_rule`, so that what is said is what is done.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::model::confirmation::SyncReport;
use crate::model::settings::Mode;
use crate::model::view::ClusterView;
use crate::model::{MemberName, Rule, RuleId};

use super::cluster::Verdict;
use super::losses::{Survivable, survivable};
use super::reason::Reason;
use super::sync_standbys::{facts_of, sync_report};
use super::wanted_rule::{GRAY_AFTER, PROVEN_FOR, StandbyFacts, Wanted, wanted};

/// One standby, as to commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmer {
    /// Who.
    pub member: MemberName,
    /// The rule in force names it, with this data directory, and it confirms in time.
    pub confirms: bool,
    /// Why not, as a sentence about it; none when it confirms.
    pub why_not: Option<String>,
}

/// How commits are confirmed now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirming {
    /// How many confirmations the settings want when everybody is there.
    pub wanted_k: u32,
    /// The newest rule proven in force on the primary, else the oldest live one of the reign; none
    /// without a reign.
    pub in_force: Option<Rule>,
    /// The primary itself has proven it.
    pub is_proven: bool,
    /// Proposed, and not activated yet.
    pub proposed: Option<RuleId>,
    /// The set of synchronous standbys is changing, or a newly connected standby is about to join it.
    pub is_settling: bool,
    /// Every standby, by name.
    pub standbys: Vec<Confirmer>,
    /// Fewer confirm than the rule in force asks for: writes wait.
    pub writes_wait: bool,
    /// What may be lost now without harm.
    pub survivable: Survivable,
}

impl Confirming {
    /// Who confirm.
    pub fn names(&self) -> impl Iterator<Item = &MemberName> {
        let confirming = self.standbys.iter().filter(|it| it.confirms);
        confirming.map(|it| &it.member)
    }
}

/// How commits are confirmed, as `view` shows it.
pub fn confirming(view: &ClusterView) -> Confirming {
    let sync = sync_report(view);
    let force = Force::of(view, sync);
    let joining = joining(view, sync, force.live.last().copied());
    let standbys = standbys(view, sync, &force, &joining);
    let confirm: BTreeSet<MemberName> = standbys
        .iter()
        .filter(|it| it.confirms)
        .map(|it| it.member.clone())
        .collect();
    let wanted_k = view.state.settings.wanted_k();
    // A standby that has failed before is on probation for much longer.
    let is_new = |standby: &StandbyFacts| {
        standby.priority > 0 && standby.proven_for.is_none() && !standby.has_failed
    };
    let expects_more = wanted_k > 0 && sync.is_some() && facts_of(view, sync).values().any(is_new);
    let may_change = view.state.pause.is_none();
    Confirming {
        wanted_k,
        is_settling: may_change && (force.live.len() > 1 || !joining.is_empty() || expects_more),
        writes_wait: force.waits_with(confirm.len()),
        proposed: force
            .live
            .get(1..)
            .and_then(<[_]>::last)
            .map(|rule| rule.id),
        survivable: survivable(view, &confirm),
        in_force: force.rule.cloned(),
        is_proven: force.is_proven,
        standbys,
    }
}

/// The last rule: there is nothing more to do about writes that wait, and people must read it.
pub(super) fn writes_wait(view: &ClusterView) -> Verdict {
    let asks = view.state.live_rules.iter().any(|rule| rule.k > 0);
    let Some(sync) = sync_report(view).filter(|_| asks) else {
        return Verdict::Pass;
    };
    let force = Force::of(view, Some(sync));
    // Who joins next is of no matter here: it does not confirm yet.
    let standbys = standbys(view, Some(sync), &force, &BTreeSet::new());
    let confirm = standbys.iter().filter(|it| it.confirms).count();
    match force.rule {
        Some(rule) if force.waits_with(confirm) => {
            Verdict::Wait(Reason::WritesWait(confirm, rule.k))
        }
        Some(_) | None => Verdict::Pass,
    }
}

/// The rules of the reign, and which of them is in force.
struct Force<'a> {
    live: Vec<&'a Rule>,
    rule: Option<&'a Rule>,
    is_proven: bool,
}

impl<'a> Force<'a> {
    fn of(view: &ClusterView<'a>, sync: Option<&SyncReport>) -> Force<'a> {
        let epoch = view.state.granted().map(|reign| reign.epoch);
        let of_epoch = |rule: &&Rule| Some(rule.epoch) == epoch;
        let live: Vec<&Rule> = view.state.live_rules.iter().filter(of_epoch).collect();
        let proven = sync.and_then(|sync| sync.proven);
        let proven =
            proven.and_then(|proven| live.iter().find(|rule| rule.id == proven.rule).copied());
        Force {
            rule: proven.or_else(|| live.first().copied()),
            is_proven: proven.is_some(),
            live,
        }
    }

    /// So many confirm, and it asks for more.
    fn waits_with(&self, confirm: usize) -> bool {
        let needed = self.rule.map_or(0, |rule| rule.k);
        (confirm as u64) < u64::from(needed)
    }
}

fn standbys(
    view: &ClusterView,
    sync: Option<&SyncReport>,
    force: &Force<'_>,
    joining: &BTreeSet<MemberName>,
) -> Vec<Confirmer> {
    let holder = view.state.granted().map(|reign| &reign.holder);
    let told = Told {
        in_force: force.rule,
        newest: force.live.last().copied(),
        joining,
        is_told: sync.is_some(),
        mode: view.state.settings.mode,
    };
    facts_of(view, sync)
        .into_iter()
        .filter(|(name, _)| Some(name) != holder)
        .map(|(member, it)| {
            let why_not = told.why_not(&member, &it, view.fresh(&member).is_some());
            Confirmer {
                confirms: why_not.is_none(),
                member,
                why_not,
            }
        })
        .collect()
}

/// Who the next rule adds.
fn joining(
    view: &ClusterView,
    sync: Option<&SyncReport>,
    newest: Option<&Rule>,
) -> BTreeSet<MemberName> {
    let Some(newest) = newest.filter(|_| sync.is_some()) else {
        return BTreeSet::new();
    };
    match wanted(&view.state.settings, newest, &facts_of(view, sync)) {
        Wanted::Other(change) => change.joining.into_iter().collect(),
        Wanted::Same | Wanted::TooFew { .. } | Wanted::PrimaryAlone { .. } => BTreeSet::new(),
    }
}

/// What is known besides the facts of one standby.
struct Told<'a> {
    in_force: Option<&'a Rule>,
    newest: Option<&'a Rule>,
    joining: &'a BTreeSet<MemberName>,
    /// The primary tells who confirms.
    is_told: bool,
    mode: Mode,
}

impl Told<'_> {
    /// None: it confirms.
    fn why_not(&self, name: &MemberName, it: &StandbyFacts, is_heard: bool) -> Option<String> {
        let Some(rule) = self.in_force else {
            return Some("there is no primary".to_owned());
        };
        let is_named = rule.set.contains_key(name);
        if !is_named && self.mode == Mode::Async {
            return Some("mode async: nobody has to".to_owned());
        }
        if it.incarnation.is_none() {
            return Some("has no data".to_owned());
        }
        if is_named && rule.set.get(name).copied() != it.incarnation {
            return Some("its data directory is another one than the rule names".to_owned());
        }
        if !is_named && it.priority == 0 {
            return Some(it.kept_out().to_owned());
        }
        if let Some(why) = &it.cannot_confirm {
            return Some(why.clone());
        }
        let unheard = if is_heard { "" } else { ", and is not heard" };
        if !self.is_told {
            return Some(format!("the primary does not tell who confirms{unheard}"));
        }
        if !it.is_connected {
            return Some(format!("is not connected to the primary{unheard}"));
        }
        match it.late_for {
            Some(late) if !is_named || late >= GRAY_AFTER => {
                return Some(format!(
                    "has confirmed nothing for {}{unheard}",
                    seconds(late)
                ));
            }
            Some(_) | None => {}
        }
        (!is_named).then(|| self.why_not_named(name, it))
    }

    /// A standby that could confirm, and is not in the rule.
    fn why_not_named(&self, name: &MemberName, it: &StandbyFacts) -> String {
        if let Some(newest) = self.newest.filter(|rule| rule.set.contains_key(name)) {
            return format!(
                "rule {} names it, proposed and not activated yet",
                newest.id
            );
        }
        if self.joining.contains(name) {
            return "joins with the next change of the rule".to_owned();
        }
        match it.proven_for {
            None => "has not proven yet that it follows".to_owned(),
            Some(proven) if it.has_failed && proven < PROVEN_FOR => format!(
                "follows for {}, joins after {}",
                seconds(proven),
                seconds(PROVEN_FOR)
            ),
            Some(_) => "others go before, by priority or zone".to_owned(),
        }
    }
}

/// `1.2 s`.
fn seconds(length: Duration) -> String {
    let tenths = length.as_millis() / 100;
    if tenths.is_multiple_of(10) {
        format!("{} s", tenths / 10)
    } else {
        format!("{}.{} s", tenths / 10, tenths % 10)
    }
}
