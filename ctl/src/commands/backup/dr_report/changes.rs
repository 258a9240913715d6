//! Finds the failovers, site operations and quorum recoveries in the history.
//!
//! A text that is not recognized makes a value unknown, never zero.

use cluster_core::model::EventKind;
use cluster_core::model::cluster::history::{DRILL_ACTOR, is_requested};
use cluster_core::model::replication::standby_cluster::DEMOTED;
use cluster_proto::v1;

use super::model::{Entry, Objectives, Occurrence, Value, Verdict};
use crate::commands::backup::dr_records::Records;
use crate::units::format_timestamp;

const COMPLETED: &str = "completed";
const ABORTED: &str = "aborted";
const SITE_SWITCHOVER: &str = "site switchover";
const OVERRIDES_ENDED: &str = "no synchronous_commit override";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Failover,
    /// A switchover, a planned restart, a restore or a drill, which this module does not report.
    Planned,
    SiteSwitchover,
    Promotion,
    Handoff,
    QuorumRecovery,
}

/// The time from the loss of a primary until the next one accepts writes. It spans several epochs
/// if a promotion fails.
struct Change {
    kind: Kind,
    began_unix_ms: u64,
    from: String,
    by: String,
    notes: Vec<String>,
    loss: Value,
}

impl Change {
    fn begin(kind: Kind, event: &v1::Event, loss: Value) -> Change {
        Change {
            kind,
            began_unix_ms: event.at_unix_ms,
            from: event.member.clone(),
            by: event.who.clone(),
            notes: vec![event.reason.clone()],
            loss,
        }
    }

    /// Adds the possible loss that a grant records.
    fn add_loss(&mut self, text: &str) {
        self.notes.push(format!("may be lost: {text}"));
        self.loss = match (self.loss.ms(), loss_period_ms(text)) {
            (Some(earlier), Some(ms)) => Value::AtMost(earlier.max(ms)),
            _ => Value::Unknown,
        };
    }
}

/// The period in `commits that MEMBER acknowledged in the last 1.5 s`, if that is all that may be lost.
fn loss_period_ms(text: &str) -> Option<u64> {
    let (_, period) = text
        .strip_prefix("commits that ")?
        .split_once(" in the last ")?;
    let (seconds, tenths) = period.strip_suffix(" s")?.split_once('.')?;
    let (seconds, tenths) = (seconds.parse::<u32>().ok()?, tenths.parse::<u8>().ok()?);
    Some(u64::from(seconds) * 1000 + u64::from(tenths) * 100)
}

/// The entries found in the history, oldest first.
#[derive(Default)]
pub(super) struct Changes {
    pub failovers: Vec<Entry>,
    pub site_operations: Vec<Entry>,
}

pub(super) fn find(records: &Records, objectives: Objectives) -> Changes {
    let mut reader = Reader {
        records,
        objectives,
        found: Changes::default(),
        open: None,
        demotion: None,
        is_passive: false,
        has_overrides: had_overrides_at_first(records),
        had_bypass: false,
    };
    for event in &records.events {
        reader.read(event);
    }
    match reader.open_kind() {
        Some(Kind::QuorumRecovery) if records.status.standby_cluster.is_some() => {
            reader.close(COMPLETED, Value::Unknown);
        }
        _ => reader.abandon("in progress"),
    }
    reader.found
}

/// Whether commits bypassed synchronous replication before the retained history begins.
fn had_overrides_at_first(records: &Records) -> bool {
    let mut events = records.events.iter();
    let mut members = records.status.members.iter();
    match events.find(|event| event.what == <&str>::from(EventKind::CommitsOverridden)) {
        Some(first) => first.reason.starts_with(OVERRIDES_ENDED),
        None => members.any(|member| !member.commit_overrides.is_empty()),
    }
}

struct Reader<'a> {
    records: &'a Records,
    objectives: Objectives,
    found: Changes,
    open: Option<Change>,
    /// The start of the demotion in progress.
    demotion: Option<&'a v1::Event>,
    is_passive: bool,
    /// Whether a role or database has a lower `synchronous_commit`.
    has_overrides: bool,
    /// Whether the current primary has acknowledged a commit without a synchronous standby.
    had_bypass: bool,
}

impl<'a> Reader<'a> {
    fn read(&mut self, event: &'a v1::Event) {
        let Ok(kind) = event.what.parse::<EventKind>() else {
            return;
        };
        let text = event.reason.as_str();
        let is_handoff = self.open_kind() == Some(Kind::Handoff);
        match kind {
            EventKind::Revoked | EventKind::Released if self.open.is_none() && !self.is_passive => {
                self.open = Some(Change::begin(kind_of(text), event, Value::Measured(0)));
            }
            EventKind::Granted => self.granted(event),
            EventKind::Activated => self.activated(event),
            EventKind::CommitsOverridden => self.has_overrides = !text.starts_with(OVERRIDES_ENDED),
            EventKind::WaitsCancelled | EventKind::StrangersEnded => self.had_bypass = true,
            EventKind::QuorumRecovered => {
                let loss = proven_zero(text.ends_with("; data loss: none"));
                self.replace(Change::begin(Kind::QuorumRecovery, event, loss));
            }
            EventKind::SitePromotion if text.starts_with(SITE_SWITCHOVER) => {
                let change = Change::begin(Kind::SiteSwitchover, event, Value::Measured(0));
                self.replace(change);
            }
            EventKind::SitePromotion => {
                self.replace(Change::begin(Kind::Promotion, event, Value::Unknown));
            }
            EventKind::HandoffStepCompleted
                if text.starts_with("confirmation: ") && !is_handoff =>
            {
                self.replace(Change::begin(Kind::Handoff, event, Value::Unknown));
            }
            EventKind::Handoff if is_handoff && event.who != "cluster" => {
                if let Some(change) = &mut self.open {
                    change.by.clone_from(&event.who);
                }
            }
            EventKind::HandoffFailed if is_handoff && text.starts_with("cancelled") => {
                self.close(ABORTED, Value::Unknown);
            }
            EventKind::SiteDemotion => self.demotion = Some(event),
            EventKind::SiteDemotionFailed => self.demoted(event, ABORTED),
            EventKind::SiteDemoted | EventKind::SiteSuperseded => {
                self.become_passive();
                self.demoted(event, COMPLETED);
            }
            EventKind::StandbyLeader if !is_handoff => self.become_passive(),
            _ => {}
        }
    }

    fn open_kind(&self) -> Option<Kind> {
        self.open.as_ref().map(|change| change.kind)
    }

    fn replace(&mut self, change: Change) {
        self.abandon("not completed");
        self.open = Some(change);
    }

    fn become_passive(&mut self) {
        self.is_passive = true;
        if self.open_kind() == Some(Kind::QuorumRecovery) {
            self.close(COMPLETED, Value::Unknown);
        }
        self.abandon("not completed");
    }

    fn granted(&mut self, event: &v1::Event) {
        self.is_passive = false;
        let (cause, loss) = match event.reason.split_once("; may be lost: ") {
            Some((cause, loss)) => (cause, Some(loss)),
            None => (event.reason.as_str(), None),
        };
        // An unpaired site records no promotion, and the history may begin within a failover.
        let change = self
            .open
            .get_or_insert_with(|| Change::begin(kind_of(cause), event, Value::Unknown));
        let mut drills = self.records.drills.iter().flatten();
        if event.who.starts_with(DRILL_ACTOR)
            || drills.any(|drill| drill.caused_epoch == Some(event.epoch))
        {
            change.kind = Kind::Planned;
        }
        if cause == "promote-cluster" && matches!(change.kind, Kind::Planned | Kind::Failover) {
            *change = Change::begin(Kind::Promotion, event, Value::Unknown);
        }
        if let Some(loss) = loss {
            change.add_loss(loss);
        }
    }

    fn activated(&mut self, event: &v1::Event) {
        let had_bypass = std::mem::take(&mut self.had_bypass) || self.has_overrides;
        let Some(mut change) = self.open.take() else {
            return;
        };
        let elapsed = event.at_unix_ms.checked_sub(change.began_unix_ms);
        let mut outage = elapsed.map_or(Value::Unknown, Value::AtLeast);
        let to = &event.member;
        change.notes.push(match change.kind {
            Kind::Failover if change.from == *to => format!("{to} resumed as primary"),
            Kind::Failover => format!("{to} replaced {}", change.from),
            _ => format!("{to} became primary"),
        });
        if change.kind == Kind::Failover {
            outage = event.outage_ms.map_or(outage, Value::Measured);
        }
        if had_bypass && matches!(change.kind, Kind::Failover | Kind::QuorumRecovery) {
            let note = "some commits bypassed synchronous replication";
            change.notes.push(note.to_owned());
            change.loss = Value::Unknown;
        }
        if change.kind == Kind::Handoff
            && let Some(last_commit) = self.last_commit(event)
        {
            let time = format_timestamp(last_commit);
            change.notes.push(format!("commits until {time} survived"));
            // The lost site was still working at its last surviving commit.
            if outage.judge(self.objectives.rto_ms) != Verdict::Missed {
                let since_commit = event.at_unix_ms.checked_sub(last_commit);
                outage = since_commit.map_or(outage, Value::AtMost);
            }
        }
        let is_restart = change.kind == Kind::Failover && change.from == *to;
        self.open = Some(change);
        self.close(COMPLETED, outage);
        if let Some(entry) = self.found.failovers.last_mut().filter(|_| is_restart) {
            entry.what.kind = "restart".to_owned();
        }
    }

    /// The last surviving commit, if `activation` is that of the latest handoff.
    fn last_commit(&self, activation: &v1::Event) -> Option<u64> {
        let handoff = self.records.handoff.as_ref()?;
        let promotion = handoff.steps.iter().find(|it| it.step == "promotion")?;
        let is_same = promotion.at_unix_ms == Some(activation.at_unix_ms);
        handoff.last_commit_unix_ms.filter(|_| is_same)
    }

    /// This site does not learn when the other one accepts writes, so the outage is unknown.
    fn demoted(&mut self, event: &v1::Event, outcome: &str) {
        let began = self.demotion.take();
        let is_switchover = began.is_some_and(|began| began.reason.starts_with(SITE_SWITCHOVER));
        let texts = began.into_iter().chain([event]);
        let texts: Vec<&str> = texts.map(|event| event.reason.as_str()).collect();
        let kind = if is_switchover {
            "site-switchover"
        } else {
            "demotion"
        };
        let what = Occurrence {
            kind: kind.to_owned(),
            at_unix_ms: began.unwrap_or(event).at_unix_ms,
            outcome: outcome.to_owned(),
            by: began.unwrap_or(event).who.clone(),
            detail: texts.join("; "),
        };
        let loss = proven_zero(event.reason.starts_with("the other site has all WAL"));
        let entry = what.judge(Value::Unknown, loss, self.objectives);
        self.found.site_operations.push(entry);
    }

    /// Ends a change that has not reached an activation, so that its loss is not known either.
    fn abandon(&mut self, outcome: &str) {
        if let Some(change) = &mut self.open {
            change.loss = Value::Unknown;
        }
        self.close(outcome, Value::Unknown);
    }

    fn close(&mut self, outcome: &str, outage: Value) {
        let Some(change) = self.open.take() else {
            return;
        };
        let found = &mut self.found;
        let (kind, list) = match change.kind {
            Kind::Planned => return,
            Kind::Failover => ("failover", &mut found.failovers),
            Kind::SiteSwitchover => ("site-switchover", &mut found.site_operations),
            Kind::Promotion => ("promotion", &mut found.site_operations),
            Kind::Handoff => ("handoff", &mut found.site_operations),
            Kind::QuorumRecovery => ("quorum-recovery", &mut found.site_operations),
        };
        let what = Occurrence {
            kind: kind.to_owned(),
            at_unix_ms: change.began_unix_ms,
            outcome: outcome.to_owned(),
            by: change.by,
            detail: change.notes.join("; "),
        };
        list.push(what.judge(outage, change.loss, self.objectives));
    }
}

/// The kind of change that begins with this reason. A manual failover is a real one.
fn kind_of(cause: &str) -> Kind {
    match cause {
        "failover" => Kind::Failover,
        "first-primary" | DEMOTED => Kind::Planned,
        _ if is_requested(cause) => Kind::Planned,
        _ => Kind::Failover,
    }
}

fn proven_zero(is_proven: bool) -> Value {
    Value::measured(is_proven.then_some(0))
}
