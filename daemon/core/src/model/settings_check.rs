//! Whether a document of settings will do: every problem at once, each with what would.

use std::collections::BTreeMap;

use super::ids::MemberName;
use super::member::MemberKind;
use super::parameters;
use super::settings::{Durability, MOST_CONFIRMATIONS, Mode, Settings};
use super::{SettingsChange, access, archive_only, cascade, slots, standby_cluster};

impl Settings {
    /// Every value that will not do in a cluster of these members, as `key: what is wrong (what
    /// would do)`.
    pub fn problems_among(&self, members: &BTreeMap<MemberName, MemberKind>) -> Vec<String> {
        let mut found: Vec<String> = self
            .times()
            .problems()
            .into_iter()
            .map(|text| format!("preset: {text}"))
            .collect();
        if self.seal_patience_ms > 60_000 {
            found.push("seal_patience: more than a minute (at most 1min)".to_owned());
        }
        if self.probe_limit_ms < 1000 {
            found.push("probe_limit: a busy disk takes that long (at least 1s)".to_owned());
        }
        found.extend(self.durability().problems_among(members));
        found.extend(self.recovery.problems());
        found.extend(access::problems(&self.access));
        found.extend(slots::problems(&self.slots));
        let remote = standby_cluster::REMOTE;
        if self.standby_cluster.is_some() && members.keys().any(|name| name.as_str() == remote) {
            found.push(format!(
                "standby_cluster: a member is called {remote} (another name: this one means the other cluster's primary)"
            ));
        }
        if (1..60_000).contains(&self.member_slots_ttl_ms) {
            found.push(
                "member_slots_ttl: a host that boots takes longer (at least 1min, or 0: never)"
                    .to_owned(),
            );
        }
        for (name, own) in &self.members {
            match members.get(name) {
                None => found.push(format!(
                    "members.{name}: there is no member {name} (see `clusterctl list`)"
                )),
                Some(MemberKind::Witness) => found.push(format!(
                    "members.{name}: a witness has no PostgreSQL (a member that has one)"
                )),
                Some(MemberKind::Database) => {}
            }
            if own.nofailover == Some(true)
                && own.failover_priority.is_some_and(|priority| priority > 0)
            {
                found.push(format!(
                    "members.{name}.failover_priority: contradicts nofailover (keep one)"
                ));
            }
            if let Some(named) = own.tags.get(cascade::KEY)
                && let Some(why) = self.no_source(name, named, members)
            {
                found.push(format!("members.{name}.{}: {why}", cascade::KEY));
            }
            let archive_only = own.tags.get(archive_only::KEY);
            if let Some(other) = archive_only.filter(|it| !["true", "false"].contains(&it.as_str()))
            {
                found.push(format!(
                    "members.{name}.{}: `{other}` is neither true nor false",
                    archive_only::KEY
                ));
            }
            if own.nosync == Some(true) && own.sync_priority.is_some_and(|priority| priority > 0) {
                found.push(format!(
                    "members.{name}.sync_priority: contradicts nosync (keep one)"
                ));
            }
        }
        for (place, parameters) in self.parameter_maps() {
            if parameters.len() > parameters::MOST {
                found.push(format!("{place}: too many (at most {})", parameters::MOST));
            }
            found.extend(parameters.iter().filter_map(|(name, value)| {
                let text = parameters::stored_problem(name, value)?;
                Some(format!("{place}.{name}: {text}"))
            }));
        }
        found
    }

    /// Why a member cannot stream from the one that is named for it here, if so.
    fn no_source(
        &self,
        member: &MemberName,
        named: &str,
        members: &BTreeMap<MemberName, MemberKind>,
    ) -> Option<String> {
        let mut at: MemberName = match named.parse() {
            Ok(name) => name,
            Err(why) => return Some(format!("`{named}`: {why}")),
        };
        if members.get(&at) != Some(&MemberKind::Database) {
            return Some(format!("there is no member {named} with a PostgreSQL"));
        }
        for _ in members {
            if at == *member {
                return Some(format!(
                    "the way over {named} comes back to it, and no WAL would"
                ));
            }
            let next = self.members.get(&at)?.tags.get(cascade::KEY)?;
            at = next.parse().ok()?;
        }
        None
    }

    /// Every map of PostgreSQL parameters, by the prefix of its keys.
    pub fn parameter_maps(&self) -> Vec<(String, &BTreeMap<String, String>)> {
        let mut maps = vec![
            ("parameters".to_owned(), &self.parameters),
            ("primary.parameters".to_owned(), &self.primary_parameters),
            ("standby.parameters".to_owned(), &self.standby_parameters),
        ];
        maps.extend(
            self.members
                .iter()
                .map(|(name, own)| (format!("members.{name}.parameters"), &own.parameters)),
        );
        maps
    }

    /// Whether a parameter is set that members of feature version 1 reject.
    pub fn sets_log_destination(&self) -> bool {
        let maps = self.parameter_maps();
        let mut names = maps.iter().flat_map(|(_, map)| map.keys());
        names.any(|name| {
            ["log_destination", "logging_collector"].contains(&name.to_ascii_lowercase().as_str())
        })
    }

    /// Problems that are refused in new input but tolerated in stored settings.
    pub fn input_problems(&self) -> Vec<String> {
        let mut found = access::input_problems(&self.access);
        for (place, parameters) in self.parameter_maps() {
            let directives = parameters
                .iter()
                .filter(|(name, _)| parameters::is_directive(name));
            found.extend(directives.filter_map(|(name, value)| {
                Some(format!(
                    "{place}.{name}: {}",
                    parameters::problem(name, value)?
                ))
            }));
        }
        found
    }

    /// What of `next` only a config file may say, compared with what is there already.
    pub fn problems_from_afar(&self, next: &Settings) -> Vec<String> {
        let before: BTreeMap<String, String> = self.rows().into_iter().collect();
        let mut found = next.input_problems();
        let unchanged = next
            .rows()
            .into_iter()
            .filter(|(key, value)| before.get(key) == Some(value));
        let unchanged: Vec<String> = unchanged.map(|(key, _)| format!("{key}: ")).collect();
        found.retain(|problem| !unchanged.iter().any(|key| problem.starts_with(key)));
        for (place, parameters) in next.parameter_maps() {
            for (name, value) in parameters {
                let key = format!("{place}.{name}");
                let is_new = before.get(&key) != Some(value);
                if is_new
                    && parameters::problem(name, value).is_none()
                    && let Some(text) = parameters::problem_from_afar(name, value)
                {
                    found.push(format!("{key}: {text}"));
                }
            }
        }
        found
    }
}

impl SettingsChange {
    /// See [`Settings::sets_log_destination`].
    pub fn sets_log_destination(&self) -> bool {
        self.applied_to(&Settings::default()).sets_log_destination()
    }
}

impl Durability {
    /// Every value that will not do, as `key: what is wrong (what would do)`.
    pub fn problems(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.k == 0 {
            found.push("k: nobody would confirm (at least 1, or mode `async`)".to_owned());
        }
        if self.k > MOST_CONFIRMATIONS {
            found.push(format!("k: too many (at most {MOST_CONFIRMATIONS})"));
        }
        if self.k_min == 0 {
            found.push("k_min: 0 is mode `sync` (at least 1)".to_owned());
        }
        if self.mode == Mode::Strict && self.k_min > self.k {
            found.push(format!("k_min: more than k (at most {})", self.k));
        }
        for (member, zone) in &self.zones {
            if zone.trim().is_empty() {
                found.push(format!(
                    "zones: the zone of {member} has no name (any text)"
                ));
            }
        }
        found
    }

    /// The same, and what will not do in a cluster of these members.
    pub fn problems_among(&self, members: &BTreeMap<MemberName, MemberKind>) -> Vec<String> {
        let mut found = self.problems();
        let databases = members
            .values()
            .filter(|kind| **kind == MemberKind::Database)
            .count() as u64;
        if self.mode == Mode::Strict && u64::from(self.k_min) >= databases {
            found.push(match databases.saturating_sub(1) {
                0 => "mode: strict without a standby: every write would wait (sync, or another \
                      member)"
                    .to_owned(),
                most => format!(
                    "k_min: there are {most} standbys at most, every write would wait (at most \
                     {most})"
                ),
            });
        }
        for member in self.zones.keys().filter(|name| !members.contains_key(name)) {
            found.push(format!(
                "zones: there is no member {member} (see `clusterctl list`)"
            ));
        }
        found
    }
}
