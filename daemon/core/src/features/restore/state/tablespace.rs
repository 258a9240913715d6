//! Names of clusterd's working directories inside a tablespace directory, and tablespace mappings.
//!
//! A tablespace directory may be a mount point or have a parent owned by root, so working
//! directories cannot be its siblings. Inside it, PostgreSQL uses only the subdirectory for its own
//! version.

use std::path::{Path, PathBuf};

/// The prefix of clusterd's entries in PostgreSQL's directories. Base backups skip such entries,
/// and pg_rewind removes them.
pub const WORK_DIR_PREFIX: &str = "pgsql_tmp_clusterd_";

/// The path of the working directory with this suffix inside a tablespace directory.
pub fn work_dir(tablespace_dir: &Path, suffix: &str) -> PathBuf {
    tablespace_dir.join(format!("{WORK_DIR_PREFIX}{suffix}"))
}

/// The tablespace directory that contains `path`, if `path` is its working directory with this
/// suffix.
pub fn tablespace_of<'a>(path: &'a Path, suffix: &str) -> Option<&'a Path> {
    let tablespace_dir = path.parent()?;
    (work_dir(tablespace_dir, suffix) == path).then_some(tablespace_dir)
}

/// Whether an entry with this name can be ignored when checking that a directory is empty.
pub fn is_ignorable(name: &str) -> bool {
    name == "lost+found" || name.starts_with(WORK_DIR_PREFIX)
}

/// Formats a tablespace mapping as `OLDDIR=NEWDIR`, the syntax of PostgreSQL's tools.
pub fn mapping(old_dir: &Path, new_dir: &Path) -> String {
    let escape = |path: &Path| path.display().to_string().replace('=', "\\=");
    format!("{}={}", escape(old_dir), escape(new_dir))
}

/// Text that is not a tablespace mapping.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMapping {
    /// It has no unescaped `=`.
    #[error("invalid tablespace mapping `{0}` (expected OLDDIR=NEWDIR)")]
    NoSeparator(String),
    /// One of the paths is relative.
    #[error("invalid tablespace mapping `{0}`: both paths must be absolute")]
    Relative(String),
}

/// Parses a tablespace mapping.
///
/// # Errors
///
/// The text does not consist of two absolute paths.
pub fn parse_mapping(text: &str) -> Result<(PathBuf, PathBuf), InvalidMapping> {
    let is_separator = |at: &usize| text.as_bytes()[..*at].last() != Some(&b'\\');
    let separator = text
        .match_indices('=')
        .map(|(at, _)| at)
        .find(is_separator)
        .ok_or_else(|| InvalidMapping::NoSeparator(text.to_owned()))?;
    let path = |part: &str| PathBuf::from(part.replace("\\=", "="));
    let (old_dir, new_dir) = (path(&text[..separator]), path(&text[separator + 1..]));
    if old_dir.is_absolute() && new_dir.is_absolute() {
        Ok((old_dir, new_dir))
    } else {
        Err(InvalidMapping::Relative(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_dir_maps_to_its_tablespace_only_for_same_purpose() {
        let tablespace_dir = Path::new("/mnt/fast");
        let previous_data = work_dir(tablespace_dir, "aside");
        assert_eq!(tablespace_of(&previous_data, "aside"), Some(tablespace_dir));
        assert_eq!(tablespace_of(&previous_data, "clone"), None);
        assert_eq!(tablespace_of(tablespace_dir, "aside"), None);
    }

    #[test]
    fn tablespace_mapping_round_trips() {
        let (old_dir, new_dir) = (Path::new("/a=b/c"), Path::new("/srv/x=y"));
        let text = mapping(old_dir, new_dir);
        assert_eq!(text, "/a\\=b/c=/srv/x\\=y");
        assert_eq!(
            parse_mapping(&text),
            Ok((old_dir.to_owned(), new_dir.to_owned()))
        );
        assert!(parse_mapping("/a").is_err() && parse_mapping("/a=b").is_err());
    }
}
