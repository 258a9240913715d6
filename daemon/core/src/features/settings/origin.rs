//! Says where the value of each key comes from, given the settings and what the members report of
//! their config files.

use std::collections::{BTreeMap, BTreeSet};

use super::effect::FileValues;
use super::precedence::{Precedence, Source};
use super::values::{MemberSettings, Settings};
use super::{key, secrets, table};
use crate::base::{MemberKind, MemberName, Tags};

/// A value is cut to this many characters, because every report repeats it.
const MAX_VALUE_CHARS: usize = 200;

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Provenance {
    /// No source has a value.
    Default,
    /// This source has.
    Set(Source),
    /// A config file could decide, but its member has not reported it.
    Unknown,
}

impl Provenance {
    /// The stable name in output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Set(Source::Cluster | Source::Role) => "cluster_setting",
            Self::Set(Source::Member) => "member_setting",
            Self::Set(Source::File) => "config_file",
            Self::Set(Source::OtherMembers) => "inherited",
            Self::Set(Source::Imported) => "imported",
            Self::Unknown => "unknown",
        }
    }
}

/// One origin of a key's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The key, as in [`Settings::rows`].
    pub key: String,
    /// Where the value comes from.
    pub provenance: Provenance,
    /// The members that use it. Empty for the settings' own value, which all others use.
    pub members: Vec<MemberName>,
    /// The value on those members, if it is known.
    pub value: Option<String>,
}

/// A member, with its config file if it has reported it.
pub type MemberFile<'a> = (&'a MemberName, MemberKind, Option<&'a FileValues>);

impl FileValues {
    /// Takes rows by their settings keys, and masks what may be a secret.
    pub fn new(own: Vec<(String, String)>, inherited: Vec<(String, String)>) -> FileValues {
        let mask = |(key, value): (String, String)| {
            let shown = match key::parameter(&key) {
                Some(name) => secrets::mask_value(name, &value),
                // The URL of a webhook is its credential.
                None if key.starts_with("webhooks.") => secrets::MASK,
                None => secrets::mask_line(&value),
            };
            let shown = match shown.char_indices().nth(MAX_VALUE_CHARS) {
                Some((end, _)) => format!("{}...", &shown[..end]),
                None => shown.to_owned(),
            };
            (key, shown)
        };
        FileValues {
            own: own.into_iter().map(mask).collect(),
            inherited: inherited.into_iter().map(mask).collect(),
        }
    }
}

/// The tags of a config file that differ from their defaults, by their settings keys.
pub fn tag_rows(member: &MemberName, tags: &Tags) -> Vec<(String, String)> {
    let own = MemberSettings {
        nofailover: tags.nofailover.then_some(true),
        failover_priority: tags.failover_priority,
        noloadbalance: tags.noloadbalance.then_some(true),
        clonefrom: tags.clonefrom.then_some(true),
        nosync: tags.nosync.then_some(true),
        sync_priority: tags.sync_priority,
        tags: tags.custom.clone(),
        parameters: BTreeMap::new(),
    };
    let settings = Settings {
        members: [(member.clone(), own)].into(),
        ..Settings::default()
    };
    let mut rows = settings.rows();
    rows.retain(|(key, _)| key::of_member(key).is_some());
    rows
}

/// The origins of every single-valued setting, and of every other key that is set anywhere.
pub fn origins(settings: &Settings, members: &[MemberFile<'_>]) -> Vec<Origin> {
    let mut set: BTreeMap<String, String> = settings.rows().into_iter().collect();
    set.retain(|key, _| table::find(key).is_none_or(|it| it.value(settings) != it.default_value()));
    let files = members.iter().filter_map(|(_, _, file)| *file);
    let in_files = files.flat_map(|file| file.own.keys().chain(file.inherited.keys()));
    let mut keys: BTreeSet<&str> = set.keys().chain(in_files).map(String::as_str).collect();
    keys.extend(table::SETTINGS.iter().map(|setting| setting.key));
    let all = keys.into_iter().flat_map(|key| of_key(key, &set, members));
    all.collect()
}

fn of_key(key: &str, set: &BTreeMap<String, String>, members: &[MemberFile<'_>]) -> Vec<Origin> {
    let (precedence, scope) = (table::precedence(key), key::of_member(key));
    let level = scope.map_or(Source::Cluster, |_| Source::Member);
    let parameter = key::parameter(scope.map_or(key, |(_, key)| key));
    let file_key = parameter.map_or_else(|| key.to_owned(), |name| format!("parameters.{name}"));
    let is_concerned = |(name, kind, _): &&MemberFile<'_>| {
        // A witness has no PostgreSQL and takes no backups.
        let is_for_all = precedence == Precedence::SettingFirst;
        scope.is_none_or(|(member, _)| member == name.as_str())
            && (is_for_all || *kind == MemberKind::Database)
    };
    let own = set
        .contains_key(key)
        .then_some((Provenance::Set(level), None));
    let mut groups: BTreeMap<(Provenance, Option<&String>), Vec<MemberName>> = BTreeMap::new();
    let mut is_default_used = false;
    for (name, _, file) in members.iter().filter(is_concerned) {
        let in_file = match file {
            Some(file) => layer(Source::File, file.own.get(&file_key)),
            None => (Source::File, Some((Provenance::Unknown, None))),
        };
        let of_member = set.get(&format!("members.{name}.{file_key}"));
        let winner = precedence.pick([
            (level, own),
            layer(Source::Member, of_member.filter(|_| scope.is_none())),
            in_file,
            layer(
                Source::OtherMembers,
                file.and_then(|it| it.inherited.get(key)),
            ),
        ]);
        is_default_used |= winner.is_none();
        let added = in_file
            .1
            .filter(|_| precedence == Precedence::Combined && in_file.1 != winner);
        for found in winner.filter(|_| winner != own).into_iter().chain(added) {
            groups.entry(found).or_default().push((*name).clone());
        }
    }
    let default = (is_default_used || groups.is_empty()).then_some((Provenance::Default, None));
    let first = own.or(default).map(|found| (found, Vec::new()));
    let origin = |((provenance, value), members): ((Provenance, Option<&String>), _)| Origin {
        key: key.to_owned(),
        provenance,
        members,
        value: value.cloned(),
    };
    first.into_iter().chain(groups).map(origin).collect()
}

fn layer(
    source: Source,
    value: Option<&String>,
) -> (Source, Option<(Provenance, Option<&String>)>) {
    (
        source,
        value.map(|value| (Provenance::Set(source), Some(value))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::settings::change::SettingsChange;
    use crate::features::settings::parse::Assignment;

    fn rows(text: &str) -> Vec<(String, String)> {
        let pairs = text
            .split_whitespace()
            .filter_map(|row| row.split_once('='));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn each_member_has_the_source_that_wins_or_is_unknown() {
        let set = "mode=async parameters.work_mem=8MB parameters.jit=off members.b.parameters.jit=on \
            primary.parameters.work_mem=9MB parameters.shared_preload_libraries=pg_cron \
            members.a.parameters.shared_preload_libraries=pgaudit security.allow_join=false members.a.nosync=false";
        let assignment = |(key, value): (String, String)| {
            let scope = key::of_member(&key);
            Assignment {
                key: scope.map_or(key.as_str(), |(_, key)| key).to_owned(),
                value,
                member: scope.map(|(member, _)| member.to_owned()),
            }
        };
        let assignments: Vec<Assignment> = rows(set).into_iter().map(assignment).collect();
        let (change, problems) = SettingsChange::read(&assignments);
        assert_eq!(problems, Vec::<String>::new());
        let [a, b, c, w] =
            ["a", "b", "c", "w"].map(|name| name.parse::<MemberName>().expect("a name"));
        let mut of_a = rows(
            "parameters.work_mem=1GB parameters.shared_preload_libraries=citus security.allow_join=true \
             backup_repository=/srv parameters.app.password=hunter2 webhooks.chat=https://chat/hunter2",
        );
        let tags = Tags {
            nosync: true,
            clonefrom: true,
            ..Tags::default()
        };
        of_a.extend(tag_rows(&a, &tags));
        let of_a = FileValues::new(of_a, Vec::new());
        let of_b = FileValues::new(
            rows("parameters.work_mem=1GB parameters.jit=off"),
            rows("backup_repository=/srv"),
        );
        let members = [
            (&a, MemberKind::Database, Some(&of_a)),
            (&b, MemberKind::Database, Some(&of_b)),
            (&c, MemberKind::Database, None),
            (&w, MemberKind::Witness, None),
        ];
        assert!(!format!("{of_a:?}").contains("hunter2"));
        let found = origins(&change.applied_to(&Settings::default()), &members);
        for (key, expected) in [
            ("mode", "cluster_setting"),
            ("preset", "default"),
            ("rpo", "default"),
            (
                "parameters.work_mem",
                "cluster_setting; config_file a b 1GB; unknown c",
            ),
            (
                "primary.parameters.work_mem",
                "cluster_setting; config_file a b 1GB; unknown c",
            ),
            (
                "parameters.jit",
                "cluster_setting; member_setting b on; unknown c",
            ),
            ("members.b.parameters.jit", "member_setting"),
            (
                "members.a.parameters.shared_preload_libraries",
                "member_setting; config_file a citus",
            ),
            (
                "parameters.app.password",
                "default; config_file a ********; unknown c",
            ),
            ("security.allow_join", "cluster_setting"),
            ("security.require_viewer", "default; unknown c w"),
            (
                "backup_repository",
                "config_file a /srv; inherited b /srv; unknown c",
            ),
            ("members.a.nosync", "member_setting"),
            ("members.a.clonefrom", "config_file a true"),
        ] {
            let describe = |origin: &Origin| {
                let mut words = vec![origin.provenance.as_str()];
                words.extend(origin.members.iter().map(MemberName::as_str));
                words.extend(origin.value.as_deref());
                words.join(" ")
            };
            let of_key: Vec<String> = found
                .iter()
                .filter(|it| it.key == key)
                .map(describe)
                .collect();
            assert_eq!(of_key.join("; "), expected, "{key}");
        }
    }
}
