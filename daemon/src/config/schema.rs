//! The macro with which a key of the configuration file is declared together with its default.

/// Defines structs for TOML tables that reject unknown keys. An omitted key has the value after its
/// `=`, or else the default of its type.
macro_rules! tables {
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
    ($(
        $(#[$table_attribute:meta])*
        pub struct $table:ident {
            $($(#[$attribute:meta])* pub $key:ident: $kind:ty $(= $default:expr)?,)+
        }
    )+) => {$(
        $(#[$table_attribute])*
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct $table {
            $($(#[$attribute])* pub $key: $kind,)+
        }

        impl Default for $table {
            fn default() -> Self {
                Self { $($key: tables!(@default $($default)?),)+ }
            }
        }
    )+};
}

pub(super) use tables;
