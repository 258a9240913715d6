//! Maps the tablespaces of a backup to their restore destinations.
//!
//! A standalone restore keeps them below its data directory. A restore for a member uses the
//! original locations, in a staging subdirectory until the member switches to the restored data.

use std::io::Read;
use std::path::{Path, PathBuf};

use cluster_core::features::restore::state::tablespace::{WORK_DIR_PREFIX, is_ignorable, work_dir};
use rustix::fs::{Access, access};

use crate::format::packed::{SUMMARY, Summary};
use crate::format::tablespaces::{TABLESPACES, TablespaceDirs};
use crate::local::dirs::{make_private, removed};
use crate::local::layout::{self, Obstacle, nested_path};
use crate::storage::pipeline;
use crate::{Error, Manifest, Repository};

/// The file in a base backup that lists the OID and location of each tablespace. It follows
/// `backup_label` and precedes all data.
pub const MAP: &str = "tablespace_map";
const LABEL: &str = "backup_label";

/// Where to restore tablespaces.
#[derive(Clone, Copy, Debug)]
pub enum TablespaceLayout<'a> {
    /// Below the data directory, for a standalone restore.
    Standalone,
    /// At their original locations, for a member.
    MemberLayout(&'a MemberLayout),
}

/// The tablespace locations of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberLayout {
    /// The label of the staging subdirectory in each location.
    pub label: String,
    /// Maps original locations to local directories.
    pub map: Vec<(PathBuf, PathBuf)>,
    /// The data directory that the restore replaces. Its files in the same locations are not a
    /// conflict.
    pub replaces: PathBuf,
}

/// The destination of each tablespace of a backup.
///
/// # Errors
/// Fails on a store error or an unusable directory.
pub(crate) async fn destinations(
    repository: &Repository,
    backup: &Manifest,
    into: &Path,
    layout: TablespaceLayout<'_>,
) -> Result<TablespaceDirs, Error> {
    let originals = match repository.stanza() {
        Some(stanza) => stanza.tablespaces(&backup.id).await?,
        None if backup.tablespaces().next().is_none() => TablespaceDirs::new(),
        None => original_locations(repository, backup).await?,
    };
    match layout {
        TablespaceLayout::Standalone => Ok(inside(into, originals.into_keys())),
        TablespaceLayout::MemberLayout(member) => {
            for original in originals.values().filter(|_| member.replaces != into) {
                let local = mapped_location(original, &member.map);
                if nested_path(&local, &member.replaces).is_some() {
                    return Err(Error::Refused(
                        Obstacle::NestedTablespace(local).to_string(),
                    ));
                }
            }
            member.destinations(originals)
        }
    }
}

/// Where one tablespace is unpacked. An in-place tablespace is not in `tablespace_map`.
pub(crate) fn destination(dirs: &TablespaceDirs, into: &Path, oid: &str) -> PathBuf {
    let in_place = || into.join("pg_tblspc").join(oid);
    dirs.get(oid).cloned().unwrap_or_else(in_place)
}

/// The destinations for a standalone restore.
pub(crate) fn inside(into: &Path, numbers: impl Iterator<Item = String>) -> TablespaceDirs {
    let dir = |number: String| {
        let dir = into.join(TABLESPACES).join(&number);
        (number, dir)
    };
    numbers.map(dir).collect()
}

async fn original_locations(
    repository: &Repository,
    backup: &Manifest,
) -> Result<TablespaceDirs, Error> {
    if backup.packed.is_some() {
        let summary: Summary = pipeline::read_document(repository, backup, SUMMARY).await?;
        return Ok(parse(&summary.tablespace_map));
    }
    let mut files = backup.files.iter();
    let base = files.find(|file| file.name == "base.tar");
    let object = base.and_then(|base| backup.objects(base).into_iter().next());
    let missing = || Error::Refused(format!("backup {} has no tablespace_map", backup.id));
    let (object, _hash) = object.ok_or_else(missing)?;
    let name = object.clone();
    let read = pipeline::read_raw(repository, &object, move |content| {
        read_map(content).map_err(Error::stream("read", &name))
    });
    read.await?.ok_or_else(missing)
}

/// Reads `tablespace_map` from the start of `base.tar`.
pub(crate) fn read_map(content: &mut dyn Read) -> std::io::Result<Option<TablespaceDirs>> {
    let mut archive = tar::Archive::new(content);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        if name == Path::new(LABEL) {
            continue;
        }
        if name != Path::new(MAP) {
            return Ok(None);
        }
        let mut text = String::new();
        entry.read_to_string(&mut text)?;
        return Ok(Some(parse(&text)));
    }
    Ok(None)
}

/// A backslash escapes backslashes and line breaks in a path, as in PostgreSQL's
/// `do_pg_backup_start`.
pub(crate) fn parse(text: &str) -> TablespaceDirs {
    let (mut lines, mut is_escaped) = (vec![String::new()], false);
    for character in text.chars() {
        match character {
            '\\' if !is_escaped => {
                is_escaped = true;
                continue;
            }
            '\n' | '\r' if !is_escaped => lines.push(String::new()),
            _ => lines
                .last_mut()
                .into_iter()
                .for_each(|line| line.push(character)),
        }
        is_escaped = false;
    }
    let entries = lines.iter().filter_map(|line| line.split_once(' '));
    entries
        .map(|(number, dir)| (number.to_owned(), PathBuf::from(dir)))
        .collect()
}

impl MemberLayout {
    fn destinations(&self, originals: TablespaceDirs) -> Result<TablespaceDirs, Error> {
        let replaced = linked(&self.replaces)?;
        let (mut found, mut problems) = (TablespaceDirs::new(), Vec::new());
        for (number, original) in originals {
            let local = mapped_location(&original, &self.map);
            let is_replaced = replaced.values().any(|dir| *dir == local);
            problems.extend(if is_replaced {
                permission_problem(&local)
            } else {
                location_problem(&local)
            });
            found.insert(number, work_dir(&local, &self.label));
        }
        if problems.is_empty() {
            Ok(found)
        } else {
            Err(Error::Refused(problems.join("; ")))
        }
    }
}

/// The local directory for a tablespace's original location.
pub(crate) fn mapped_location(original: &Path, map: &[(PathBuf, PathBuf)]) -> PathBuf {
    let found = map.iter().find(|(from, _)| from == original);
    found.map_or(original, |(_, local)| local).to_owned()
}

/// Explains why a directory cannot receive a tablespace, or returns `None` if it can.
pub fn location_problem(location: &Path) -> Option<String> {
    permission_problem(location).or_else(|| {
        let entries = std::fs::read_dir(location).ok()?.flatten();
        let mut names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let name = names.find(|name| !is_ignorable(name))?;
        let location = location.display();
        Some(format!(
            "tablespace location {location} already contains {name} (move it away, or map the \
             tablespace to another directory)"
        ))
    })
}

fn permission_problem(location: &Path) -> Option<String> {
    let existing = location.ancestors().find(|dir| dir.exists())?;
    let error = access(existing, Access::WRITE_OK | Access::EXEC_OK).err()?;
    let (location, existing) = (location.display(), existing.display());
    Some(format!(
        "tablespace location {location} is unusable, because {existing} is not writable: {error} \
         (give the PostgreSQL user access, or map the tablespace to another directory)"
    ))
}

/// The targets of the links in a data directory's `pg_tblspc`.
pub fn linked(data: &Path) -> Result<TablespaceDirs, Error> {
    layout::tablespaces(data).map_err(Error::file("list the tablespaces of", data))
}

/// Creates the links in `pg_tblspc`, and removes `tablespace_map`, which names the original
/// locations.
pub(crate) fn link(dirs: &TablespaceDirs, data: &Path) -> Result<(), Error> {
    for (number, dir) in dirs {
        let link = data.join("pg_tblspc").join(number);
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(dir, &link).map_err(Error::file("link", &link))?;
    }
    let map = data.join(MAP);
    removed(&map, std::fs::remove_file(&map))
}

/// Creates the destination directories, removing any stale staging directory first.
pub(crate) fn create_dirs(dirs: &TablespaceDirs) -> Result<(), Error> {
    for dir in dirs.values() {
        if is_staging_dir(dir) {
            remove(dir)?;
        }
        make_private(dir)?;
    }
    Ok(())
}

/// Removes the staging directories that are no longer linked. Recovery leaves one behind when it
/// drops a tablespace or recreates it at its original location.
///
/// # Errors
/// Fails on a file error.
pub fn remove_unlinked(before: &TablespaceDirs, copy: &Path) -> Result<(), Error> {
    let now = linked(copy)?;
    let unlinked = before
        .iter()
        .filter(|(number, dir)| now.get(*number) != Some(*dir));
    let dirs = unlinked.map(|(_, dir)| dir);
    dirs.filter(|dir| is_staging_dir(dir))
        .try_for_each(|dir| remove(dir))
}

fn is_staging_dir(dir: &Path) -> bool {
    let name = dir.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(WORK_DIR_PREFIX)
}

fn remove(dir: &Path) -> Result<(), Error> {
    removed(dir, std::fs::remove_dir_all(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_tablespace_map_with_special_characters_in_paths() {
        let text = "16384 /mnt/fast one\n16390 /mnt/two\\\nlines\\\\end\n";
        let found = parse(text);
        let expected = [
            ("16384", "/mnt/fast one"),
            ("16390", "/mnt/two\nlines\\end"),
        ];
        let expected = expected.map(|(number, dir)| (number.to_owned(), PathBuf::from(dir)));
        assert_eq!(found, TablespaceDirs::from(expected));
    }

    #[test]
    fn uses_original_location_unless_it_holds_foreign_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        for name in [
            "data/pg_tblspc",
            "own/PG_15_1",
            "free/lost+found",
            "other/PG_15_1",
        ] {
            std::fs::create_dir_all(path(name)).expect("made");
        }
        std::os::unix::fs::symlink(path("own"), path("data/pg_tblspc/1")).expect("linked");
        std::fs::write(path("file"), "").expect("written");
        let member = MemberLayout {
            label: "restored".to_owned(),
            map: vec![("/theirs".into(), path("free"))],
            replaces: path("data"),
        };
        let originals = |all: &[(&str, PathBuf)]| {
            let all = all
                .iter()
                .map(|(number, dir)| ((*number).to_owned(), dir.clone()));
            all.collect::<TablespaceDirs>()
        };
        let good = member.destinations(originals(&[("1", path("own")), ("2", "/theirs".into())]));
        let expected = [("1", "own"), ("2", "free")];
        let expected = expected.map(|(number, name)| (number, work_dir(&path(name), "restored")));
        assert_eq!(good.expect("two places"), originals(&expected));
        let refused =
            member.destinations(originals(&[("1", path("other")), ("2", path("file/none"))]));
        let reason = refused.expect_err("refused").to_string();
        assert!(
            reason.contains("contains PG_15_1") && reason.contains("file is not writable"),
            "{reason}"
        );
    }
}
