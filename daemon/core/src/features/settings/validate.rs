//! Validates settings and reports all problems at once.

use std::collections::BTreeMap;

use super::table::SETTINGS;
use super::values::{Durability, MAX_SYNC_STANDBYS, Settings};
use super::{access, parameters};
use crate::base::durability::Mode;
use crate::base::{MemberKind, MemberName, remote_primary};
use crate::features::replication::{archive_only, cascade};
use crate::features::slots;

impl Settings {
    /// Validates the settings for a cluster of these members. Returns one `key: message` entry per
    /// problem.
    pub fn problems_among(&self, members: &BTreeMap<MemberName, MemberKind>) -> Vec<String> {
        let mut messages: Vec<String> = self
            .times()
            .problems()
            .into_iter()
            .map(|text| format!("preset: {text}"))
            .collect();
        messages.extend(SETTINGS.iter().filter_map(|setting| setting.problem(self)));
        messages.extend(self.durability().problems_among(members));
        messages.extend(access::problems(&self.access));
        messages.extend(slots::state::problems(&self.slots));
        let remote = remote_primary::REMOTE;
        if self.standby_cluster.is_some() && members.keys().any(|name| name.as_str() == remote) {
            messages.push(format!(
                "standby_cluster: the member name {remote} is reserved for the remote \
                 primary (use another name)"
            ));
        }
        for (name, overrides) in &self.members {
            match members.get(name) {
                None => messages.push(format!(
                    "members.{name}: there is no member {name} (see `clusterctl list`)"
                )),
                Some(MemberKind::Witness) => messages.push(format!(
                    "members.{name}: a witness has no PostgreSQL (specify a database member)"
                )),
                Some(MemberKind::Database) => {}
            }
            if overrides.nofailover == Some(true)
                && overrides
                    .failover_priority
                    .is_some_and(|priority| priority > 0)
            {
                messages.push(format!(
                    "members.{name}.failover_priority: contradicts nofailover (keep one)"
                ));
            }
            if let Some(upstream) = overrides.tags.get(cascade::KEY)
                && let Some(reason) = self.upstream_problem(name, upstream, members)
            {
                messages.push(format!("members.{name}.{}: {reason}", cascade::KEY));
            }
            let archive_only = overrides.tags.get(archive_only::KEY);
            if let Some(other) =
                archive_only.filter(|value| !["true", "false"].contains(&value.as_str()))
            {
                messages.push(format!(
                    "members.{name}.{}: invalid value `{other}` (expected true or false)",
                    archive_only::KEY
                ));
            }
            if overrides.nosync == Some(true)
                && overrides.sync_priority.is_some_and(|priority| priority > 0)
            {
                messages.push(format!(
                    "members.{name}.sync_priority: contradicts nosync (keep one)"
                ));
            }
        }
        for (prefix, parameters) in self.parameter_maps() {
            if parameters.len() > parameters::MAX_PARAMETERS {
                messages.push(format!(
                    "{prefix}: too many (at most {})",
                    parameters::MAX_PARAMETERS
                ));
            }
            messages.extend(parameters.iter().filter_map(|(name, value)| {
                let text = parameters::stored_problem(name, value)?;
                Some(format!("{prefix}.{name}: {text}"))
            }));
        }
        messages
    }

    /// Why `member` cannot stream from the configured upstream, or `None` if it can.
    fn upstream_problem(
        &self,
        member: &MemberName,
        upstream: &str,
        members: &BTreeMap<MemberName, MemberKind>,
    ) -> Option<String> {
        let mut current: MemberName = match upstream.parse() {
            Ok(name) => name,
            Err(reason) => return Some(format!("`{upstream}`: {reason}")),
        };
        if members.get(&current) != Some(&MemberKind::Database) {
            return Some(format!("there is no database member {upstream}"));
        }
        for _ in members {
            if current == *member {
                return Some(format!(
                    "streaming from {upstream} would create a replication cycle"
                ));
            }
            let next = self.members.get(&current)?.tags.get(cascade::KEY)?;
            current = next.parse().ok()?;
        }
        None
    }

    /// Every map of PostgreSQL parameters, with the prefix of its settings keys.
    pub fn parameter_maps(&self) -> Vec<(String, &BTreeMap<String, String>)> {
        let mut maps = vec![
            ("parameters".to_owned(), &self.parameters),
            ("primary.parameters".to_owned(), &self.primary_parameters),
            ("standby.parameters".to_owned(), &self.standby_parameters),
        ];
        maps.extend(self.members.iter().map(|(name, overrides)| {
            (format!("members.{name}.parameters"), &overrides.parameters)
        }));
        maps
    }

    /// Problems that are refused in new input but tolerated in stored settings.
    pub fn input_problems(&self) -> Vec<String> {
        let mut messages = access::input_problems(&self.access);
        let has_zones = self.zones.values().min() != self.zones.values().max();
        if self.require_other_zone && !(self.mode == Mode::Strict && has_zones) {
            messages.push("require_other_zone: needs mode=strict, and members in two zones (set zones.MEMBER)".to_owned());
        }
        for (prefix, parameters) in self.parameter_maps() {
            let directives = parameters
                .iter()
                .filter(|(name, _)| parameters::is_directive(name));
            messages.extend(directives.filter_map(|(name, value)| {
                Some(format!(
                    "{prefix}.{name}: {}",
                    parameters::problem(name, value)?
                ))
            }));
        }
        messages
    }

    /// Checks the values that `next` adds or changes against the restrictions for network input.
    pub fn remote_problems(&self, next: &Settings) -> Vec<String> {
        let before: BTreeMap<String, String> = self.rows().into_iter().collect();
        let mut messages = next.input_problems();
        let unchanged = next
            .rows()
            .into_iter()
            .filter(|(key, value)| before.get(key) == Some(value));
        let unchanged: Vec<String> = unchanged.map(|(key, _)| format!("{key}: ")).collect();
        messages.retain(|problem| !unchanged.iter().any(|key| problem.starts_with(key)));
        for (prefix, parameters) in next.parameter_maps() {
            for (name, value) in parameters {
                let key = format!("{prefix}.{name}");
                let is_new = before.get(&key) != Some(value);
                if is_new
                    && parameters::problem(name, value).is_none()
                    && let Some(text) = parameters::remote_problem(name, value)
                {
                    messages.push(format!("{key}: {text}"));
                }
            }
        }
        messages
    }
}

impl Durability {
    /// Validates the values on their own and returns one `key: message` entry per problem.
    pub fn problems(&self) -> Vec<String> {
        let mut messages = Vec::new();
        if self.k == 0 {
            messages.push(
                "sync_standbys: must be at least 1 (use mode `async` for no synchronous standby)"
                    .to_owned(),
            );
        }
        if self.k > MAX_SYNC_STANDBYS {
            messages.push(format!(
                "sync_standbys: too many (at most {MAX_SYNC_STANDBYS})"
            ));
        }
        if self.k_min == 0 {
            messages.push(
                "min_sync_standbys: must be at least 1 (use mode `sync` to allow writes without a standby)"
                    .to_owned(),
            );
        }
        if self.mode == Mode::Strict && self.k_min > self.k {
            messages.push(format!(
                "min_sync_standbys: must not exceed sync_standbys (at most {})",
                self.k
            ));
        }
        for (member, zone) in &self.zones {
            if zone.trim().is_empty() {
                messages.push(format!(
                    "zones: the zone name of {member} must not be empty"
                ));
            }
        }
        messages
    }

    /// Like [`Durability::problems`], and also validates against the cluster's members.
    pub fn problems_among(&self, members: &BTreeMap<MemberName, MemberKind>) -> Vec<String> {
        let mut messages = self.problems();
        let databases = members
            .values()
            .filter(|kind| **kind == MemberKind::Database)
            .count() as u64;
        if self.mode == Mode::Strict && u64::from(self.k_min) >= databases {
            messages.push(match databases.saturating_sub(1) {
                0 => "mode: strict requires a standby, or every write would block (use sync, or \
                 add a member)"
                    .to_owned(),
                standbys => format!(
                    "min_sync_standbys: exceeds the number of standbys, so every write would block (at \
                     most {standbys})"
                ),
            });
        }
        for member in self.zones.keys().filter(|name| !members.contains_key(name)) {
            messages.push(format!(
                "zones: there is no member {member} (see `clusterctl list`)"
            ));
        }
        messages
    }
}
