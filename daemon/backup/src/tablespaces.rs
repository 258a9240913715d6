//! The tablespaces of a backup: where they lay, and where they come to.
//!
//! A copy for itself has them below its own directory. What becomes a member's data has them on the volumes where they lay:
//! within those directories under a name of ours, until the member takes the copy.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use cluster_core::model::tablespace::{INSIDE, is_no_data, within};
use rustix::fs::{Access, access};

use crate::{Error, Manifest, Repository, restore, streams};

/// In a copy for itself.
pub const TABLESPACES: &str = "clusterd-tablespaces";

/// In a base backup: a line for each, with its number and its directory. It comes behind the label, before all data.
pub const MAP: &str = "tablespace_map";
const LABEL: &str = "backup_label";

/// Directories by the number of their tablespace.
pub type Places = BTreeMap<String, PathBuf>;

/// Where they come to.
#[derive(Clone, Copy, Debug)]
pub enum Homes<'a> {
    /// Below the copy, which is for itself.
    Inside,
    /// Where they lay.
    Own(&'a Own),
}

/// How a member has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    /// The word under which they lie within their directories until they are taken.
    pub word: String,
    /// Another directory for some: theirs, ours.
    pub map: Vec<(PathBuf, PathBuf)>,
    /// The data directory whose place the copy takes. What that one has in the same directories is no hindrance.
    pub replaces: PathBuf,
}

/// Where those of a backup come to.
///
/// # Errors
/// The store; a directory that cannot be used here, with what would do.
pub(crate) async fn places(
    repository: &Repository,
    backup: &Manifest,
    into: &Path,
    homes: Homes<'_>,
) -> Result<Places, Error> {
    let lay = match repository.stanza() {
        Some(stanza) => stanza.tablespaces(&backup.id).await?,
        None if backup.tablespaces().next().is_none() => Places::new(),
        None => told_by(repository, backup).await?,
    };
    match homes {
        Homes::Inside => Ok(inside(into, lay.into_keys())),
        Homes::Own(own) => own.places(lay),
    }
}

/// Below a copy for itself.
pub(crate) fn inside(into: &Path, numbers: impl Iterator<Item = String>) -> Places {
    let place = |number: String| {
        let place = into.join(TABLESPACES).join(&number);
        (number, place)
    };
    numbers.map(place).collect()
}

async fn told_by(repository: &Repository, backup: &Manifest) -> Result<Places, Error> {
    let mut files = backup.files.iter();
    let base = files.find(|file| file.name == "base.tar");
    let object = base.and_then(|base| backup.objects(base).into_iter().next());
    let missing = || {
        Error::Refused(format!(
            "backup {} does not tell of its tablespaces",
            backup.id
        ))
    };
    let (object, _hash) = object.ok_or_else(missing)?;
    let name = object.clone();
    let read = streams::read_beginning(repository, &object, move |content| {
        read_map(content).map_err(streams::broken("read", &name))
    });
    read.await?.ok_or_else(missing)
}

/// From the beginning of a base backup's archive.
pub(crate) fn read_map(content: &mut dyn Read) -> std::io::Result<Option<Places>> {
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

/// A backslash stands before a backslash and a line's end that belong to the path. Source: PostgreSQL's do_pg_backup_start.
pub(crate) fn parse(text: &str) -> Places {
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
                .for_each(|it| it.push(character)),
        }
        is_escaped = false;
    }
    let told = lines.iter().filter_map(|line| line.split_once(' '));
    told.map(|(number, place)| (number.to_owned(), PathBuf::from(place)))
        .collect()
}

impl Own {
    fn places(&self, lay: Places) -> Result<Places, Error> {
        let replaced = linked(&self.replaces);
        let (mut found, mut problems) = (Places::new(), Vec::new());
        for (number, theirs) in lay {
            let ours = ours(&theirs, &self.map);
            let is_replaced = replaced.values().any(|it| *it == ours);
            problems.extend(match is_replaced {
                true => cannot_write(&ours),
                false => cannot_take(&ours),
            });
            found.insert(number, within(&ours, &self.word));
        }
        match problems.is_empty() {
            true => Ok(found),
            false => Err(Error::Refused(problems.join("; "))),
        }
    }
}

/// This host's directory for the tablespace that lay at `theirs`.
pub(crate) fn ours(theirs: &Path, map: &[(PathBuf, PathBuf)]) -> PathBuf {
    let found = map.iter().find(|(it, _)| it == theirs);
    found.map_or(theirs, |(_, ours)| ours).to_owned()
}

/// Why a directory cannot take a tablespace, and what would do.
pub fn cannot_take(folder: &Path) -> Option<String> {
    cannot_write(folder).or_else(|| {
        let entries = std::fs::read_dir(folder).ok()?.flatten();
        let mut names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let name = names.find(|name| !is_no_data(name))?;
        let folder = folder.display();
        Some(format!(
            "a tablespace lay at {folder}, and that holds {name} here (move it aside, or map the tablespace to another directory)"
        ))
    })
}

fn cannot_write(folder: &Path) -> Option<String> {
    let there = folder.ancestors().find(|place| place.exists())?;
    let error = access(there, Access::WRITE_OK | Access::EXEC_OK).err()?;
    let (folder, there) = (folder.display(), there.display());
    Some(format!(
        "a tablespace lay at {folder}, and {there} cannot be written: {error} (make that directory PostgreSQL's, or map the \
         tablespace to another one)"
    ))
}

/// Those that a data directory leads to.
pub fn linked(data: &Path) -> Places {
    let entries = std::fs::read_dir(data.join("pg_tblspc")).into_iter();
    let target = |entry: std::fs::DirEntry| {
        let target = std::fs::read_link(entry.path()).ok()?;
        Some((entry.file_name().to_string_lossy().into_owned(), target))
    };
    entries.flatten().flatten().filter_map(target).collect()
}

/// Lets a data directory lead to them. The map that lies in a backup leads to where they were.
pub(crate) fn link(places: &Places, data: &Path) -> Result<(), Error> {
    for (number, place) in places {
        let link = data.join("pg_tblspc").join(number);
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(place, &link).map_err(|source| Error::File {
            verb: "link",
            path: link,
            source,
        })?;
    }
    let map = data.join(MAP);
    match std::fs::remove_file(&map) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(Error::File {
            verb: "remove",
            path: map,
            source,
        }),
        _ => Ok(()),
    }
}

/// Makes them, empty. What lies there under names of ours nobody wants any more.
pub(crate) fn make(places: &Places) -> Result<(), Error> {
    for place in places.values() {
        if is_within(place) {
            remove(place)?;
        }
        restore::make_private(place)?;
    }
    Ok(())
}

/// Removes what a copy that nobody wants has within directories of tablespaces.
///
/// # Errors
/// The files.
pub fn forget(copy: &Path) -> Result<(), Error> {
    let places = linked(copy).into_values();
    places
        .filter(|it| is_within(it))
        .try_for_each(|it| remove(&it))
}

/// Removes what the copy does not lead to any more: recovery leaves the directory when it drops a tablespace, and when it creates it
/// where it lay.
///
/// # Errors
/// The files.
pub fn forget_left(before: &Places, copy: &Path) -> Result<(), Error> {
    let now = linked(copy);
    let left = before
        .iter()
        .filter(|(number, place)| now.get(*number) != Some(*place));
    let places = left.map(|(_, place)| place);
    places
        .filter(|it| is_within(it))
        .try_for_each(|it| remove(it))
}

fn is_within(place: &Path) -> bool {
    let name = place.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(INSIDE)
}

fn remove(place: &Path) -> Result<(), Error> {
    match std::fs::remove_dir_all(place) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(Error::File {
            verb: "remove",
            path: place.to_owned(),
            source,
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_map_is_read_with_whatever_a_path_holds() {
        let text = "16384 /mnt/fast one\n16390 /mnt/two\\\nlines\\\\end\n";
        let found = parse(text);
        let wanted = [
            ("16384", "/mnt/fast one"),
            ("16390", "/mnt/two\nlines\\end"),
        ];
        let wanted = wanted.map(|(number, place)| (number.to_owned(), PathBuf::from(place)));
        assert_eq!(found, Places::from(wanted));
    }

    #[test]
    fn they_come_to_where_they_lay_unless_somebody_elses_data_is_there() {
        let place = tempfile::tempdir().expect("a directory");
        let path = |name: &str| place.path().join(name);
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
        let own = Own {
            word: "restored".to_owned(),
            map: vec![("/theirs".into(), path("free"))],
            replaces: path("data"),
        };
        let lay = |all: &[(&str, PathBuf)]| {
            let all = all
                .iter()
                .map(|(number, it)| ((*number).to_owned(), it.clone()));
            all.collect::<Places>()
        };
        let good = own.places(lay(&[("1", path("own")), ("2", "/theirs".into())]));
        let wanted = [("1", "own"), ("2", "free")];
        let wanted = wanted.map(|(number, name)| (number, within(&path(name), "restored")));
        assert_eq!(good.expect("two places"), lay(&wanted));
        let refused = own.places(lay(&[("1", path("other")), ("2", path("file/none"))]));
        let why = refused.expect_err("refused").to_string();
        assert!(
            why.contains("that holds PG_15_1") && why.contains("file cannot be written"),
            "{why}"
        );
    }
}
