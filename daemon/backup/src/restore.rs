//! Unpacks a backup into an empty directory.

use std::io::{Read, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use crate::flush::{self, Flush};
use crate::manifest::{self, Manifest, StoredFile};
pub use crate::plan::{Plan, Wanted, moment, plan, route};
use crate::tablespaces::{self, Places};
pub use crate::target::Target;
use crate::{Error, Repository, blocks, combine, streams};

/// In `pg_wal`: what `fetch --ahead` has brought and recovery has not asked for yet.
pub const AHEAD: &str = "clusterd-ahead";

/// So much of a large file is written at once.
const LARGE_WRITE: usize = 1 << 20;

/// Unpacks the backup. The caller configures recovery.
///
/// # Errors
/// The store, damage, the files. The directory is left as far as it
/// came.
pub async fn perform(repository: &Repository, plan: &Plan) -> Result<(), Error> {
    make_private(&plan.into)?;
    crate::folders::remove_lost_and_found(&plan.into)?;
    tablespaces::make(&plan.tablespaces)?;
    match &plan.combine {
        None if plan.route.backup.has_blocks() => {
            let (backup, places) = (&plan.route.backup, &plan.tablespaces);
            blocks::assemble(repository, &plan.builds_on, backup, &plan.into, places).await?;
            sync(&plan.into, places).await?;
        }
        None => match repository.stanza() {
            Some(stanza) => {
                let label = &plan.route.backup.id;
                stanza.restore(label, &plan.into, &plan.tablespaces).await?;
            }
            None => {
                unpack_all(
                    repository,
                    &plan.route.backup,
                    &plan.into,
                    &plan.tablespaces,
                )
                .await?
            }
        },
        Some(program) => {
            let parts = plan.builds_on.iter().chain([&plan.route.backup]);
            for (number, backup) in parts.enumerate() {
                let into = combine::part(&plan.into, number);
                make_private(&into)?;
                let places = combine::part_tablespaces(&plan.into, number, backup);
                tablespaces::make(&places)?;
                unpack_all(repository, backup, &into, &places).await?;
                tablespaces::link(&places, &into)?;
            }
            combine_parts(program.clone(), plan).await?;
        }
    }
    tablespaces::link(&plan.tablespaces, &plan.into)
}

async fn combine_parts(program: PathBuf, plan: &Plan) -> Result<(), Error> {
    let plan = plan.clone();
    let made = move || combine::combine(&program, &plan);
    let made = tokio::task::spawn_blocking(made).await;
    made.map_err(|_| Error::GivenUp("pg_combinebackup"))?
}

async fn unpack_all(
    repository: &Repository,
    backup: &Manifest,
    into: &Path,
    tablespaces: &Places,
) -> Result<(), Error> {
    for file in &backup.files {
        unpack(repository, backup, into, tablespaces, file).await?;
    }
    if !backup.files.iter().any(|file| file.name == "base.tar") {
        return Err(Error::Refused(format!(
            "backup {} has no base.tar",
            backup.id
        )));
    }
    sync(into, tablespaces).await
}

async fn sync(into: &Path, tablespaces: &Places) -> Result<(), Error> {
    let mut volumes: Vec<PathBuf> = tablespaces.values().cloned().collect();
    volumes.push(into.to_owned());
    // In one go: PostgreSQL's start would take one file after the other.
    let synced = tokio::task::spawn_blocking(move || {
        volumes.iter().try_for_each(|volume| {
            let opened = std::fs::File::open(volume)?;
            rustix::fs::syncfs(opened).map_err(std::io::Error::from)
        })
    });
    let synced = synced.await.map_err(|_| Error::GivenUp("a restore"))?;
    synced.map_err(|source| Error::File {
        verb: "sync",
        path: into.to_owned(),
        source,
    })
}

pub(crate) async fn unpack(
    repository: &Repository,
    backup: &Manifest,
    into: &Path,
    tablespaces: &Places,
    file: &StoredFile,
) -> Result<(), Error> {
    let into = match file.name.as_str() {
        "base.tar" => into.to_owned(),
        manifest::OWN_WAL => into.join("pg_wal"),
        "backup_manifest" => {
            let path = into.join(&file.name);
            return manifest::fetch(repository, backup, &file.name, &path).await;
        }
        other => match manifest::tablespace(other).and_then(|it| tablespaces.get(it)) {
            Some(place) => place.clone(),
            None => {
                let why = format!("backup {} has a file {other}", backup.id);
                return Err(Error::Refused(why));
            }
        },
    };
    let took = streams::read_file(repository, backup, file, move |content| {
        unpack_archive(content, &into).map_err(|source| Error::File {
            verb: "unpack into",
            path: into.clone(),
            source,
        })
    });
    took.await
}

fn unpack_archive(content: &mut dyn Read, into: &Path) -> std::io::Result<()> {
    let flush = Flush::begin();
    let mut archive = tar::Archive::new(content);
    archive.set_preserve_permissions(true);
    archive.set_preserve_mtime(false);
    archive.set_overwrite(true);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let is_plain = entry.header().entry_type().is_file();
        if is_plain && entry.size() >= flush::LARGE {
            let path = within(into, &entry.path()?)?;
            flush.begins(path.clone());
            let mode = entry.header().mode()?;
            write_large(&mut entry, &path, mode)?;
            continue;
        }
        if !entry.unpack_in(into)? {
            let why = format!("{} leads out of it", entry.path()?.display());
            return Err(std::io::Error::other(why));
        }
    }
    Ok(())
}

/// Where a file of an archive comes to; never outside of `into`.
pub(crate) fn within(into: &Path, name: &Path) -> std::io::Result<PathBuf> {
    let mut path = into.to_owned();
    for part in name.components() {
        match part {
            Component::Normal(part) => path.push(part),
            Component::CurDir => {}
            _ => {
                let why = format!("{} leads out of it", name.display());
                return Err(std::io::Error::other(why));
            }
        }
    }
    Ok(path)
}

/// The archive's library writes 8 KiB at a time, which takes twice as long.
fn write_large(from: &mut impl Read, path: &Path, mode: u32) -> std::io::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(mode);
    let mut file = options.open(path)?;
    let mut buffer = vec![0; LARGE_WRITE];
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            read => file.write_all(&buffer[..read])?,
        }
    }
}

pub(crate) fn make_private(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
    let attempt = || -> std::io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
    };
    attempt().map_err(|source| Error::File {
        verb: "make",
        path: path.to_owned(),
        source,
    })
}
