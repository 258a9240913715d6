//! What Patroni takes from its host: the environment, the working directory and PostgreSQL's
//! binaries.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, io};

use cluster_host::installation::{self, major_in};

/// The host whose configuration is converted.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The environment variables.
    pub environment: BTreeMap<String, String>,
    /// The directory that relative paths refer to.
    pub working_dir: PathBuf,
    /// The binary directories of the packaged PostgreSQL versions.
    pub installations: Vec<PathBuf>,
}

impl Host {
    /// Inspects this host.
    ///
    /// # Errors
    /// The working directory does not exist.
    pub fn current() -> io::Result<Host> {
        let variables = env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Ok(Host {
            environment: variables.collect(),
            working_dir: env::current_dir()?,
            installations: installation::packaged(),
        })
    }

    /// Resolves `path` against the working directory.
    pub(super) fn absolute(&self, path: &str) -> PathBuf {
        self.working_dir.join(path).components().collect()
    }

    /// Finds the binaries for a data directory of version `major`: on `PATH`, where Patroni finds
    /// them, or else in the only installation that fits.
    pub(super) fn bin_dir(&self, major: Option<u32>) -> Option<PathBuf> {
        let fits = |bin_dir: &PathBuf| major.zip(major_in(bin_dir)).is_none_or(|(a, b)| a == b);
        let path = self.environment.get("PATH").map_or("", String::as_str);
        let on_path = installation::on_path(path.as_ref()).find(fits);
        on_path.or_else(|| {
            let mut fitting = self.installations.iter().filter(|bin_dir| fits(bin_dir));
            let first = fitting.next()?;
            fitting.next().is_none().then(|| first.clone())
        })
    }
}
