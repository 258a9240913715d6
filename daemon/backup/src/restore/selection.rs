//! Restores only some databases. The others are sparse files, on which WAL can be replayed.
//!
//! An omitted database gets an invalid version file, so PostgreSQL refuses connections to it. That
//! needs no SQL, which a paused or stopped copy cannot run. The file also follows the database when
//! replay renames it, moves it, or copies its files as a template.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use cluster_host::atomic_file::{self, Options};
use cluster_host::files::{self, if_resolves};
use cluster_host::installation::VERSION_FILE;

use crate::blocks::Database;
use crate::{Error, Manifest, Repository, blocks};

/// Lists the omitted databases of a copy.
pub const PARTIAL_FILE: &str = "clusterd-partial-restore";
/// PostgreSQL repeats one word of up to 63 bytes in its error, if it starts with a digit.
const OMITTED_VERSION: &str = "0-this-database-was-omitted-from-the-restore\n";
/// Tools connect to `postgres` by default, so it is kept unless it is larger than this.
const SMALL_BYTES: u64 = 32 << 20;

/// Which databases of a backup are restored. The default is all.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The names of the omitted databases, by OID.
    pub omitted: BTreeMap<u32, String>,
    /// Their size. pgBackRest does not report it, so there it is zero.
    pub(super) omitted_bytes: u64,
    requested: BTreeMap<u32, String>,
}

impl Selection {
    /// `None` if the backup's format does not allow it.
    pub(super) async fn of(
        repository: &Repository,
        backup: &Manifest,
        names: &[String],
    ) -> Result<Option<Selection>, Error> {
        let all = match repository.stanza() {
            _ if names.is_empty() => return Ok(Some(Selection::default())),
            Some(stanza) => {
                let all = stanza.databases(&backup.id).await?.into_iter();
                Some(
                    all.map(|(oid, name)| Database {
                        oid,
                        name,
                        bytes: 0,
                    })
                    .collect(),
                )
            }
            None => blocks::databases(repository, backup).await?,
        };
        let Some(all) = all else { return Ok(None) };
        let known: Vec<&str> = all.iter().map(|database| database.name.as_str()).collect();
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(Error::Refused(format!(
                "backup {} has no database \"{name}\"; it has \"{}\" (for a database that was \
                 renamed since, give its former name; for a new one, give its template)",
                backup.id,
                known.join("\", \"")
            )));
        }
        let mut selection = Selection::default();
        for Database { oid, name, bytes } in all {
            match name.as_str() {
                _ if names.contains(&name) => drop(selection.requested.insert(oid, name)),
                "template0" | "template1" => {}
                "postgres" if bytes <= SMALL_BYTES => {}
                _ => {
                    selection.omitted_bytes = selection.omitted_bytes.saturating_add(bytes);
                    selection.omitted.insert(oid, name);
                }
            }
        }
        Ok(Some(selection))
    }

    /// Marks the unpacked copy and each omitted database.
    pub(super) fn mark(&self, data: &Path) -> io::Result<()> {
        if self.omitted.is_empty() {
            return Ok(());
        }
        let mut list = String::new();
        for (oid, name) in &self.omitted {
            for file in version_files(data, *oid)? {
                std::fs::write(&file, OMITTED_VERSION)?;
                files::sync(&file)?;
            }
            list += &format!("omitted: {oid} {name:?}\n");
        }
        atomic_file::replace(
            &data.join(PARTIAL_FILE),
            list.as_bytes(),
            Options::default(),
        )
    }

    /// Describes the requested databases that replay has removed or replaced.
    pub fn losses(&self, data: &Path) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for (oid, name) in &self.requested {
            let cause = match version_files(data, *oid)?.first() {
                None => {
                    "was dropped before the target (choose an earlier one; if it was created again, name its template)"
                }
                Some(file) if files::read_lossy(file)? == OMITTED_VERSION => {
                    "was copied from an omitted template (add that with --database)"
                }
                Some(_) => continue,
            };
            found.push(format!("database \"{name}\" of the backup {cause}"));
        }
        Ok(found)
    }
}

/// A database has one, in its default tablespace, or two while it is being moved.
fn version_files(data: &Path, oid: u32) -> io::Result<Vec<PathBuf>> {
    let mut parents = vec![data.join("base")];
    for tablespace in files::list(&data.join("pg_tblspc"))? {
        parents.extend(if_resolves(files::list(&tablespace))?.unwrap_or_default());
    }
    let mut found = Vec::new();
    for parent in parents {
        let file = parent.join(oid.to_string()).join(VERSION_FILE);
        found.extend(if_resolves(file.metadata())?.map(|_| file));
    }
    Ok(found)
}
