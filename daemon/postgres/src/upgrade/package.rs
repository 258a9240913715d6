//! The package from which a standby builds the new data directory.
//!
//! It is a compressed tar file: a manifest of the relation files that `pg_upgrade` linked, then all
//! other files. A standby that has replayed the shutdown checkpoint has the same relations, and
//! links its own.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use cluster_backup::local::layout;
use cluster_core::Lsn;
use cluster_core::features::restore::state::tablespace::{is_ignorable, work_dir};
use serde::{Deserialize, Serialize};
use walkdir::WalkDir;

use super::{SLOT, refusal};
use crate::server::activity::PROGRESS_VALIDITY;
use crate::{DataDir, Error, Major, Postgres, durable_file};

const MANIFEST: &str = "manifest.json";
/// The default page size. With another, a standby that lacks empty pages is cloned.
const PAGE: u64 = 8192;
/// The size of a page header, which is `pd_lower` of a page without items.
const PAGE_HEADER: u16 = 24;
/// The most that one read returns.
const CHUNK: u64 = 1 << 20;

/// A relation file that both versions share. Paths are relative to their data directories.
#[derive(Debug, Serialize, Deserialize)]
struct Link {
    old: PathBuf,
    new: PathBuf,
    bytes: u64,
    /// The size without the empty pages at the end, whose addition is not logged.
    used_bytes: u64,
}

/// What a standby takes from its own files.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The location of the old version's shutdown checkpoint.
    checkpoint: Lsn,
    /// The old OID of each tablespace, by its new one.
    tablespaces: BTreeMap<String, String>,
    links: Vec<Link>,
    /// The linked files that are sent, as a standby's maps differ, or omitted, as it has no unlogged rows.
    #[serde(skip)]
    others: Vec<PathBuf>,
}

/// Every directory and file of the data directory's own version, relative to it. `is_wanted` selects
/// the top-level entries.
fn walk(data: &Path, is_wanted: fn(&Path) -> bool) -> io::Result<Vec<(PathBuf, fs::Metadata)>> {
    let version = format!("PG_{}_", cluster_host::installation::data_major(data)?);
    let is_own = |entry: &walkdir::DirEntry| {
        let name = entry.file_name().to_string_lossy();
        let relative = entry.path().strip_prefix(data).unwrap_or(entry.path());
        let is_in_tablespace = relative.starts_with("pg_tblspc") && entry.depth() == 2;
        !is_ignorable(&name) && (!is_in_tablespace || name.starts_with(&version))
    };
    let mut found = Vec::new();
    let roots = cluster_host::files::list(data)?
        .into_iter()
        .filter(|root| is_wanted(root));
    let below = |root| {
        WalkDir::new(root)
            .follow_links(true)
            .into_iter()
            .filter_entry(is_own)
    };
    for entry in roots.flat_map(below) {
        let entry = entry?;
        let relative = entry.path().strip_prefix(data).map_err(io::Error::other)?;
        found.push((relative.to_owned(), fs::metadata(entry.path())?));
    }
    Ok(found)
}

/// Whether the file is a main or another fork of an unlogged relation, and not its initialization fork.
fn is_unlogged(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let number = name.split(['.', '_']).next().unwrap_or_default();
    !name.ends_with("_init") && path.with_file_name(format!("{number}_init")).exists()
}

fn used_bytes(path: &Path, bytes: u64) -> io::Result<u64> {
    let (file, mut used, mut header) = (File::open(path)?, bytes, [0; 14]);
    while used >= PAGE {
        file.read_exact_at(&mut header, used - PAGE)?;
        let lower = u16::from_ne_bytes([header[12], header[13]]);
        if header[..8] != [0; 8] || lower > PAGE_HEADER {
            break;
        }
        used -= PAGE;
    }
    Ok(used)
}

/// The files of the databases in a data directory.
fn database_files(data: &Path) -> io::Result<impl Iterator<Item = (PathBuf, fs::Metadata)>> {
    let all = walk(data, |root| {
        root.ends_with("base") || root.ends_with("pg_tblspc")
    })?;
    Ok(all.into_iter().filter(|(_, file)| file.is_file()))
}

/// The old database's files before `pg_upgrade` runs, by device and inode.
pub(super) struct OldFiles(HashMap<(u64, u64), (PathBuf, fs::Metadata)>);

impl OldFiles {
    pub(super) fn of(data: &DataDir) -> Result<OldFiles, Error> {
        let path = &data.options.data_dir;
        OldFiles::read(path).map_err(Error::file("list", path))
    }

    fn read(data: &Path) -> io::Result<OldFiles> {
        let files = database_files(data)?.map(|(name, it)| ((it.dev(), it.ino()), (name, it)));
        Ok(OldFiles(files.collect()))
    }
}

/// Fails if a server wrote to a relation, which no standby would learn.
fn require_unchanged(name: &Path, before: &fs::Metadata, after: &fs::Metadata) -> io::Result<()> {
    /// `pg_dump` sets hint bits in `pg_largeobject_metadata`, which is linked from version 19 on.
    const LARGE_OBJECTS: [&str; 2] = ["2995", "2996"];
    let is_read = name
        .file_stem()
        .is_some_and(|stem| LARGE_OBJECTS.iter().any(|it| stem == *it));
    if before.len() == after.len() && (is_read || before.modified()? == after.modified()?) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} was modified while pg_upgrade ran",
        name.display()
    )))
}

impl Manifest {
    /// Compares the two directories after `pg_upgrade --link`.
    pub(super) fn of(
        data: &DataDir,
        before: &OldFiles,
        checkpoint: Lsn,
    ) -> Result<Manifest, Error> {
        let (old, new) = (&data.options.data_dir, data.upgraded_path());
        let manifest =
            Manifest::compare(old, before, &new).map_err(Error::file("compare", &new))?;
        Ok(Manifest {
            checkpoint,
            ..manifest
        })
    }

    fn compare(old: &Path, before: &OldFiles, new: &Path) -> io::Result<Manifest> {
        let mut manifest = Manifest::default();
        let homes = layout::tablespaces(old)?;
        for (oid, home) in layout::tablespaces(new)? {
            let same = homes.iter().find(|(_, other)| **other == home);
            let (old_oid, _) = same.ok_or_else(|| io::Error::other("a tablespace has moved"))?;
            manifest
                .tablespaces
                .insert(oid.to_string(), old_oid.to_string());
        }
        // The inode of a file that the old server has removed may be in use again.
        for (name, file) in database_files(new)?.filter(|(_, file)| file.nlink() > 1) {
            let Some((source, earlier)) = before.0.get(&(file.dev(), file.ino())) else {
                continue;
            };
            let is_main = !name
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .contains('_');
            if !is_main || is_unlogged(&new.join(&name)) {
                manifest.others.push(name);
                continue;
            }
            require_unchanged(source, earlier, &file)?;
            manifest.links.push(Link {
                old: source.clone(),
                used_bytes: used_bytes(&new.join(&name), file.len())?,
                bytes: file.len(),
                new: name,
            });
        }
        Ok(manifest)
    }

    /// The files of the new directory that are hard links to old ones.
    pub(super) fn new_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.links.iter().map(|link| &link.new).chain(&self.others)
    }
}

/// Writes the package of the source.
pub(super) fn write(data: &DataDir, manifest: &Manifest) -> Result<(), Error> {
    let path = data.package_path();
    let written = pack(&data.upgraded_path(), manifest, &path);
    written.map_err(Error::file("write", &path))
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

fn pack(new: &Path, manifest: &Manifest, package: &Path) -> io::Result<()> {
    let mut encoder = zstd::Encoder::new(create(package)?, 1)?;
    encoder.include_checksum(true)?;
    let mut archive = tar::Builder::new(encoder);
    let (json, mut header) = (serde_json::to_vec(manifest)?, tar::Header::new_gnu());
    header.set_size(json.len() as u64);
    archive.append_data(&mut header, MANIFEST, &*json)?;
    let linked: BTreeSet<_> = manifest.links.iter().map(|link| &link.new).collect();
    for (name, _) in walk(new, |_| true)? {
        // A standby's copies of logical slots are synchronized later.
        let is_slot = name
            .parent()
            .is_some_and(|it| it.starts_with("pg_replslot"));
        if !is_slot && !linked.contains(&name) && !is_unlogged(&new.join(&name)) {
            archive.append_path_with_name(new.join(&name), &name)?;
        }
    }
    archive.into_inner()?.finish().map(drop)
}

/// `name` below `root`, unless it could lead anywhere else.
fn below(root: &Path, name: &Path) -> io::Result<PathBuf> {
    if !name
        .components()
        .all(|part| matches!(part, Component::Normal(_)))
    {
        return Err(io::Error::other(format!("invalid path {}", name.display())));
    }
    Ok(root.join(name))
}

/// Builds `new` from the package and the files in `old`, whose last checkpoint is at `checkpoint`.
fn unpack(
    package: &Path,
    old: &Path,
    new: &Path,
    checkpoint: Lsn,
    progress: impl Fn(),
) -> io::Result<()> {
    let directory = |path: &Path| {
        std::os::unix::fs::DirBuilderExt::mode(fs::DirBuilder::new().recursive(true), 0o700)
            .create(path)
    };
    let mut archive = tar::Archive::new(zstd::Decoder::new(File::open(package)?)?);
    let mut entries = archive.entries()?;
    let first = entries.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let manifest: Manifest = serde_json::from_reader(io::BufReader::new(first))?;
    if manifest.checkpoint != checkpoint {
        let wanted = manifest.checkpoint;
        return Err(io::Error::other(format!(
            "the last checkpoint is at {checkpoint}, not {wanted}"
        )));
    }
    directory(&new.join("pg_tblspc"))?;
    for (oid, old_oid) in &manifest.tablespaces {
        let home = layout::link_target(&below(&old.join("pg_tblspc"), old_oid.as_ref())?)?;
        let home =
            home.ok_or_else(|| io::Error::other(format!("tablespace {old_oid} is missing")))?;
        let slot = work_dir(&home, SLOT.as_str());
        directory(&slot)?;
        symlink(&slot, below(&new.join("pg_tblspc"), oid.as_ref())?)?;
    }
    for entry in entries {
        progress();
        let mut entry = entry?;
        let path = below(new, &entry.path()?)?;
        if entry.header().entry_type().is_dir() {
            directory(&path)?;
        } else {
            io::copy(&mut entry, &mut create(&path)?)?;
        }
    }
    // The checksum is verified at the end of the stream.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    manifest
        .links
        .iter()
        .try_for_each(|link| link.create(old, new).inspect(|()| progress()))
}

impl Link {
    fn create(&self, old: &Path, new: &Path) -> io::Result<()> {
        let (from, to) = (below(old, &self.old)?, below(new, &self.new)?);
        let found = cluster_host::files::if_exists(from.metadata())?.map(|file| file.len());
        let bytes = found.unwrap_or(0);
        // A former primary has empty pages of its own.
        let has_more = bytes > self.bytes && used_bytes(&from, bytes)? > self.bytes;
        if bytes < self.used_bytes || has_more {
            let (name, wanted) = (self.old.display(), self.bytes);
            return Err(io::Error::other(format!(
                "{name} has {bytes} bytes, but {wanted} on the primary"
            )));
        }
        match found {
            Some(_) => fs::hard_link(&from, &to)?,
            None => drop(create(&to)?),
        }
        // The primary's free space map may refer to its empty pages.
        if bytes < self.bytes {
            File::options().write(true).open(&to)?.set_len(self.bytes)?;
        }
        Ok(())
    }
}

impl DataDir {
    /// Reads a part of the package. It is empty at the end.
    ///
    /// # Errors
    /// There is no package.
    pub async fn read_package(&self, offset: u64) -> Result<Vec<u8>, Error> {
        let path = self.package_path();
        durable_file::blocking(move || {
            let read = File::open(&path).and_then(|file| {
                let left = file.metadata()?.len().saturating_sub(offset).min(CHUNK);
                let mut part = vec![0; usize::try_from(left).map_err(io::Error::other)?];
                file.read_exact_at(&mut part, offset).map(|()| part)
            });
            read.map_err(Error::file("read", &path))
        })
        .await?
    }

    /// Stores a part of the source's package.
    ///
    /// # Errors
    /// It could not be written.
    pub async fn write_package(&self, offset: u64, part: Vec<u8>) -> Result<(), Error> {
        let path = self.package_path();
        durable_file::blocking(move || {
            let file = match offset {
                0 => create(&path),
                _ => File::options().write(true).open(&path),
            };
            let written = file.and_then(|file| file.write_all_at(&part, offset));
            written.map_err(Error::file("write", &path))
        })
        .await?
    }
}

impl Postgres {
    /// Builds the new data directory from the received package and the stopped standby's files.
    ///
    /// # Errors
    /// Those files differ from the primary's.
    pub async fn relink(&self, to: Major) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let (new, control) = (self.tools_of(to).await?, self.control().read().await?);
        if !control.stopped(true, false).clean {
            return Err(refusal("the standby did not shut down cleanly"));
        }
        let (data, postgres) = (self.data().clone(), self.clone());
        durable_file::blocking(move || {
            let (old, staged) = (&data.options.data_dir, data.upgraded_path());
            let progress = || postgres.note_progress(PROGRESS_VALIDITY);
            let built = unpack(
                &data.package_path(),
                old,
                &staged,
                control.checkpoint,
                progress,
            );
            built.map_err(Error::file("build", &staged))
        })
        .await??;
        self.finish_upgraded(&new).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, name: &str, pages: &[u8]) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        let content: Vec<u8> = pages.iter().flat_map(|byte| [*byte; 8192]).collect();
        fs::write(path, content).expect("written");
    }

    /// Relinks a standby whose table has these pages. The primary's has `[1, 2, 0]`.
    fn relink(pages: &[u8], checkpoint: u64) -> io::Result<Vec<u8>> {
        let root = tempfile::tempdir()?;
        let [old, new, standby, result, package] =
            ["old", "new", "standby", "result", "package"].map(|name| root.path().join(name));
        put(&new, "base/5/1259", &[9]);
        for (name, pages) in [
            ("100", &[1, 2, 0][..]),
            ("100_vm", &[3]),
            ("200", &[4]),
            ("200_init", &[]),
        ] {
            put(&old, &format!("base/4/{name}"), pages);
            fs::hard_link(old.join("base/4").join(name), new.join("base/5").join(name))?;
        }
        fs::write(old.join("PG_VERSION"), "14")?;
        fs::write(new.join("PG_VERSION"), "18")?;
        put(&standby, "base/4/100", pages);
        symlink("missing", old.join("dangling"))?;
        let before = OldFiles::read(&old)?;
        let manifest = Manifest {
            checkpoint: Lsn(7),
            ..Manifest::compare(&old, &before, &new)?
        };
        pack(&new, &manifest, &package)?;
        unpack(&package, &standby, &result, Lsn(checkpoint), || {})?;
        File::open(new.join("base/5/100"))?.set_modified(std::time::UNIX_EPOCH)?;
        assert!(
            Manifest::compare(&old, &before, &new).is_err(),
            "a write went unnoticed"
        );
        let mut names = cluster_host::files::names(&result.join("base/5"))?;
        names.sort();
        assert_eq!(names, ["100", "100_vm", "1259", "200_init"]);
        assert_eq!(result.join("base/5/100").metadata()?.nlink(), 2);
        Ok(fs::read(result.join("base/5/100"))?
            .into_iter()
            .step_by(8192)
            .collect())
    }

    #[test]
    fn a_standby_may_differ_only_by_empty_pages() {
        assert_eq!(
            relink(&[1, 2, 0, 0], 7).expect("a former primary"),
            [1, 2, 0, 0]
        );
        assert_eq!(relink(&[1, 2, 0], 7).expect("the same file"), [1, 2, 0]);
        assert_eq!(
            relink(&[1, 2], 7).expect("an empty page is added"),
            [1, 2, 0]
        );
        for (pages, checkpoint) in [(&[1][..], 7), (&[1, 2, 0, 5], 7), (&[1, 2, 0], 6)] {
            assert!(
                relink(pages, checkpoint).is_err(),
                "{pages:?} at {checkpoint}"
            );
        }
        assert!(below(Path::new("/data"), Path::new("base/../../etc")).is_err());
    }
}
