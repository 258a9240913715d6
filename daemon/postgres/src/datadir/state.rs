//! Inspects the data directory without a running server, and maintains `standby.signal`.

use std::fs;
use std::io;

use std::path::PathBuf;

use cluster_host::installation;
use cluster_host::pid_file::PID_FILE;
use clusterd_guard::mutants::{self, Mutant};

use super::control_data::ControlData;
use super::tree::has_no_data;
pub use crate::marker::STANDBY_SIGNAL;
use crate::version::Major;
use crate::{DataDir, Error, Postgres, durable_file};

/// What the data directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirKind {
    /// It is missing or empty.
    Empty,
    /// A database cluster of our major version.
    Adoptable {
        /// Its major version.
        major: u32,
        /// Its system identifier.
        system_identifier: u64,
    },
    /// Something that must not be started.
    Unusable {
        /// The problem, as a message for the operator.
        why: String,
        /// Whether a new clone would fix it.
        clone_would_cure: bool,
    },
}

/// Written by `ALTER SYSTEM`. Its settings belong to the member, so a restore preserves them.
pub(crate) const AUTO_CONF: &str = "postgresql.auto.conf";

impl DataDir {
    /// A path in the data directory.
    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.options.data_dir.join(name)
    }

    /// Classifies the directory without running a tool. `None` if the result depends on the control
    /// file.
    pub(crate) fn kind_by_files(&self) -> Result<Option<DataDirKind>, Error> {
        if let Some(marker) = self.state_dir.any_marker() {
            let why = format!("the {} has not finished", marker.as_str());
            return Ok(Some(unusable(why, true)));
        }
        let data_dir = &self.options.data_dir;
        match fs::read_dir(data_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Some(DataDirKind::Empty));
            }
            Err(error) => {
                return Ok(Some(unusable(
                    format!("{}: {error}", data_dir.display()),
                    false,
                )));
            }
            Ok(_) if has_no_data(data_dir) => return Ok(Some(DataDirKind::Empty)),
            Ok(_) => {}
        }
        Ok(self.unsuitability()?.map(|why| unusable(why, false)))
    }

    /// Why the directory's content or version rules it out for this member, if it does.
    pub(crate) fn unsuitability(&self) -> Result<Option<String>, Error> {
        if let Some(why) = cluster_backup::restore::incompleteness(&self.options.data_dir) {
            return Ok(Some(why.to_owned()));
        }
        let found = installation::data_version(&self.options.data_dir);
        let path = self.join(installation::VERSION_FILE);
        let Some(found) = found.map_err(Error::file("read", &path))? else {
            return Ok(Some(
                "the directory is not empty but has no PG_VERSION file".to_owned(),
            ));
        };
        let own = self.binaries.major();
        let is_wrong = Major::parse(&found) != Some(own);
        Ok(is_wrong.then(|| {
            format!("the data has major version {found}, but the binaries have version {own}")
        }))
    }

    pub(crate) fn kind_by_control(&self, control: &Result<ControlData, Error>) -> DataDirKind {
        match control {
            Ok(control) => DataDirKind::Adoptable {
                major: self.binaries.major().0,
                system_identifier: control.system_identifier,
            },
            Err(error) => unusable(error.to_string(), true),
        }
    }

    /// Whether `standby.signal` is in place.
    pub fn has_standby_signal(&self) -> bool {
        self.join(STANDBY_SIGNAL).is_file()
    }

    /// Durably creates `standby.signal`. A running primary ignores the file, and comes up read-only
    /// at its next start. Starts that were blocked are then allowed again.
    pub fn write_standby_signal(&self) -> Result<(), Error> {
        if mutants::is_on(Mutant::SignalNotPutBack) && self.join(PID_FILE).exists() {
            return self.unblock_starts();
        }
        self.write(STANDBY_SIGNAL, b"")?;
        self.unblock_starts()
    }

    /// Replaces a file durably.
    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        durable_file::write(&self.join(name), content, self.owner)
    }
}

impl Postgres {
    /// Classifies the data directory. Reads only small files.
    pub async fn data_dir_kind(&self) -> Result<DataDirKind, Error> {
        match self.data().kind_by_files()? {
            Some(kind) => Ok(kind),
            None => Ok(self.data().kind_by_control(&self.control().read().await)),
        }
    }
}

fn unusable(why: String, clone_would_cure: bool) -> DataDirKind {
    DataDirKind::Unusable {
        why,
        clone_would_cure,
    }
}
