//! Finds PostgreSQL's binaries.

use std::path::{Path, PathBuf};

use cluster_host::installation::{self, OLDEST_MAJOR, parse_major};

use super::args::HostArgs;
use super::layout::Layout;
use super::{files, process, refused, usage};
use crate::exit::CliError;

/// The PostgreSQL installation and data directory of a member.
#[derive(Clone, Debug)]
pub struct Postgres {
    /// The directory of the server's binaries.
    pub bin_dir: PathBuf,
    /// Their major version.
    pub major: u32,
    /// The data directory.
    pub data_dir: PathBuf,
}

impl Postgres {
    /// Finds the binaries of this major version, or else the newest ones.
    pub fn find(args: &HostArgs, major: Option<u32>) -> Result<Postgres, CliError> {
        let (found, bin_dir) = match &args.bin_dir {
            Some(given) => given_binaries(&absolute(given)?, major)?,
            None => {
                let installed = candidates().into_iter();
                let installed = installed.filter_map(|path| Some((major_of(&path).ok()?, path)));
                choose(installed.collect(), major)?
            }
        };
        if found < OLDEST_MAJOR {
            return Err(refused(format!(
                "PostgreSQL {found} in {} is too old; version {OLDEST_MAJOR} or later is required",
                bin_dir.display()
            )));
        }
        let data_dir = match &args.data_dir {
            Some(given) => absolute(given)?,
            // Release 0.2.0 used this path everywhere, so a volume may have been prepared there.
            None if Layout::Debian.home().is_dir() => Layout::Debian.data_dir(found),
            None => Layout::of_host().data_dir(found),
        };
        Ok(Postgres {
            bin_dir,
            major: found,
            data_dir,
        })
    }
}

/// Makes a path from the command line absolute, without a trailing slash.
pub fn absolute(path: &Path) -> Result<PathBuf, CliError> {
    let text = path.to_str();
    if text.is_none_or(|text| text.contains(char::is_control)) {
        return Err(usage(format!(
            "the path {path:?} must be UTF-8 text without control characters"
        )));
    }
    let path = std::path::absolute(path).map_err(|cause| files::error("resolve", path, cause))?;
    Ok(path.components().collect())
}

/// Whether two paths name the same file or directory.
pub fn is_same(one: &Path, other: &Path) -> bool {
    one == other || matches!((one.canonicalize(), other.canonicalize()), (Ok(a), Ok(b)) if a == b)
}

fn given_binaries(bin_dir: &Path, wanted: Option<u32>) -> Result<(u32, PathBuf), CliError> {
    let found =
        major_of(bin_dir).map_err(|error| usage(format!("--bin-dir: {}", error.message)))?;
    match wanted {
        Some(wanted) if wanted != found => Err(usage(format!(
            "--bin-dir: {} has PostgreSQL {found}, but the data requires version {wanted}",
            bin_dir.display()
        ))),
        Some(_) | None => Ok((found, bin_dir.to_owned())),
    }
}

/// Debian's and PGDG's directories, then those of `PATH` and of its `pg_config`.
fn candidates() -> Vec<PathBuf> {
    let mut found = installation::packaged();
    let search = std::env::var_os("PATH").unwrap_or_default();
    for directory in std::env::split_paths(&search).filter(|path| path.is_absolute()) {
        found.extend(installation::on_path(directory.as_os_str()));
        let pg_config = directory.join("pg_config");
        if pg_config.is_file() {
            let printed = process::run(process::command(pg_config).arg("--bindir"));
            found.extend(printed.ok().map(PathBuf::from));
        }
    }
    found.push(PathBuf::from("/usr/local/pgsql/bin"));
    found.retain(|path| installation::has_server(path));
    found
}

/// Among equal versions, the first one wins.
fn choose(installed: Vec<(u32, PathBuf)>, wanted: Option<u32>) -> Result<(u32, PathBuf), CliError> {
    let version = wanted.or_else(|| installed.iter().map(|(major, _)| *major).max());
    let mut installed = installed.into_iter();
    let found = installed.find(|(major, _)| Some(*major) == version);
    found.ok_or_else(|| {
        let server = match wanted {
            Some(major) => format!("PostgreSQL {major}"),
            None => "the PostgreSQL server".to_owned(),
        };
        refused(format!(
            "{server} is not installed; run `{}`, or pass --bin-dir",
            Layout::of_host().install_server(wanted)
        ))
    })
}

fn major_of(bin_dir: &Path) -> Result<u32, CliError> {
    let printed = process::run(process::command(bin_dir.join("postgres")).arg("--version"))?;
    parse_major(&printed)
        .ok_or_else(|| CliError::unexpected(format!("unknown version `{printed}`")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_required_or_else_the_newest_version_is_chosen() {
        let installed = || {
            let all = [(9, "/a"), (17, "/b"), (15, "/c"), (17, "/d")];
            all.map(|(major, path)| (major, PathBuf::from(path)))
                .to_vec()
        };
        assert_eq!(choose(installed(), None).unwrap().1, Path::new("/b"));
        assert_eq!(choose(installed(), Some(15)).unwrap().1, Path::new("/c"));
        let error = choose(installed(), Some(16)).unwrap_err();
        assert!(error.message.contains("PostgreSQL 16 is not"), "{error}");
        assert!(choose(Vec::new(), None).is_err());
    }
}
