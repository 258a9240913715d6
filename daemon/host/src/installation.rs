//! Finds PostgreSQL's binaries, and the major version of binaries and of data directories.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use crate::files::{self, if_resolves};

/// The oldest supported major version.
pub const OLDEST_MAJOR: u32 = 13;

/// The file that makes a directory a data directory.
pub const VERSION_FILE: &str = "PG_VERSION";

/// Debian's packages have one directory here for each major version.
pub const DEBIAN_ROOT: &str = "/usr/lib/postgresql";

/// The RPM packages of PGDG append the major version.
const RPM_PREFIX: &str = "/usr/pgsql-";

/// Where Debian installs the binaries of a major version.
pub fn debian_bin_dir(major: u32) -> PathBuf {
    format!("{DEBIAN_ROOT}/{major}/bin").into()
}

/// Whether `bin_dir` has a server, rather than only the clients.
pub fn has_server(bin_dir: &Path) -> bool {
    bin_dir.join("postgres").is_file() && bin_dir.join("initdb").is_file()
}

/// Whether the library directory of the server in `bin_dir` has a library. `None` if that directory
/// is not in a known place; `pg_config` is not part of every server package.
pub fn has_library(bin_dir: &Path, name: &str) -> Option<bool> {
    let server = bin_dir.join("postgres").canonicalize().ok()?;
    let root = server.parent()?.parent()?;
    let places = ["lib", "lib/postgresql", "lib64", "lib64/pgsql"].map(|it| root.join(it));
    let directory = places.iter().find(|it| it.join("plpgsql.so").is_file())?;
    Some(
        directory
            .join(format!("{}.so", name.trim_end_matches(".so")))
            .is_file(),
    )
}

/// The binary directories of the packaged servers that this user can see: Debian's, then PGDG's.
pub fn packaged() -> Vec<PathBuf> {
    let list = |root| files::list(Path::new(root)).into_iter().flatten();
    let rpm = list("/usr").filter(|path| path.to_string_lossy().starts_with(RPM_PREFIX));
    let all = list(DEBIAN_ROOT).chain(rpm).map(|path| path.join("bin"));
    all.filter(|bin_dir| has_server(bin_dir)).collect()
}

/// The binary directories of the servers in `search`, a value of `PATH`, with links resolved.
pub fn on_path(search: &OsStr) -> impl Iterator<Item = PathBuf> {
    std::env::split_paths(search)
        .filter(|directory| directory.is_absolute())
        .filter_map(|directory| directory.join("postgres").canonicalize().ok())
        .filter_map(|server| server.parent().map(Path::to_owned))
        .filter(|bin_dir| has_server(bin_dir))
}

/// The major version in a path such as `/usr/lib/postgresql/15/bin` or `/usr/pgsql-15/bin`.
pub fn major_in(bin_dir: &Path) -> Option<u32> {
    let name = bin_dir.parent()?.file_name()?.to_str()?;
    let version = name.trim_start_matches("pgsql-");
    version.split('.').next()?.parse().ok()
}

/// `bin_dir` with its last number, which is taken to be a version, replaced by `major`.
pub fn sibling_name(bin_dir: &Path, major: u32) -> Option<PathBuf> {
    let text = bin_dir.to_str()?;
    let end = text.rfind(|c: char| c.is_ascii_digit())? + 1;
    let prefix = text[..end].trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    Some(format!("{prefix}{major}{}", &text[end..]).into())
}

/// The binary directory of a major version: the one that is named like `bin_dir`, or else a
/// packaged one. The caller must ask the binaries for their version.
pub fn find(bin_dir: &Path, major: u32) -> Option<PathBuf> {
    let sibling = sibling_name(bin_dir, major).filter(|path| has_server(path));
    sibling.or_else(|| {
        packaged()
            .into_iter()
            .find(|path| major_in(path) == Some(major))
    })
}

/// Parses `postgres (PostgreSQL) 15.18 (Debian …)`, or a bare version.
pub fn parse_major(text: &str) -> Option<u32> {
    let leading = |word: &str| {
        word.split(|c: char| !c.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    };
    text.split_whitespace().find_map(leading)
}

/// The text of a data directory's [`VERSION_FILE`], or `None` if it has none.
pub fn data_version(data_dir: &Path) -> io::Result<Option<String>> {
    let text = if_resolves(files::read_lossy(&data_dir.join(VERSION_FILE)))?;
    Ok(text.map(|text| text.trim().to_owned()))
}

/// The major version of a data directory.
///
/// # Errors
/// Its [`VERSION_FILE`] is missing, unreadable or invalid. The error names the file.
pub fn data_major(data_dir: &Path) -> io::Result<u32> {
    let path = data_dir.join(VERSION_FILE);
    files::read_lossy(&path)
        .and_then(|text| parse_major(&text).ok_or(io::ErrorKind::InvalidData.into()))
        .map_err(|cause| crate::error::failed_to("read", &path, &cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn major_version_is_parsed_from_every_format() {
        for (text, major) in [
            ("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", 15),
            ("postgres (PostgreSQL) 18beta1", 18),
            ("postgres (PostgreSQL) 19devel", 19),
            ("9.6\n", 9),
            ("13\n", 13),
        ] {
            assert_eq!(parse_major(text), Some(major), "{text}");
        }
        assert_eq!(parse_major("nonsense"), None);
        assert_eq!(major_in(&debian_bin_dir(15)), Some(15));
        assert_eq!(major_in(Path::new("/usr/pgsql-16/bin/")), Some(16));
    }

    #[test]
    fn another_version_is_named_like_the_configured_one() {
        for (bin_dir, expected) in [
            (
                "/usr/lib/postgresql/15/bin",
                Some("/usr/lib/postgresql/18/bin"),
            ),
            ("/usr/pgsql-17/bin/", Some("/usr/pgsql-18/bin")),
            ("/opt/x86_64/pg17.2/bin", Some("/opt/x86_64/pg18/bin")),
            ("/usr/local/pgsql/bin", None),
        ] {
            assert_eq!(
                sibling_name(Path::new(bin_dir), 18),
                expected.map(PathBuf::from)
            );
        }
    }

    #[test]
    fn a_damaged_version_file_is_not_a_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        assert_eq!(if_resolves(data_major(data)).unwrap(), None);
        std::fs::write(data.join(VERSION_FILE), [0, 0xFF]).unwrap();
        assert!(if_resolves(data_major(data)).is_err());
    }
}
