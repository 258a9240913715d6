//! Tablespace directories, shared by the repository backends and by restores.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The directory for tablespaces in a standalone restore.
pub const TABLESPACES: &str = "clusterd-tablespaces";

/// Directories by tablespace OID.
pub type TablespaceDirs = BTreeMap<String, PathBuf>;
