//! Restores a snapshot into an empty data directory, from which a new cluster forms.
//!
//! Nothing is changed until the whole file is verified and every precondition is checked. The
//! origin marker for the daemon is written first, and `standby.signal` last before the sync. A
//! partly restored directory therefore either has no control file and cannot start, or records its
//! origin.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_core::Settings;
use cluster_core::features::snapshots::note::RestoredNote;
use cluster_core::features::snapshots::state::RESTORED_NOTE;
use cluster_host::installation::parse_major;
use cluster_host::{disk_space, files};

use super::SETTINGS;
use super::check::{check, damaged};
use super::document::{Document, SnapshotEntry};
use crate::Error;
use crate::codec::keys;
use crate::codec::keys::Identities;
use crate::codec::{compress, encrypt};
use crate::format::digest::HashingReader;
use crate::format::manifest;
use crate::format::tablespaces::TablespaceDirs;
use crate::unpack::tablespaces;

/// The parameters of a snapshot restore.
#[derive(Clone, Debug)]
pub struct Restore<'a> {
    /// The snapshot file.
    pub file: &'a Path,
    /// The absolute path of an empty or new directory, which becomes the data directory.
    pub into: &'a Path,
    /// The directory of the PostgreSQL binaries.
    pub bin_dir: &'a Path,
    /// The file with the private key.
    pub identity: Option<&'a PathBuf>,
    /// Maps original tablespace locations to local directories.
    pub tablespace_map: &'a [(PathBuf, PathBuf)],
}

/// The result of a snapshot restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The description of the snapshot.
    pub document: Document,
    /// Whether `pg_verifybackup` checked the result. False if it is not installed.
    pub is_verified: bool,
}

/// Restores a snapshot. `on_start` is called after all checks have passed, before the first write.
///
/// # Errors
/// Reports all failed preconditions together, without changing anything. After a later failure, the
/// directory is emptied again.
pub fn restore(request: &Restore<'_>, on_start: impl FnOnce(&Document)) -> Result<Restored, Error> {
    let document = check(request.file)?;
    let identities = keys::read_from(request.identity)?;
    let tablespace_dirs = tablespace_destinations(&document, request.tablespace_map);
    let problems = problems(request, &document, &tablespace_dirs, &identities);
    if !problems.is_empty() {
        return Err(Error::Refused(format!(
            "nothing was changed: {}",
            problems.join("; ")
        )));
    }
    // This also verifies the keys before anything is written.
    let settings = settings(request.file, &document, &identities)?;
    crate::local::dirs::remove_lost_and_found(request.into)?;
    on_start(&document);
    let folders = tablespace_dirs
        .values()
        .map(PathBuf::as_path)
        .chain([request.into]);
    let folders: Vec<(&Path, bool)> = folders.map(|dir| (dir, dir.exists())).collect();
    let done = unpack_and_verify(request, &document, &tablespace_dirs, settings, &identities);
    if done.is_err() {
        for (folder, existed) in folders {
            clear(folder, existed);
        }
    }
    let is_verified = done?;
    Ok(Restored {
        document,
        is_verified,
    })
}

/// The destination of each tablespace.
fn tablespace_destinations(document: &Document, map: &[(PathBuf, PathBuf)]) -> TablespaceDirs {
    let originals = document.tablespaces.iter();
    let mapped = originals
        .map(|(number, original)| (number.clone(), tablespaces::mapped_location(original, map)));
    mapped.collect()
}

fn problems(
    request: &Restore<'_>,
    document: &Document,
    tablespace_dirs: &TablespaceDirs,
    identities: &Identities,
) -> Vec<String> {
    let mut found = Vec::new();
    let into = request.into.display();
    if !request.into.is_absolute() {
        found.push(format!("`{into}` is not an absolute path"));
    }
    match std::fs::read_dir(request.into) {
        Ok(mut entries) => {
            if entries.any(|entry| crate::local::dirs::is_content(&entry)) {
                found.push(format!("{into} is not empty (move its content elsewhere)"));
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => found.push(format!("{into}: {error}")),
    }
    if let Some(reason) = major_mismatch(request.bin_dir, document.major) {
        found.push(reason);
    }
    let mut given = identities.public().map(ToString::to_string);
    if !document.recipients.is_empty()
        && !given.any(|recipient| document.recipients.contains(&recipient))
    {
        found.push(format!(
            "the snapshot is encrypted: the private key of {} is required (--identity FILE)",
            document.recipients.join(" or ")
        ));
    }
    let outside = tablespace_dirs.values().map(PathBuf::as_path);
    found.extend(outside.filter_map(tablespaces::location_problem));
    let needs = document.pieces.iter().map(|piece| {
        let number = manifest::tablespace(&piece.name);
        let dir = number.and_then(|number| tablespace_dirs.get(number));
        (dir.map_or(request.into, PathBuf::as_path), piece.bytes)
    });
    found.extend(disk_space::shortfalls(needs));
    found
}

fn major_mismatch(bin_dir: &Path, major: u32) -> Option<String> {
    let binary = bin_dir.join("postgres");
    let output = match Command::new(&binary).arg("--version").output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Err(error) => return Some(format!("{}: {error}", binary.display())),
    };
    (parse_major(&output) != Some(major)).then(|| {
        format!(
            "{} is `{output}`, but the snapshot needs PostgreSQL {major}",
            binary.display()
        )
    })
}

/// Passes the decrypted and decompressed content of an entry to `take`.
fn read_piece<T>(
    file: &Path,
    piece: &SnapshotEntry,
    identities: &Identities,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error>,
) -> Result<T, Error> {
    let read = Error::file("read", file);
    let opened = BufReader::with_capacity(1 << 20, File::open(file).map_err(&read)?);
    let mut archive = tar::Archive::new(opened);
    for entry in archive.entries_with_seek().map_err(&read)? {
        let entry = entry.map_err(&read)?;
        if entry.path_bytes().as_ref() != piece.entry.as_bytes() {
            continue;
        }
        let stored: Box<dyn Read> = if piece.entry.ends_with(".age") {
            encrypt::decrypt_with(entry, identities).map_err(&read)?
        } else {
            Box::new(entry)
        };
        let mut content = HashingReader::new(compress::decompress(stored).map_err(&read)?);
        let taken = take(&mut content)?;
        io::copy(&mut content, &mut io::sink()).map_err(&read)?;
        return if content.end().hash == piece.sha256 {
            Ok(taken)
        } else {
            Err(damaged(
                file,
                format!("entry {} does not match its hash", piece.entry),
            ))
        };
    }
    Err(damaged(file, format!("entry {} is missing", piece.entry)))
}

fn piece<'a>(file: &Path, document: &'a Document, name: &str) -> Result<&'a SnapshotEntry, Error> {
    let mut pieces = document.pieces.iter();
    let found = pieces.find(|piece| piece.name == name);
    found.ok_or_else(|| damaged(file, format!("{name} is missing")))
}

fn settings(file: &Path, document: &Document, identities: &Identities) -> Result<Settings, Error> {
    let stored = piece(file, document, SETTINGS)?;
    read_piece(file, stored, identities, |content| {
        serde_json::from_reader(content)
            .map_err(|error| damaged(file, format!("could not parse {SETTINGS}: {error}")))
    })
}

fn unpack_and_verify(
    request: &Restore<'_>,
    document: &Document,
    tablespace_dirs: &TablespaceDirs,
    settings: Settings,
    identities: &Identities,
) -> Result<bool, Error> {
    let into = request.into;
    crate::local::dirs::make_private(into)?;
    tablespaces::create_dirs(tablespace_dirs)?;
    let note = RestoredNote {
        format: 1,
        origin: document.origin.clone(),
        settings,
    };
    let text = serde_json::to_vec_pretty(&note)
        .map_err(|error| damaged(request.file, error.to_string()))?;
    let write = |name: &str, text: &[u8]| {
        let path = into.join(name);
        std::fs::write(&path, text).map_err(Error::file("write", &path))
    };
    write(RESTORED_NOTE, &text)?;
    let of_tablespaces = document.pieces.iter().filter_map(|piece| {
        let oid = manifest::tablespace(&piece.name)?;
        Some((
            piece.name.clone(),
            tablespaces::destination(tablespace_dirs, into, oid),
        ))
    });
    let own = [
        ("base.tar", into.to_owned()),
        ("pg_wal.tar", into.join("pg_wal")),
    ];
    let own = own.map(|(name, dir)| (name.to_owned(), dir));
    for (name, dir) in own.into_iter().chain(of_tablespaces) {
        let stored = piece(request.file, document, &name)?;
        read_piece(request.file, stored, identities, |content| {
            let mut archive = tar::Archive::new(content);
            archive.set_preserve_permissions(true);
            archive.set_overwrite(true);
            archive
                .unpack(&dir)
                .map_err(Error::file("unpack into", &dir))
        })?;
    }
    let manifest = piece(request.file, document, "backup_manifest")?;
    read_piece(request.file, manifest, identities, |content| {
        let mut text = Vec::new();
        let path = into.join("backup_manifest");
        content
            .read_to_end(&mut text)
            .map_err(Error::file("read", request.file))?;
        std::fs::write(&path, &text).map_err(Error::file("write", &path))
    })?;
    tablespaces::link(tablespace_dirs, into)?;
    let is_verified = verify(request)?;
    remove(&into.join("recovery.signal"))?;
    write("standby.signal", b"")?;
    for volume in tablespace_dirs.values().map(PathBuf::as_path).chain([into]) {
        crate::local::volume::sync(volume).map_err(Error::file("sync", volume))?;
    }
    Ok(is_verified)
}

fn remove(path: &Path) -> Result<(), Error> {
    crate::local::dirs::removed(path, std::fs::remove_file(path))
}

/// Runs `pg_verifybackup` on the files and on the WAL that makes them consistent.
fn verify(request: &Restore<'_>) -> Result<bool, Error> {
    let mut command = Command::new(request.bin_dir.join("pg_verifybackup"));
    command.args(["--exit-on-error", "--quiet", "--ignore", RESTORED_NOTE]);
    // The map named the original tablespace locations, and was replaced by links to the new ones.
    command.args(["--ignore", tablespaces::MAP]);
    let output = match command.arg(request.into).output() {
        Ok(output) => output,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => {
            return Err(Error::file("run pg_verifybackup in", request.bin_dir)(
                error,
            ));
        }
    };
    if output.status.success() {
        Ok(true)
    } else {
        Err(damaged(
            request.file,
            format!(
                "pg_verifybackup: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            ),
        ))
    }
}

/// Returns a directory to its previous state. Errors are ignored, because another one is already
/// being reported.
fn clear(into: &Path, existed: bool) {
    if !existed {
        let _ = std::fs::remove_dir_all(into);
        return;
    }
    for path in files::list(into).unwrap_or_default() {
        let _ = files::remove_tree(&path);
    }
}
