//! Finds what would change for applications if the passive site became the active one.

use std::collections::BTreeSet;

use super::state::settings::{AccessLine, SiteSettings, Value};
use crate::base::text::single_quoted;
use crate::features::settings::access_tokens::fields;
use crate::features::settings::hba_rule::Rule;
use crate::features::settings::secrets::MASK;
use crate::features::settings::{access, literal};

/// PostgreSQL's defaults of the parameters that a standby must not set lower than its primary.
const RECOVERY_DEFAULTS: [(&str, u64); 5] = [
    ("max_connections", 100),
    ("max_worker_processes", 8),
    ("max_wal_senders", 10),
    ("max_prepared_transactions", 0),
    ("max_locks_per_transaction", 64),
];

/// The methods that a client with a password passes.
const PASSWORD_METHODS: [&str; 3] = ["scram-sha-256", "md5", "password"];

/// How much a difference matters, the most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// It would lock clients out or stop WAL replay.
    Breaking,
    /// The behavior would change.
    Notable,
    /// It is normal between sites, and is mentioned only before a promotion.
    Expected,
}

/// One difference between the sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// How much it matters.
    pub impact: Impact,
    /// The setting.
    pub name: String,
    /// What each site has.
    pub detail: String,
    /// How the passive site can be made to match.
    pub remedy: String,
}

/// The names and settings of both sites.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    /// The site whose values count as correct.
    pub active: (&'a str, &'a SiteSettings),
    /// The site that would be promoted.
    pub passive: (&'a str, &'a SiteSettings),
}

impl Comparison<'_> {
    /// All differences, the most serious first.
    pub fn differences(&self) -> Vec<Difference> {
        let (active, passive) = (self.active.1, self.passive.1);
        let mut all = self.hba();
        all.extend(self.ident());
        let names = active.parameters.keys().chain(passive.parameters.keys());
        let names: BTreeSet<&String> = names.collect();
        all.extend(names.into_iter().filter_map(|name| self.parameter(name)));
        for (key, value) in &active.cluster {
            let theirs = passive.cluster.get(key).map(String::as_str);
            let part = super::settings::ENDPOINT_PARTS
                .iter()
                .find(|(_, name, _)| name == key);
            // The number of standbys is not comparable between modes.
            if theirs != Some(value)
                && (theirs.is_some() || key.starts_with("slots.") || part.is_some())
            {
                let detail = self.values(Some(value), theirs);
                let pool_mode =
                    (key == super::state::settings::POOL_MODE).then_some(value.as_str());
                let remedy = match part.map(|(_, _, option)| *option).or(pool_mode) {
                    Some(option) => format!(
                        "run `clusterctl endpoint enable {option}` on {}",
                        self.passive.0
                    ),
                    None => self.set(key, value),
                };
                all.push(difference(false, key, detail, remedy));
            }
        }
        for item in &active.host_items {
            if !passive.host_items.contains(item) {
                let detail = format!("it is configured only on {}", self.active.0);
                let site = self.passive.0;
                let remedy = match item.split_once('.') {
                    Some(("preload_libraries", name)) => format!(
                        "on {site}, add {name} to the setting parameters.shared_preload_libraries"
                    ),
                    Some(("webhooks", _)) => format!("run `clusterctl webhook add` on {site}"),
                    Some(_) | None => self.edit("add it"),
                };
                all.push(difference(false, item, detail, remedy));
            }
        }
        all.sort_by_key(|found| found.impact);
        all
    }

    fn values(&self, active: Option<&str>, passive: Option<&str>) -> String {
        let [one, other] = [active, passive].map(|value| value.unwrap_or("not set"));
        format!("{one} on {}, {other} on {}", self.active.0, self.passive.0)
    }

    fn set(&self, key: &str, value: &str) -> String {
        let assignment = single_quoted(&format!("{key}={value}"));
        format!(
            "on {}, run: clusterctl settings set {assignment}",
            self.passive.0
        )
    }

    fn edit(&self, change: &str) -> String {
        let name = self.passive.0;
        format!("{change} in the config file of each member of {name}, and run `clusterctl reload`")
    }

    fn parameter(&self, name: &str) -> Option<Difference> {
        let [active, passive] = [self.active.1, self.passive.1].map(|it| it.parameters.get(name));
        let plain = |it: &Value| (it.text.replace(' ', "").to_lowercase(), it.checksum);
        let default = RECOVERY_DEFAULTS.iter().find(|it| it.0 == name);
        let number = |value: Option<&Value>| match value {
            Some(value) => default.and(value.text.parse::<u64>().ok()),
            None => default.map(|it| it.1),
        };
        let limits = number(active).zip(number(passive));
        if active.map(plain) == passive.map(plain) || limits.is_some_and(|it| it.0 == it.1) {
            return None;
        }
        let mut detail = self.values(active.map(|it| &*it.text), passive.map(|it| &*it.text));
        let stops_replay = limits.is_some_and(|(active, passive)| active > passive);
        if stops_replay {
            detail += "; WAL replay stops on a standby with a lower value";
        }
        let key = passive.map_or(Some(format!("parameters.{name}")), |it| it.key.clone());
        let remedy = match (key, active) {
            (None, _) => self.edit("reset any ALTER SYSTEM value, make it equal"),
            (Some(key), None) => self.set(&key, ""),
            (Some(key), Some(value)) if value.text == MASK => {
                let (set, from) = (self.set(&key, "VALUE"), self.active.0);
                format!("with the value that {from} has, {set}")
            }
            (Some(key), Some(value)) => self.set(&key, &literal::write(&key, &value.text)),
        };
        Some(difference(stops_replay, name, detail, remedy))
    }

    fn ident(&self) -> Vec<Difference> {
        let (active, passive) = (&self.active.1.ident, &self.passive.1.ident);
        let missing = active.iter().filter(|line| !has_line(passive, line));
        let mut used = Vec::new();
        let missing = missing.map(|line| {
            let remedy = self.add(line, "ident", passive, &mut used);
            self.line(Impact::Breaking, line, self.active.0, remedy)
        });
        let extra = passive.iter().filter(|line| !has_line(active, line));
        let extra =
            extra.map(|line| self.line(Impact::Notable, line, self.passive.0, self.remove(line)));
        missing.chain(extra).collect()
    }

    /// Compares how the connections of each line are authenticated, so that neither the numbers of
    /// the lines nor a rule that a broader one includes are differences.
    fn hba(&self) -> Vec<Difference> {
        let (active, passive) = (&self.active.1.hba, &self.passive.1.hba);
        let rules = [active, passive].map(|lines| -> Vec<Rule> {
            lines
                .iter()
                .filter_map(|it| Rule::parse(&it.text))
                .collect()
        });
        let impact_of = |line: &AccessLine, others: &[AccessLine]| match Rule::parse(&line.text) {
            Some(rule) => hba_impact(&rule, &rules[0], &rules[1]),
            None => (!has_line(others, line)).then_some(Impact::Notable),
        };
        // As after `init --allow` with another network at each site.
        let is_per_site = |line: &AccessLine, others: &[AccessLine]| {
            let is_initial = line
                .key
                .as_ref()
                .is_none_or(|key| access::is_initial(key, &line.text));
            let rule = Rule::parse(&line.text).filter(|_| is_initial);
            rule.is_some_and(|it| it.network_of_everyone().is_some()) && !has_line(others, line)
        };
        let has_own_clients = passive
            .iter()
            .any(|it| is_per_site(it, active) && !it.is_own_subnet);
        let (mut all, mut used) = (Vec::new(), Vec::new());
        for line in active {
            let impact = match impact_of(line, passive) {
                None => continue,
                Some(_) if line.is_own_subnet && !has_line(passive, line) => Impact::Expected,
                Some(_) if has_own_clients && is_per_site(line, passive) => Impact::Notable,
                Some(impact) => impact,
            };
            let remedy = self.add(line, "hba", passive, &mut used);
            all.push(self.line(impact, line, self.active.0, remedy));
        }
        for line in passive.iter().filter(|line| !has_line(active, line)) {
            match impact_of(line, active) {
                None => {}
                Some(Impact::Notable) if line.is_own_subnet => {}
                Some(impact) => {
                    all.push(self.line(impact, line, self.passive.0, self.remove(line)))
                }
            }
        }
        all
    }

    fn line(&self, impact: Impact, line: &AccessLine, site: &str, remedy: String) -> Difference {
        let mut detail = format!("`{}` is in effect only on {site}", line.text);
        if impact != Impact::Notable {
            detail += &format!("; {} would refuse these logins", self.passive.0);
        }
        let name = line.key.as_deref().unwrap_or("postgres.hba");
        Difference {
            impact,
            ..difference(false, name, detail, remedy)
        }
    }

    /// The remedy for a missing line. It overwrites none of `present`, nor a key in `used`.
    fn add(
        &self,
        line: &AccessLine,
        list: &str,
        present: &[AccessLine],
        used: &mut Vec<String>,
    ) -> String {
        if has_line(present, line) {
            return format!("give the rules of {} the same order", self.passive.0);
        }
        if line.text.contains(MASK) {
            return self.edit("add the line to postgres.hba");
        }
        let is_free = |key: &String| {
            !used.contains(key) && present.iter().all(|it| it.key.as_ref() != Some(key))
        };
        let others = (9000..).map(|number| format!("{list}.{number}"));
        let mut keys = line.key.iter().cloned().chain(others);
        let key = keys.find(is_free).unwrap_or_default();
        used.push(key.clone());
        self.set(&key, &line.text)
    }

    fn remove(&self, line: &AccessLine) -> String {
        match &line.key {
            Some(key) => self.set(key, ""),
            None => self.edit("remove the line from postgres.hba"),
        }
    }
}

fn difference(is_breaking: bool, name: &str, detail: String, remedy: String) -> Difference {
    Difference {
        impact: if is_breaking {
            Impact::Breaking
        } else {
            Impact::Notable
        },
        name: name.to_owned(),
        detail,
        remedy,
    }
}

fn has_line(lines: &[AccessLine], line: &AccessLine) -> bool {
    let wanted = fields(&line.text);
    lines.iter().any(|it| fields(&it.text) == wanted)
}

/// `None` if both sites authenticate the connections of `rule` in the same way.
fn hba_impact(rule: &Rule, active: &[Rule], passive: &[Rule]) -> Option<Impact> {
    let is_password =
        |method: &[String]| matches!(method, [it] if PASSWORD_METHODS.contains(&&**it));
    let methods = rule.methods_in(active).zip(rule.methods_in(passive));
    let impacts = methods.filter_map(|methods| match methods {
        (one, other) if one == other => None,
        (None, _) => Some(Impact::Notable),
        (Some(_), Some(other)) if other == ["trust"] => Some(Impact::Notable),
        (Some(one), Some(other)) if is_password(one) && is_password(other) => Some(Impact::Notable),
        // The options may name the site's own directory server.
        (Some(one), Some(other)) if one[0] == other[0] && one.len() > 1 => Some(Impact::Notable),
        (Some(_), _) => Some(Impact::Breaking),
    });
    impacts.min()
}
