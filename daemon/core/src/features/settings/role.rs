//! The roles for which a member can have its own settings.

/// The role of a server, for selecting its parameters and access rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Out of recovery.
    Primary,
    /// In recovery.
    Standby,
}
