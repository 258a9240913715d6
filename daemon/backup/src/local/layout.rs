//! Where a database keeps its files: the data directory, WAL, tablespaces, links and mounts.
//!
//! Everything here reads the file system, and blocks if a volume hangs.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster_host::files::if_resolves;
use cluster_host::installation;

use crate::format::tablespaces::TablespaceDirs;
use crate::local::mounts::{is_mount_point, resolve};

/// The directories whose contents a copy cannot do without, apart from WAL and tablespaces. Links to
/// configuration files, certificates and logs are common and harmless.
const ESSENTIAL: [&str; 7] = [
    "base",
    "global",
    "pg_commit_ts",
    "pg_logical",
    "pg_multixact",
    "pg_twophase",
    "pg_xact",
];

/// A member's settings for a start without clusterd. The `postgresql.conf` that we create in PGDATA
/// includes it.
pub const MANUAL_START_CONF: &str = "clusterd-foreign-start.conf";

/// What a location holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The data directory.
    Data,
    /// `pg_wal`, if it is a link or a mount point.
    Wal,
    /// The tablespace with this OID. An in-place tablespace is part of the data directory.
    Tablespace(String),
    /// Another essential directory or file that is a link or a mount point.
    Relocated,
}

/// A directory that may be on a volume of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// What it holds.
    pub part: Part,
    /// The path by which PostgreSQL reaches it, in the data directory.
    pub entry: PathBuf,
    /// The target of `entry` if that is a link in the data directory, otherwise `entry`.
    pub path: PathBuf,
}

/// A layout that PostgreSQL runs with, but that some operations cannot preserve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// Base backups omit it, and a clone or restore would not recreate it.
    #[error(
        "{0} is a symbolic link, which backups and clones would omit (move its target into its place, or use a tablespace)"
    )]
    Link(PathBuf),
    /// It would move away with the directory that a clone or restore replaces.
    #[error(
        "{0} is a mount point inside a directory that a clone or restore replaces (mount the volume elsewhere, and use a tablespace or link pg_wal to it)"
    )]
    Mount(PathBuf),
    /// A restore stages each tablespace in its location, which moves away with the data directory.
    #[error(
        "tablespace location {0} is inside the data directory, which a restore replaces (move the tablespace elsewhere and take a new backup)"
    )]
    NestedTablespace(PathBuf),
}

/// The locations of one data directory.
#[derive(Clone, Debug)]
pub struct Layout {
    data: PathBuf,
    /// The start of the name of this major version's directory in each tablespace location.
    version_prefix: Option<String>,
    locations: Vec<Location>,
}

impl Layout {
    /// Reads the layout of `data`, which may be missing or empty. Does not list relation files.
    pub fn read(data: &Path) -> io::Result<Layout> {
        let mut locations = Vec::new();
        let mut add = |part, entry, path| locations.push(Location { part, entry, path });
        add(Part::Data, data.to_owned(), data.to_owned());
        let essential = ESSENTIAL.map(|name| (Part::Relocated, name));
        for (part, name) in [(Part::Wal, "pg_wal")].into_iter().chain(essential) {
            let entry = data.join(name);
            if let Some(path) = relocation(&entry)? {
                add(part, entry, path);
            }
        }
        for (oid, path) in tablespaces(data)? {
            let entry = data.join("pg_tblspc").join(&oid);
            add(Part::Tablespace(oid), entry, path);
        }
        for (oid, path) in links_by_oid(&data.join("base"))? {
            add(Part::Relocated, data.join("base").join(oid), path);
        }
        let version = installation::data_version(data)?;
        Ok(Layout {
            data: data.to_owned(),
            version_prefix: version.map(|version| format!("PG_{version}_")),
            locations,
        })
    }

    /// Adds the links and mounts that [`Layout::obstacles`] found earlier, if they still exist.
    pub fn including(mut self, obstacles: Vec<Obstacle>) -> Layout {
        for obstacle in obstacles {
            if let Obstacle::Link(entry) | Obstacle::Mount(entry) = obstacle
                && !self
                    .locations
                    .iter()
                    .any(|known| known.entry == entry || known.path == entry)
                && let Ok(Some(path)) = relocation(&entry)
            {
                let part = Part::Relocated;
                self.locations.push(Location { part, entry, path });
            }
        }
        self
    }

    /// Whether the data directory holds a database.
    pub fn has_database(&self) -> bool {
        self.version_prefix.is_some()
    }

    /// The data directory, then a separate WAL directory, then the others.
    pub fn locations(&self) -> &[Location] {
        &self.locations
    }

    /// One location on each file system, the data directory first. A file whose name starts with
    /// `pgsql_tmp` may be written to its `path`. Locations that do not exist are left out.
    pub fn volumes(&self) -> Vec<&Location> {
        let mut devices = BTreeSet::new();
        let is_first = |location: &&Location| match location.path.metadata() {
            Ok(found) => devices.insert(found.dev()),
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        self.locations.iter().filter(is_first).collect()
    }

    /// The first location that lacks its contents, as a bare mount point or a dangling link does.
    pub fn missing(&self) -> io::Result<Option<&Location>> {
        for location in &self.locations {
            if !self.has_contents(location)? {
                return Ok(Some(location));
            }
        }
        Ok(None)
    }

    /// Whether a location has what PostgreSQL expects there. The data directory may be empty.
    pub fn has_contents(&self, Location { part, path, .. }: &Location) -> io::Result<bool> {
        let found = match part {
            Part::Data => return Ok(link_target(path)?.is_none() || path.try_exists()?),
            _ if !self.has_database() => return Ok(true),
            Part::Wal => has_wal(path),
            Part::Tablespace(_) => self.version_dirs(path).map(|found| !found.is_empty()),
            Part::Relocated => path.try_exists(),
        };
        match found {
            // A bare mount point often belongs to root.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
            found => found,
        }
    }

    /// Lists every directory of relation files to find the obstacles.
    pub fn obstacles(&self) -> io::Result<Vec<Obstacle>> {
        let mut found = Vec::new();
        let mut pending = Vec::from(ESSENTIAL.map(|name| self.data.join(name)));
        let in_place = entries(&self.data.join("pg_tblspc"))?.into_iter();
        pending.extend(
            in_place
                .filter(|(_, kind)| kind.is_dir())
                .map(|(path, _)| path),
        );
        for Location { part, path, .. } in &self.locations {
            let is_nested = matches!(part, Part::Wal | Part::Tablespace(_))
                && nested_path(path, &self.data).is_some();
            if is_nested && is_mount_point(path) {
                found.push(Obstacle::Mount(path.clone()));
            }
            if let Part::Tablespace(_) = part {
                found.extend(is_nested.then(|| Obstacle::NestedTablespace(path.clone())));
                pending.extend(self.version_dirs(path)?);
            }
        }
        while let Some(path) = pending.pop() {
            if path.is_symlink() {
                found.push(Obstacle::Link(path));
                continue;
            }
            let below = entries(&path)?.into_iter();
            let below = below.filter(|(path, _)| !has_prefix(path, "pgsql_tmp"));
            pending.extend(below.map(|(path, _)| path));
            found.extend(is_mount_point(&path).then_some(Obstacle::Mount(path)));
        }
        Ok(found)
    }

    fn version_dirs(&self, location: &Path) -> io::Result<Vec<PathBuf>> {
        let prefix = self.version_prefix.as_deref().unwrap_or("PG_");
        let paths = entries(location)?.into_iter().map(|(path, _)| path);
        Ok(paths
            .filter(|path| has_prefix(path, prefix) && path.exists())
            .collect())
    }
}

/// The locations of the tablespaces that a data directory links to.
pub fn tablespaces(data: &Path) -> io::Result<TablespaceDirs> {
    links_by_oid(&data.join("pg_tblspc"))
}

/// The absolute target of `path`, if it is a symbolic link.
pub fn link_target(path: &Path) -> io::Result<Option<PathBuf>> {
    // A trailing slash would follow the link.
    match if_resolves(fs::read_link(path.components().as_path())) {
        Ok(Some(target)) if target.is_relative() => Ok(Some(resolve(&path.with_file_name(target)))),
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(None),
        target => target,
    }
}

/// The path of `location` relative to `data`, if it is inside it by name or through links.
pub fn nested_path(location: &Path, data: &Path) -> Option<PathBuf> {
    let relative = |path: &Path, root: &Path| Some(path.strip_prefix(root).ok()?.to_owned());
    let by_name = relative(location, data).filter(|path| !path.starts_with(".."));
    relative(&resolve(location), &resolve(data)).or(by_name)
}

/// Whether a copy needs this file, given relative to the data directory. Only files in tablespaces
/// have absolute paths.
pub fn is_essential(path: &Path) -> bool {
    let path = path.trim_prefix(".");
    path.is_absolute()
        || ESSENTIAL
            .iter()
            .chain(&["pg_tblspc"])
            .any(|name| path.starts_with(name))
}

/// A restore by another tool may leave only `archive_status`, and a manual move only the segments.
fn has_wal(directory: &Path) -> io::Result<bool> {
    let is_segment = |entry: fs::DirEntry| has_prefix(&entry.path(), "0");
    Ok(directory.join("archive_status").try_exists()?
        || if_resolves(fs::read_dir(directory))?.is_some_and(|all| all.flatten().any(is_segment)))
}

/// Where `entry` leads, if it is a link or a mount point.
fn relocation(entry: &Path) -> io::Result<Option<PathBuf>> {
    Ok(link_target(entry)?.or_else(|| is_mount_point(entry).then(|| entry.to_owned())))
}

fn links_by_oid(directory: &Path) -> io::Result<TablespaceDirs> {
    let mut links = TablespaceDirs::new();
    for (path, kind) in entries(directory)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if kind.is_symlink() && name.parse::<u32>().is_ok() {
            links.extend(link_target(&path)?.map(|target| (name.into_owned(), target)));
        }
    }
    Ok(links)
}

/// The subdirectories and links. Files are left out, because there may be hundreds of thousands.
/// A running server may remove the directory or its entries at any time.
fn entries(directory: &Path) -> io::Result<Vec<(PathBuf, fs::FileType)>> {
    let mut found = Vec::new();
    for entry in if_resolves(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let kind =
            if_resolves(entry.file_type())?.filter(|kind| kind.is_dir() || kind.is_symlink());
        found.extend(kind.map(|kind| (entry.path(), kind)));
    }
    Ok(found)
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(prefix.as_bytes())
}
