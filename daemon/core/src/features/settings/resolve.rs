//! Applies the precedence that the table declares to the typed values of the settings and of a
//! member's config file.

use std::collections::BTreeMap;

use super::precedence::Precedence;
use super::precedence::Source::{self, Cluster, File, Member, OtherMembers};
use super::role::Role;
use super::switches::{HttpClientAuth, Switches};
use super::table;
use super::values::{MemberSettings, Settings};
use crate::base::Tags;
use crate::features::backups::state::repository::BackupSetup;

/// The precedence of a key. A key that the table lacks does not compile.
macro_rules! of {
    ($key:literal) => {
        const { table::declared($key).expect("the table declares the key") }
    };
}

/// The precedence of PostgreSQL parameters.
pub const PARAMETERS: Precedence = of!("parameters.NAME");
/// The precedence of `shared_preload_libraries`.
pub const LIBRARIES: Precedence = of!("parameters.shared_preload_libraries");
/// The precedence of webhooks with the same name.
pub const WEBHOOKS: Precedence = of!("webhooks.NAME");

/// Chooses between a setting and a key of the config file that always has a value.
fn with_file<T: Default>(precedence: Precedence, setting: (Source, Option<T>), file: T) -> T {
    precedence
        .pick([setting, (File, Some(file))])
        .unwrap_or_default()
}

/// The values in force on a member. Each function takes the value in its config file.
#[allow(missing_docs)]
impl Switches {
    pub fn allow_join(&self, file: bool) -> bool {
        with_file(of!("security.allow_join"), (Cluster, self.allow_join), file)
    }

    pub fn require_viewer(&self, file: bool) -> bool {
        with_file(
            of!("security.require_viewer"),
            (Cluster, self.require_viewer),
            file,
        )
    }

    pub fn client_auth(&self, file: bool) -> bool {
        with_file(
            of!("security.client_auth"),
            (Cluster, self.client_auth),
            file,
        )
    }

    pub fn http_client_auth(&self, file: HttpClientAuth) -> HttpClientAuth {
        with_file(
            of!("security.http_client_auth"),
            (Cluster, self.http_client_auth),
            file,
        )
    }

    pub fn plain_http_probes(&self, file: bool) -> bool {
        with_file(
            of!("security.plain_http_probes"),
            (Cluster, self.plain_http_probes),
            file,
        )
    }

    /// Chooses between the two lists, or between their verdicts on a caller.
    pub fn by_write_allowlist<T: Default>(setting: Option<T>, file: T) -> T {
        with_file(of!("security.write_allowlist"), (Cluster, setting), file)
    }
}

impl MemberSettings {
    /// The tags in force on a member whose config file has `file`.
    pub fn effective_tags(&self, file: &Tags) -> Tags {
        let flag = |of, own, file| with_file(of, (Member, own), file);
        let priority = |of: Precedence, own, file| of.pick([(Member, own), (File, file)]);
        Tags {
            nofailover: flag(of!("nofailover"), self.nofailover, file.nofailover),
            failover_priority: priority(
                of!("failover_priority"),
                self.failover_priority,
                file.failover_priority,
            ),
            noloadbalance: flag(of!("noloadbalance"), self.noloadbalance, file.noloadbalance),
            clonefrom: flag(of!("clonefrom"), self.clonefrom, file.clonefrom),
            nosync: flag(of!("nosync"), self.nosync, file.nosync),
            sync_priority: priority(of!("sync_priority"), self.sync_priority, file.sync_priority),
            custom: of!("tags.NAME").merge([(Member, &self.tags), (File, &file.custom)]),
        }
    }
}

impl Settings {
    /// The PostgreSQL parameters of a server in `role`, without per-member parameters.
    pub fn parameters_of(&self, role: Role) -> BTreeMap<String, String> {
        let of_role = match role {
            Role::Primary => &self.primary_parameters,
            Role::Standby => &self.standby_parameters,
        };
        PARAMETERS.merge([(Cluster, &self.parameters), (Source::Role, of_role)])
    }
}

impl BackupSetup {
    /// The configuration in force on a member. A field with its default is not set.
    pub fn resolve(settings: &Self, file: &Self, other_members: &Self) -> BackupSetup {
        let unset = BackupSetup::default();
        let layers = [
            (Cluster, settings),
            (File, file),
            (OtherMembers, other_members),
        ];
        macro_rules! pick {
            ($key:literal, $field:ident) => {{
                let values = layers.map(|(source, it)| {
                    (source, Some(&it.$field).filter(|it| **it != unset.$field))
                });
                of!($key).pick(values).cloned().unwrap_or_default()
            }};
        }
        BackupSetup {
            repository: pick!("backup_repository", repository),
            recipients: pick!("backup_recipients", recipients),
            copies: pick!("backup_copies", copies),
            stream_interval_ms: pick!("backup_stream_interval", stream_interval_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::backups::state::repository::Destination;

    #[test]
    fn parameters_rank_member_file_role_cluster_and_imported() {
        let ranked = [Member, File, Source::Role, Cluster, Source::Imported];
        for (rank, winner) in ranked.into_iter().enumerate() {
            let mut layers = ranked.map(|it| (it, ranked[rank..].contains(&it).then_some(it)));
            assert_eq!(PARAMETERS.pick(layers), Some(winner));
            layers.reverse();
            assert_eq!(PARAMETERS.pick(layers), Some(winner));
        }
        assert_eq!(PARAMETERS.pick([(OtherMembers, Some(1))]), None);
    }

    #[test]
    fn a_security_setting_overrides_the_file_in_both_directions() {
        for (setting, file) in [None, Some(false), Some(true)]
            .into_iter()
            .flat_map(|it| [(it, false), (it, true)])
        {
            let scope = |is_on| {
                if is_on {
                    HttpClientAuth::All
                } else {
                    HttpClientAuth::None
                }
            };
            let switches = Switches {
                allow_join: setting,
                require_viewer: setting,
                write_allowlist: None,
                client_auth: setting,
                http_client_auth: setting.map(scope),
                plain_http_probes: setting,
            };
            let found = [
                switches.allow_join(file),
                switches.require_viewer(file),
                switches.client_auth(file),
                switches.http_client_auth(scope(file)) == HttpClientAuth::All,
                switches.plain_http_probes(file),
                Switches::by_write_allowlist(setting, file),
            ];
            assert_eq!(found, [setting.unwrap_or(file); 6], "{setting:?} {file}");
        }
    }

    #[test]
    fn a_member_keeps_the_tags_of_its_file_that_no_setting_names() {
        let tag = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let file = Tags {
            nofailover: true,
            failover_priority: Some(0),
            noloadbalance: true,
            clonefrom: true,
            nosync: true,
            sync_priority: Some(0),
            custom: [tag("rack", "1"), tag("row", "2")].into(),
        };
        assert_eq!(MemberSettings::default().effective_tags(&file), file);
        let own = MemberSettings {
            nosync: Some(false),
            sync_priority: Some(2),
            tags: [tag("rack", "7")].into(),
            ..MemberSettings::default()
        };
        let expected = Tags {
            nosync: false,
            sync_priority: Some(2),
            custom: [tag("rack", "7"), tag("row", "2")].into(),
            ..file.clone()
        };
        assert_eq!(own.effective_tags(&file), expected);
    }

    #[test]
    fn each_backup_key_comes_from_the_first_layer_that_sets_it() {
        let setup = |repository, recipients: &[&str], stream_interval_ms| BackupSetup {
            repository,
            recipients: recipients.iter().map(|it| (*it).to_owned()).collect(),
            copies: Vec::new(),
            stream_interval_ms,
        };
        let store = Destination::Store("/srv/backups".parse().expect("a store"));
        let found = BackupSetup::resolve(
            &setup(Destination::Off, &[], 0),
            &setup(store.clone(), &["own"], 0),
            &setup(store, &["other"], 250),
        );
        assert_eq!(found, setup(Destination::Off, &["own"], 250));
    }
}
