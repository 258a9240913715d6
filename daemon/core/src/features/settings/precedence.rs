//! The resolver: which source gives a key its value on a member. [`super::table`] declares the
//! precedence of each key.

use std::collections::BTreeMap;

/// A place that can give a key a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A cluster setting.
    Cluster,
    /// A cluster setting for the primary, or for standbys.
    Role,
    /// A setting of one member.
    Member,
    /// The member's config file.
    File,
    /// The config files of the other members, from which a new host inherits.
    OtherMembers,
    /// The `postgresql.conf` of an adopted server.
    Imported,
}

/// The sources of a key and their order. A key without a value in any of them has its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// Only the settings.
    SettingOnly,
    /// A setting overrides the config file.
    SettingFirst,
    /// Like `SettingFirst`, but a member whose file lacks the key can inherit it.
    Inherited,
    /// The config file overrides the cluster's value, because it knows the host.
    FileFirst,
    /// The value of the settings and that of the host, each chosen as in `FileFirst`, add up.
    Combined,
}

impl Precedence {
    /// The sources. Each overrides those after it.
    pub const fn order(self) -> &'static [Source] {
        use Source::*;
        match self {
            Self::SettingOnly => &[Member, Role, Cluster],
            Self::SettingFirst => &[Member, Cluster, File],
            Self::Inherited => &[Cluster, File, OtherMembers],
            Self::FileFirst | Self::Combined => &[Member, File, Role, Cluster, Imported],
        }
    }

    /// The layers in the order in which to write them, so that the last one wins. A source that this
    /// precedence does not have is left out.
    pub fn ascending<T, const N: usize>(self, layers: [(Source, T); N]) -> impl Iterator<Item = T> {
        let mut layers = layers.map(Some);
        self.order().iter().rev().filter_map(move |source| {
            let mut all = layers.iter_mut();
            let found = all.find_map(|layer| layer.take_if(|(own, _)| own == source));
            found.map(|(_, layer)| layer)
        })
    }

    /// The value that wins, if any source has one.
    pub fn pick<T, const N: usize>(self, layers: [(Source, Option<T>); N]) -> Option<T> {
        self.ascending(layers).flatten().last()
    }

    /// The value that wins for each name.
    pub fn merge<V: Clone, const N: usize>(
        self,
        layers: [(Source, &BTreeMap<String, V>); N],
    ) -> BTreeMap<String, V> {
        let mut all = BTreeMap::new();
        for layer in self.ascending(layers) {
            all.extend(layer.clone());
        }
        all
    }
}
