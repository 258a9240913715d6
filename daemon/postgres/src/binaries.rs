//! The PostgreSQL binaries in use, which a major upgrade changes while the daemon runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_host::installation;
use cluster_host::user::Owner;
use parking_lot::Mutex;

use crate::{Error, Major, tool, version};

/// A binary directory and its major version. Clones share them.
#[derive(Clone)]
pub(crate) struct Binaries(Arc<Mutex<(PathBuf, Major)>>);

impl Binaries {
    /// Runs the server in `bin_dir` to learn its version.
    pub(crate) async fn open(bin_dir: &Path, owner: Owner) -> Result<Binaries, Error> {
        let program = bin_dir.join("postgres");
        let mut command = tool::command(&program, owner);
        let name = program.display().to_string();
        let text = tool::output_of(&name, command.arg("--version"))
            .await?
            .stdout;
        match Major::parse(&text) {
            Some(major) if major >= version::OLDEST => {
                Ok(Binaries(Arc::new(Mutex::new((bin_dir.to_owned(), major)))))
            }
            _ => Err(Error::UnsupportedVersion {
                found: text.trim().to_owned(),
            }),
        }
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.0.lock().0.clone()
    }

    pub(crate) fn major(&self) -> Major {
        self.0.lock().1
    }

    pub(crate) fn replace(&self, other: &Binaries) {
        let new = other.0.lock().clone();
        *self.0.lock() = new;
    }
}

/// Finds the binaries of a major version, starting from the configured `bin_dir`. The directory in use
/// is no guide: after an upgrade from a custom build to a package, it does not lead back.
pub(crate) struct Installations {
    configured: PathBuf,
    /// `None` if those binaries have been removed since an upgrade.
    configured_major: Option<Major>,
}

impl Installations {
    pub(crate) async fn new(configured: &Path, in_use: &Binaries, owner: Owner) -> Installations {
        let binaries = match configured == in_use.dir() {
            true => Ok(in_use.clone()),
            false => Binaries::open(configured, owner).await,
        };
        Installations {
            configured: configured.to_owned(),
            configured_major: binaries.ok().map(|it| it.major()),
        }
    }

    pub(crate) fn find(&self, major: Major) -> Option<PathBuf> {
        if self.configured_major == Some(major) && installation::has_server(&self.configured) {
            return Some(self.configured.clone());
        }
        installation::find(&self.configured, major.0)
    }

    pub(crate) async fn open(&self, major: Major, owner: Owner) -> Result<Binaries, Error> {
        let missing = || {
            let path = installation::sibling_name(&self.configured, major.0);
            let path = path.unwrap_or_else(|| installation::debian_bin_dir(major.0));
            let why = format!("PostgreSQL {major} is not installed in {}", path.display());
            Error::Upgrade { why }
        };
        let found = Binaries::open(&self.find(major).ok_or_else(missing)?, owner).await?;
        (found.major() == major)
            .then_some(found)
            .ok_or_else(missing)
    }
}
