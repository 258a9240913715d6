//! The files without which every login fails. A server can start, replay WAL and serve its open
//! sessions without most of them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cluster_host::installation::VERSION_FILE;

use crate::{DataDir, Error};

impl DataDir {
    /// Requires the control file and the directory of at least one database. Blocks.
    pub(crate) fn require_login_files(&self) -> Result<(), Error> {
        let control = self.join("global/pg_control");
        control.metadata().map_err(Error::file("find", &control))?;
        require_database(&self.options.data_dir)
    }
}

fn require_database(data_dir: &Path) -> Result<(), Error> {
    let base = data_dir.join("base");
    fs::read_dir(&base).map_err(Error::file("read", &base))?;
    // Every database, even template0, can be moved to a tablespace.
    let tablespaces = std::iter::once(data_dir.join("pg_tblspc"))
        .flat_map(entries)
        .flat_map(entries);
    let mut databases = std::iter::once(base.clone())
        .chain(tablespaces)
        .flat_map(entries);
    // WAL replay creates a missing directory again, but not this file.
    if databases.any(|database| database.join(VERSION_FILE).is_file()) {
        return Ok(());
    }
    let missing = io::ErrorKind::NotFound.into();
    Err(Error::file("find a database in", &base)(missing))
}

/// The entries that can be read.
fn entries(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_database_in_any_tablespace_is_required() {
        let data = tempfile::tempdir().unwrap();
        let accepts = |directory: &str, file: &str| {
            let directory = data.path().join(directory);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(file), "").unwrap();
            let result = require_database(data.path());
            fs::remove_file(directory.join(file)).unwrap();
            result.is_ok()
        };
        let tablespace = "pg_tblspc/16384/PG_17_202406281/5";
        assert!(!accepts(tablespace, VERSION_FILE), "base is missing");
        assert!(!accepts("base/5", "1259"));
        assert!(accepts("base/4", VERSION_FILE));
        assert!(accepts(tablespace, VERSION_FILE));
    }
}
