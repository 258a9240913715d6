//! What Patroni takes from its host: the environment, the working directory and PostgreSQL's
//! binaries.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::{env, fs, io};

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
        let mut installations = Vec::new();
        for (parent, prefix) in [("/usr/lib/postgresql", ""), ("/usr", "pgsql-")] {
            for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
                let bin_dir = entry.path().join("bin");
                if entry.file_name().to_string_lossy().starts_with(prefix) && has_server(&bin_dir) {
                    installations.push(bin_dir);
                }
            }
        }
        installations.sort();
        Ok(Host {
            environment: variables.collect(),
            working_dir: env::current_dir()?,
            installations,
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
        let on_path = env::split_paths(path)
            .filter(|directory| directory.is_absolute())
            .filter_map(|directory| fs::canonicalize(directory.join("postgres")).ok())
            .filter_map(|server| server.parent().map(Path::to_path_buf))
            .find(|bin_dir| has_server(bin_dir) && fits(bin_dir));
        on_path.or_else(|| {
            let mut fitting = self.installations.iter().filter(|bin_dir| fits(bin_dir));
            let first = fitting.next()?;
            fitting.next().is_none().then(|| first.clone())
        })
    }
}

fn has_server(bin_dir: &Path) -> bool {
    bin_dir.join("postgres").is_file() && bin_dir.join("initdb").is_file()
}

/// The major version of a data directory, if it is readable.
pub(super) fn major_of(data_dir: &Path) -> Option<u32> {
    let text = fs::read_to_string(data_dir.join("PG_VERSION")).ok()?;
    text.trim().split('.').next()?.parse().ok()
}

/// The major version in a path such as `/usr/lib/postgresql/15/bin` or `/usr/pgsql-15/bin`.
pub(super) fn major_in(bin_dir: &Path) -> Option<u32> {
    let Component::Normal(name) = bin_dir.components().nth_back(1)? else {
        return None;
    };
    let version = name.to_str()?.trim_start_matches("pgsql-");
    version.split('.').next()?.parse().ok()
}
