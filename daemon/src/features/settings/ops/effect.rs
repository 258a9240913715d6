//! Confirms from the members' reports that a change of parameters or access rules is in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::features::settings::precedence::Source;
use cluster_core::features::settings::resolve::PARAMETERS;
use cluster_core::{Assignment, MemberReport, PostgresStatus, Settings};

use crate::api::handle::ClusterHandle;
use crate::features::status::topology::{self, MemberFacts};
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// With validation, this stays below the 20 seconds for which `clusterctl` waits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of a change that the members pass on to PostgreSQL.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerChange {
    /// The key prefix and name of each parameter that is changed, or assigned its current value.
    parameters: BTreeSet<(String, String)>,
    has_access_rules: bool,
    /// The change is part of no revision below this one.
    min_revision: u64,
}

/// The effect of a change.
#[derive(Debug, Default)]
pub(crate) struct Effect {
    /// Where it is known not to be in effect, and why.
    pub(crate) obstacles: Vec<String>,
    /// Where it is in effect, and where that is unknown.
    pub(crate) notes: Vec<String>,
    /// The members on which even a restart would not put it into effect.
    pub(crate) ineffective_on: Vec<String>,
    is_awaited: bool,
}

/// Why a member does not use a change.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// An override or a rejection, as text.
    Lasting(String),
    /// This parameter needs a restart.
    Restart(String),
}

fn parameters(settings: &Settings) -> BTreeMap<(String, String), &String> {
    let maps = settings.parameter_maps().into_iter();
    maps.flat_map(|(prefix, map)| {
        map.iter()
            .map(move |(name, value)| ((prefix.clone(), name.clone()), value))
    })
    .collect()
}

impl ServerChange {
    pub(crate) fn new(status: &LocalStatus, next: &Settings, assigned: &[Assignment]) -> Self {
        let before = &status.state.settings;
        let assigned: BTreeSet<String> = assigned.iter().map(Assignment::row_key).collect();
        let (old, new) = (parameters(before), parameters(next));
        let keys = old.keys().chain(new.keys()).filter(|key| {
            old.get(*key) != new.get(*key) || assigned.contains(&format!("{}.{}", key.0, key.1))
        });
        Self {
            parameters: keys.cloned().collect(),
            has_access_rules: before.access != next.access,
            min_revision: status.state.settings_revision() + u64::from(before != next),
        }
    }

    /// Waits until every running server has loaded the committed change.
    pub(crate) async fn confirm(&self, cluster: &ClusterHandle, lease: &dyn LeaseView) -> Effect {
        let mut effect = Effect::default();
        if self.parameters.is_empty() && !self.has_access_rules {
            return effect;
        }
        let mut status = cluster.subscribe();
        let confirmed = status.wait_for(|status| {
            effect = self.effect(status, lease);
            !effect.is_awaited
        });
        // After a timeout, the notes name the members that are late.
        let _ = tokio::time::timeout(CONFIRM_TIMEOUT, confirmed).await;
        effect
    }

    fn effect(&self, status: &LocalStatus, lease: &dyn LeaseView) -> Effect {
        let revision = self.min_revision.max(status.state.settings_revision());
        let (mut effect, mut confirmed) = (Effect::default(), Vec::new());
        let mut obstacles: BTreeMap<Obstacle, Vec<&str>> = BTreeMap::new();
        let members = topology::members(status, lease.now());
        for (name, _) in status.state.databases() {
            let facts = members.iter().find(|facts| facts.name == name);
            match current_report(facts, revision) {
                Ok(report) => match self.obstacles(&status.state.settings, report) {
                    None => {}
                    Some(found) if found.is_empty() => confirmed.push(name.as_str()),
                    Some(found) => {
                        if found.iter().any(|it| matches!(it, Obstacle::Lasting(_))) {
                            effect.ineffective_on.push(name.to_string());
                        }
                        for obstacle in found {
                            obstacles.entry(obstacle).or_default().push(name.as_str());
                        }
                    }
                },
                Err(why) => {
                    effect.is_awaited |= matches!(why, Unconfirmed::Late);
                    effect.notes.push(format!("not confirmed on {name}: {why}"));
                }
            }
        }
        for (obstacle, names) in obstacles {
            let names = names.join(", ");
            effect.obstacles.push(match obstacle {
                Obstacle::Lasting(cause) => format!("NOT in effect on {names}: {cause}"),
                Obstacle::Restart(name) => {
                    format!("pending on {names}: {name} needs `clusterctl restart --pending`")
                }
            });
        }
        if !confirmed.is_empty() {
            effect
                .notes
                .push(format!("in effect on {}", confirmed.join(", ")));
        }
        effect
    }

    /// What keeps the change from taking effect on a member. `None` if it is meant for others.
    fn obstacles(&self, settings: &Settings, report: &MemberReport) -> Option<BTreeSet<Obstacle>> {
        let of_role = match report.postgres {
            PostgresStatus::Primary(_) => "primary.parameters",
            _ => "standby.parameters",
        };
        let of_member = format!("members.{}.parameters", report.member);
        let layers = [
            (Source::Cluster, "parameters"),
            (Source::Role, of_role),
            (Source::Member, &of_member),
        ];
        let by_precedence: Vec<&str> = PARAMETERS.ascending(layers).collect();
        let (values, refusal) = (
            parameters(settings),
            report.health.settings.refusal.as_ref(),
        );
        let overrides = &report.health.settings.effect.as_ref()?.overrides;
        let (mut found, mut is_affected) = (BTreeSet::new(), self.has_access_rules);
        for (prefix, name) in &self.parameters {
            let Some(level) = by_precedence.iter().position(|other| other == prefix) else {
                continue;
            };
            is_affected = true;
            let value = |prefix: &str| values.get(&(prefix.to_owned(), name.clone()));
            if let Some(higher) = by_precedence[level..]
                .iter()
                .rfind(|other| value(other).is_some())
                && value(higher) != value(prefix)
            {
                found.insert(Obstacle::Lasting(format!(
                    "{name}: {higher}.{name} takes precedence"
                )));
            }
            found.extend(
                overrides
                    .get(name)
                    .map(|cause| Obstacle::Lasting(format!("{name}: {cause}"))),
            );
            let mut pending = report.pending_restart().iter();
            if pending.any(|pending| pending.name.eq_ignore_ascii_case(name)) {
                found.insert(Obstacle::Restart(name.clone()));
            }
        }
        let rules = cluster_core::features::settings::access::rows(&settings.access);
        let is_changed = |name: &String| {
            self.parameters.iter().any(|(_, other)| other == name)
                || self.has_access_rules && rules.iter().any(|(key, _)| key == name)
        };
        if let Some(refusal) = refusal
            && refusal
                .parameters
                .iter()
                .any(|refused| is_changed(&refused.name))
        {
            found.insert(Obstacle::Lasting(format!("PostgreSQL rejected {refusal}")));
        }
        is_affected.then_some(found)
    }
}

/// Why the effect on a member is unknown.
#[derive(Debug, thiserror::Error)]
enum Unconfirmed {
    #[error("it is unreachable, and applies the change when it returns")]
    Unreachable,
    #[error("PostgreSQL is {0}; the change applies once it runs")]
    NotRunning(&'static str),
    #[error("it has not applied the change yet (see `clusterctl status`)")]
    Late,
}

/// The member's report, if it describes `revision`.
fn current_report<'a>(
    facts: Option<&MemberFacts<'a>>,
    revision: u64,
) -> Result<&'a MemberReport, Unconfirmed> {
    let report = facts.and_then(|facts| facts.report.filter(|_| facts.is_fresh));
    let report = report.ok_or(Unconfirmed::Unreachable)?;
    if !matches!(
        report.postgres,
        PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
    ) {
        return Err(Unconfirmed::NotRunning(report.postgres.as_str()));
    }
    let effect = report.health.settings.effect.as_ref();
    let effect = effect.ok_or(Unconfirmed::Late)?;
    if effect.revision < Some(revision) || report.health.settings.pending_restart.is_none() {
        return Err(Unconfirmed::Late);
    }
    Ok(report)
}
