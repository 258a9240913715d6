//! Members of two releases apply the same Raft log, so they must agree on every command.

use anyhow::{Result, ensure};
use cluster_core::{Applied, ClusterState, StampedCommand, apply};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::fixtures::{self, PREVIOUS, RELEASES};
use crate::{formats, samples};

/// A log in which a cluster forms, fails over and handles requests.
pub fn log() -> Result<Vec<StampedCommand>> {
    let lines = include_str!("../../daemon/core/tests/stored/commands-1.jsonl").lines();
    lines.map(|line| Ok(serde_json::from_str(line)?)).collect()
}

fn released<T: Serialize + DeserializeOwned>(release: &str, name: &str) -> Result<Vec<T>> {
    let lines = formats::released::<T>(&format!("{release}/{name}"))?;
    lines
        .iter()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

fn variant(stamp: &StampedCommand) -> Result<String> {
    Ok(match serde_json::to_value(&stamp.command)? {
        Value::Object(tagged) => tagged.keys().cloned().collect(),
        unit => serde_json::from_value(unit)?,
    })
}

/// Applies every released command to every released state, and to each state along `log`.
#[test]
fn commands_are_accepted_and_rejected_as_released() -> Result<()> {
    RELEASES
        .iter()
        .try_for_each(|release| check_outcomes(release))
}

fn check_outcomes(release: &str) -> Result<()> {
    let mut states: Vec<ClusterState> = released(release, "cluster_state")?;
    let mut state = ClusterState::default();
    for (index, stamp) in (1..).zip(log()?) {
        if apply(&mut state, index, &stamp) == Ok(Applied::Changed) {
            states.push(state.clone());
        }
    }
    let mut rows = Vec::new();
    for stamp in released::<StampedCommand>(release, "command")?
        .iter()
        .chain(&log()?)
    {
        let outcome = |state: &ClusterState| match apply(&mut state.clone(), 100, stamp) {
            Ok(Applied::Changed) => 'C',
            Ok(Applied::Unchanged) => 'u',
            Err(_) => '-',
        };
        let outcomes: String = states.iter().map(outcome).collect();
        rows.push(format!("{outcomes} {}", variant(stamp)?));
    }
    let name = format!("{release}/command_outcomes.txt");
    let expected = fixtures::lines(&name, || Ok(rows.clone()))?;
    ensure!(
        rows.len() == expected.len(),
        "the number of commands changed"
    );
    for (number, (now, before)) in (1..).zip(rows.iter().zip(&expected)) {
        ensure!(
            now == before,
            "{name}:{number}\nreleased {before}\nnow      {now}"
        );
    }
    Ok(())
}

/// The field and variant names in a value, together with its other strings.
fn names(value: Value) -> Vec<String> {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .flat_map(|(key, value)| names(value).into_iter().chain([key]))
            .collect(),
        Value::Array(items) => items.into_iter().flat_map(names).collect(),
        Value::String(text) => vec![text],
        _ => Vec::new(),
    }
}

#[test]
fn every_command_has_a_released_fixture_or_a_newer_feature_version() -> Result<()> {
    let (release, feature_version) = (PREVIOUS, cluster_core::cluster::feature_version::OLDEST);
    let mut known = fixtures::Names::new();
    for stamp in released::<StampedCommand>(release, "command")? {
        ensure!(
            stamp.command.feature_version() <= feature_version,
            "a mixed cluster would refuse {stamp:?}"
        );
        known.extend(names(serde_json::to_value(stamp)?));
    }
    for stamp in samples::of::<StampedCommand>()?.values {
        let mut unknown = names(serde_json::to_value(&stamp)?);
        unknown.retain(|name| !known.contains(name));
        ensure!(
            unknown.is_empty() || stamp.command.feature_version() > feature_version,
            "{} needs a higher feature version: release {release} does not know {unknown:?}",
            variant(&stamp)?
        );
    }
    Ok(())
}
