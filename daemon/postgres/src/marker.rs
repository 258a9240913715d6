//! The operations that leave a data directory unusable if they are interrupted.

/// An operation whose interruption must be detected; a marker file exists while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// initdb is running, or its result is incomplete.
    Initdb,
    /// pg_rewind is modifying the directory.
    Rewind,
    /// A finished clone is being swapped in.
    Swap,
}

impl Marker {
    pub(crate) const ALL: [Marker; 3] = [Marker::Initdb, Marker::Rewind, Marker::Swap];

    pub(crate) fn file(self) -> &'static str {
        match self {
            Marker::Initdb => cluster_core::features::restore::state::origin::BOOTSTRAP_MARKER,
            Marker::Rewind => "unfinished-rewind",
            Marker::Swap => "unfinished-swap",
        }
    }

    /// The operation's name in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Marker::Initdb => "initdb",
            Marker::Rewind => "rewind",
            Marker::Swap => "clone swap",
        }
    }
}

/// The file that makes the server start as a standby.
pub const STANDBY_SIGNAL: &str = "standby.signal";
