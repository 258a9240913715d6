//! The stored fields of the simple settings. Each line here gives a field of `Settings`, its default,
//! its field of `SettingsChange` and the step that applies it. [`super::table`] describes the setting.

/// Passes the fields to the macro `$define`. There are two lists, because the released encodings have
/// other fields between them.
///
/// A new setting goes at the end. It must not be serialized while it has its default, or the previous
/// release could not read the settings.
macro_rules! simple_settings {
    ($define:ident) => {
        $define! {
            [
                /// Whether `k` follows the number of members. A new cluster's config file turns this on.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                auto_sync_standbys: bool = false,
                /// In `strict` mode, whether commits block while no standby in another zone acknowledges them.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                require_other_zone: bool = false,
                /// Whether the mode becomes `strict` once `k_min` standbys are synchronous. A restore onto too few
                /// members turns this on.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                return_to_strict: bool = false,
                /// Whether subscriptions keep a `synchronous_commit` with which a failover can lose their rows.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                accept_subscription_loss: bool = false,
                /// Whether job schedulers are held back. Restoring a new cluster that has one turns this on.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                hold_jobs: bool = false,
            ]
            [
                /// In `async` mode, a standby that lags the primary's last report by more bytes than this is
                /// not promoted. Default: 1 MiB, as in Patroni.
                maximum_lag_on_failover_bytes: u64 = 1024 * 1024,
                /// How long a failover waits for a reachable member to seal before choosing among the others,
                /// in milliseconds.
                seal_patience_ms: u64 = 1000,
                /// A primary loses its lease if its durable write probe has not succeeded for this many
                /// milliseconds.
                probe_limit_ms: u64 = 5000,
                /// Whether sessions on a standby survive its promotion. Their writes are safe, but until the
                /// epoch is activated they may read rows that a later primary lacks.
                keep_standby_sessions: bool = false,
                /// Whether a member may be promoted whose collation library does not match the data, unlike the primary's.
                /// Default: no, because its indexes would be corrupt.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                accept_other_collations: bool = false,
                /// The remote primary, if this is a standby cluster. Default: the cluster has its own primary.
                #[serde(skip_serializing_if = "Option::is_none")]
                standby_cluster: Option<RemotePrimary> = None,
                /// When base backups are taken. Default: never.
                #[serde(skip_serializing_if = "Recurrence::is_off")]
                backup_schedule: Recurrence = Recurrence::Off,
            ]
        }
    };
}

/// Defines a group of settings that is stored in one field of `Settings`: its struct with the defaults,
/// and the enum by which a change names one of them.
macro_rules! settings_group {
    (
        $(#[$group_attribute:meta])* $group:ident, $one:ident;
        $($(#[$attribute:meta])* $field:ident: $variant:ident($type:ty) = $default:expr,)+
    ) => {
        $(#[$group_attribute])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        #[allow(missing_docs)]
        pub struct $group {
            $($(#[$attribute])* pub $field: $type,)+
        }

        impl Default for $group {
            fn default() -> Self {
                $group { $($field: $default,)+ }
            }
        }

        /// One setting of the group with its new value. This is stored in the Raft log.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs)]
        pub enum $one {
            $($variant($type),)+
        }

        impl $group {
            /// Whether all of its settings have their defaults.
            pub fn is_default(&self) -> bool {
                *self == $group::default()
            }

            /// The settings that differ from their defaults.
            pub fn changed(&self) -> Vec<$one> {
                let default = $group::default();
                let all = [$((self.$field != default.$field).then(|| $one::$variant(self.$field.clone())),)+];
                all.into_iter().flatten().collect()
            }

            /// Applies one setting.
            pub fn set(&mut self, setting: &$one) {
                match setting.clone() {
                    $($one::$variant(value) => self.$field = value,)+
                }
            }
        }
    };
}

pub(super) use {settings_group, simple_settings};
