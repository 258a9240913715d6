//! What would stop working if a member became the primary.
//!
//! A limitation lowers a member's rank and is shown to the operator. It never prevents a promotion.

use crate::base::finding::Code;
use crate::base::{MemberKind, MemberName};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::slots::state::PermanentSlot;

/// A member's limitations as text, the most serious kind first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limitations {
    /// Logins or queries would fail, or return wrong results.
    databases: Vec<String>,
    /// Consumers would lose their position, which no later repair of the host brings back.
    slots: Vec<String>,
    /// WAL would not be archived.
    archiving: Vec<String>,
    /// Callbacks, poolers and other local configuration would not work as before.
    configuration: Vec<String>,
}

/// Orders members by their limitations; less is better.
pub(super) type Severity = [usize; 4];

impl Limitations {
    /// The limitations that the member's latest report shows.
    pub fn of(view: &ClusterView, member: &MemberName) -> Limitations {
        let Some(own) = view.reports.get(member).map(|seen| &*seen.report) else {
            return Limitations::default();
        };
        let failure = |check: &str| {
            Some(
                own.health
                    .status
                    .checks
                    .get(check)?
                    .problem()?
                    .message
                    .clone(),
            )
        };
        let mut found = Limitations::differences(view, own);
        let of_databases = [
            Code::DatabaseLogins,
            Code::DatabaseDependencies,
            Code::CollationVersions,
            Code::EndpointAddresses,
        ];
        let failures = of_databases.map(|code| failure(code.name()));
        found.databases.extend(failures.into_iter().flatten());
        found.slots = lost_slots(view, own);
        found.archiving.extend(
            failure(Code::BackupConfiguration.name()).or_else(|| failure(Code::Repository.name())),
        );
        found.configuration.extend(failure(Code::Commands.name()));
        found
    }

    /// Those that only a comparison shows. A standby is compared with the primary, whose values
    /// count as correct. The primary only needs the items that another member has.
    pub(crate) fn differences(view: &ClusterView, own: &MemberReport) -> Limitations {
        let primary = last_primary(view).filter(|primary| primary.member != own.member);
        let others: Vec<&MemberReport> = match primary {
            Some(primary) => vec![primary],
            None => view
                .state
                .members
                .keys()
                .filter_map(|name| view.fresh(name))
                .collect(),
        };
        let mut found = Limitations::default();
        let mut listed = Vec::new();
        for other in others {
            let (Some(ours), Some(theirs)) = (&own.health.status.host, &other.health.status.host)
            else {
                continue;
            };
            // Any member may deliver the webhooks as the Raft leader, or answer an administrator.
            let both_may_serve = may_serve(view, &own.member) && may_serve(view, &other.member);
            let is_shared = |item: &&str| both_may_serve || item.starts_with("webhooks.");
            let missing = ours.lacks(theirs).into_iter().filter(is_shared);
            let missing = missing.map(|item| (item, "is missing, unlike on"));
            let conflicts = ours.conflicts(theirs).into_iter().filter(|item| {
                primary.is_some() && (is_shared(item) || item.starts_with("security."))
            });
            for (item, how) in missing.chain(conflicts.map(|item| (item, "differs from that of"))) {
                if !listed.contains(&item) {
                    listed.push(item);
                    found
                        .kind_of(item)
                        .push(format!("{item} {how} {}", other.member));
                }
            }
            if let Some(count @ 1..) = ours.missing_rules(theirs)
                && primary.is_some()
                && both_may_serve
            {
                found.configuration.push(format!(
                    "clusterd-imported.json lacks {count} of the imported access rules of {}",
                    other.member
                ));
            }
        }
        found
    }

    fn kind_of(&mut self, item: &str) -> &mut Vec<String> {
        match item.split('.').next() {
            Some("archive_command") => &mut self.archiving,
            _ => &mut self.configuration,
        }
    }

    pub(crate) fn affects_databases(&self) -> bool {
        !self.databases.is_empty()
    }

    pub(crate) fn severity(&self) -> Severity {
        [
            &self.databases,
            &self.slots,
            &self.archiving,
            &self.configuration,
        ]
        .map(Vec::len)
    }

    /// One line for each limitation.
    pub fn into_lines(self) -> Vec<String> {
        [
            self.databases,
            self.slots,
            self.archiving,
            self.configuration,
        ]
        .concat()
    }
}

/// Whether the member is the primary or may become it.
fn may_serve(view: &ClusterView, name: &MemberName) -> bool {
    let member = view.state.members.get(name);
    member.is_some_and(|member| member.kind == MemberKind::Database)
        && (view.state.never_promoted(name).is_none()
            || last_primary(view).is_some_and(|primary| primary.member == *name))
}

/// The latest report of the standby leader, or of the current or last primary, however old.
fn last_primary<'a>(view: &ClusterView<'a>) -> Option<&'a MemberReport> {
    let holder = view.state.latest_epoch.as_ref().map(|epoch| &epoch.holder);
    let name = view.state.standby_leader.as_ref().or(holder)?;
    view.reports.get(name).map(|seen| &*seen.report)
}

/// Whether another member is the standby leader and has the slot. PostgreSQL does not synchronize
/// slots to a cascading standby, so any copy on `member` is out of date, unless it comes from a paired site.
fn is_only_on_standby_leader(view: &ClusterView, member: &MemberName, name: &str) -> bool {
    let leader = view.state.standby_leader.as_ref();
    let leader = leader.filter(|leader| *leader != member && view.state.site.pairing.is_none());
    let report = leader.and_then(|leader| view.fresh(leader));
    let mut slots = report
        .into_iter()
        .flat_map(|report| &report.health.slots.observed);
    slots.any(|slot| slot.name == name && slot.has_failover && slot.confirmed.is_some())
}

/// The slots whose consumers could not resume on this member.
fn lost_slots(view: &ClusterView, own: &MemberReport) -> Vec<String> {
    let declared = &view.state.settings.slots;
    let copy = |name: &str| {
        own.health
            .slots
            .observed
            .iter()
            .find(|slot| slot.name == name)
    };
    let mut lost = Vec::new();
    for (name, kind) in declared {
        let trouble = match copy(name) {
            Some(slot) => slot.trouble.as_deref(),
            None => (*kind != PermanentSlot::Physical).then_some("has not been reported yet"),
        };
        let trouble = trouble.or_else(|| {
            is_only_on_standby_leader(view, &own.member, name)
                .then_some("is synchronized only to the standby leader")
        });
        lost.extend(trouble.map(|trouble| format!("slot {name}: {trouble}")));
    }
    if let Some(primary) = last_primary(view).filter(|primary| primary.member != own.member) {
        let undeclared = primary.health.slots.observed.iter().filter(|slot| {
            slot.is_logical() && !slot.is_lost && !declared.contains_key(&slot.name)
        });
        lost.extend(undeclared.filter_map(|slot| {
            let trouble = match copy(&slot.name) {
                Some(copy) => copy.trouble.as_deref()?,
                None => "has not been copied yet",
            };
            Some(format!("slot {}: {trouble}", slot.name))
        }));
    }
    lost
}
