//! Writes a snapshot file.
//!
//! Each input is compressed and encrypted next to its original, which is then removed, so disk
//! usage stays within twice the database size. The file gets its final name only once it is
//! complete and synced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use cluster_core::features::snapshots::state::Origin;
use cluster_core::{ClusterName, ClusterState, Lsn, MemberName, SnapshotId, TimelineId};
use cluster_host::files;

use super::document::{Document, FORMAT, MemberEntry, SnapshotEntry, WITH_TABLESPACES};
use super::framing::{HashingWriter, footer, header, padding};
use super::{DOCUMENT, SETTINGS, STATE};
use crate::codec::compress::FrameWriter;
use crate::codec::encrypt::EncryptingWriter;
use crate::format::digest::HashingReader;
use crate::format::manifest;
use crate::format::tablespaces::TablespaceDirs;
use crate::unpack::tablespaces;
use crate::{Error, Recipient};

/// The metadata of a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotMetadata {
    /// The snapshot ID.
    pub id: SnapshotId,
    /// The cluster state at the end of the base backup.
    pub state: ClusterState,
    /// The member that was backed up.
    pub backup_member: MemberName,
    /// Major version of PostgreSQL.
    pub major: u32,
    /// The timeline of its WAL.
    pub timeline: TimelineId,
    /// The LSN at which the backup becomes consistent.
    pub end: Lsn,
    /// The start time, in Unix milliseconds.
    pub began_unix_ms: i64,
    /// The end time of the base backup, in Unix milliseconds.
    pub ended_unix_ms: i64,
    /// The public keys to encrypt for. Empty disables encryption.
    pub recipients: Vec<Recipient>,
    /// The integrity findings of the member that was backed up.
    pub findings: Vec<String>,
}

/// A finished snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packed {
    /// The file size in bytes.
    pub bytes: u64,
    /// The SHA-256 of the whole file.
    pub sha256: String,
}

/// Packs the files of a base backup into the snapshot file `into`, and removes them.
///
/// # Errors
/// Fails if a file does not belong to a base backup, or if the cluster has not been bootstrapped.
pub fn pack(
    metadata: &SnapshotMetadata,
    dir: &Path,
    files: &[String],
    into: &Path,
) -> Result<Packed, Error> {
    let (name, origin, database) = origin_of(metadata)?;
    const KNOWN: [&str; 3] = ["base.tar", "pg_wal.tar", "backup_manifest"];
    let is_known = |file: &str| KNOWN.contains(&file) || manifest::tablespace(file).is_some();
    if let Some(other) = files.iter().find(|file| !is_known(file)) {
        return Err(Error::Refused(format!(
            "unexpected file {other} in the base backup"
        )));
    }
    let tablespaces = if files
        .iter()
        .any(|name| manifest::tablespace(name).is_some())
    {
        tablespaces_of(&dir.join("base.tar"))?
    } else {
        TablespaceDirs::new()
    };
    let json = |value: serde_json::Result<Vec<u8>>| {
        value.map_err(|error| Error::BadDocument {
            name: STATE.to_owned(),
            reason: error.to_string(),
        })
    };
    let documents = [
        (STATE, json(serde_json::to_vec_pretty(&metadata.state))?),
        (
            SETTINGS,
            json(serde_json::to_vec_pretty(&metadata.state.settings))?,
        ),
    ];
    for (document, text) in &documents {
        let path = dir.join(document);
        std::fs::write(&path, text).map_err(Error::file("write", &path))?;
    }
    let names = documents.iter().map(|(name, _)| *name);
    let mut pieces = Vec::new();
    for piece in names.chain(files.iter().map(String::as_str)) {
        pieces.push(encode_file(dir, piece, &metadata.recipients)?);
    }
    let document = Document {
        format: if tablespaces.is_empty() {
            FORMAT
        } else {
            WITH_TABLESPACES
        },
        origin,
        name,
        backup_member: metadata.backup_member.clone(),
        database,
        major: metadata.major,
        began_unix_ms: metadata.began_unix_ms,
        ended_unix_ms: metadata.ended_unix_ms,
        recipients: metadata
            .recipients
            .iter()
            .map(ToString::to_string)
            .collect(),
        members: members(metadata),
        findings: metadata.findings.clone(),
        tablespaces,
        pieces,
    };
    let text = json(serde_json::to_vec_pretty(&document))?;
    write(&document, &text, dir, into)
}

fn tablespaces_of(base: &Path) -> Result<TablespaceDirs, Error> {
    let read = Error::file("read", base);
    let mut file = File::open(base).map_err(&read)?;
    let map = tablespaces::read_map(&mut file).map_err(&read)?;
    map.ok_or_else(|| Error::Refused("the base backup has no tablespace_map".to_owned()))
}

fn origin_of(metadata: &SnapshotMetadata) -> Result<(ClusterName, Origin, u64), Error> {
    let state = &metadata.state;
    let (Some(identity), Some(database)) = (&state.identity, state.system_identifier) else {
        return Err(Error::Refused(
            "the cluster has not been bootstrapped yet".to_owned(),
        ));
    };
    // A cluster restored from a snapshot must also leave its origin's repositories untouched.
    let inherited = state
        .origin
        .iter()
        .flat_map(|origin| origin.repositories.clone());
    let snapshot = state.snapshots.get(&metadata.id);
    let parts = snapshot.iter().flat_map(|snapshot| snapshot.parts.values());
    let own = parts.filter_map(|part| part.repository.clone());
    let repositories: BTreeSet<String> = inherited.chain(own).collect();
    let origin = Origin {
        snapshot: metadata.id.clone(),
        cluster: identity.id.clone(),
        generation: identity.generation,
        epoch: state.epoch(),
        timeline: metadata.timeline,
        end: metadata.end,
        repositories,
    };
    Ok((identity.name.clone(), origin, database))
}

/// The status that each member will have once the snapshot is complete.
fn members(metadata: &SnapshotMetadata) -> BTreeMap<MemberName, MemberEntry> {
    let Some(snapshot) = metadata.state.snapshots.get(&metadata.id) else {
        return BTreeMap::new();
    };
    let note = |name: &MemberName| {
        let part = snapshot.parts.get(name).cloned();
        let (status, reason) = match part {
            Some(_) => ("completed", None),
            None => (
                "missing",
                Some(cluster_core::features::snapshots::state::MEMBER_UNREACHABLE),
            ),
        };
        MemberEntry {
            status: status.to_owned(),
            why: reason.map(str::to_owned),
            part,
        }
    };
    let asked = snapshot.asked.iter();
    asked.map(|name| (name.clone(), note(name))).collect()
}

/// Compresses and encrypts one file into the same directory, and removes the original.
fn encode_file(dir: &Path, name: &str, recipients: &[Recipient]) -> Result<SnapshotEntry, Error> {
    let entry = match recipients {
        [] => format!("{name}.zst"),
        _ => format!("{name}.zst.age"),
    };
    let (from, to) = (dir.join(name), dir.join(&entry));
    let write_error = Error::file("write", &to);
    let mut content = HashingReader::new(File::open(&from).map_err(Error::file("read", &from))?);
    let file = BufWriter::new(File::create(&to).map_err(&write_error)?);
    let encryptor =
        EncryptingWriter::begin_for(HashingWriter::new(file), recipients).map_err(&write_error)?;
    let mut encoder = FrameWriter::begin(encryptor).map_err(&write_error)?;
    copy(&mut content, &mut encoder, &from, &to)?;
    let encryptor = encoder.finish().map_err(&write_error)?;
    let written = encryptor.finish().map_err(&write_error)?;
    let (before, after) = (content.end(), written.digest());
    written.into_inner().flush().map_err(&write_error)?;
    std::fs::remove_file(&from).map_err(Error::file("remove", &from))?;
    Ok(SnapshotEntry {
        name: name.to_owned(),
        bytes: before.bytes,
        sha256: before.hash,
        entry,
        stored_bytes: after.bytes,
        stored_sha256: after.hash,
    })
}

/// Like `io::copy`, but distinguishes read errors from write errors.
fn copy(
    from: &mut impl Read,
    to: &mut impl Write,
    source: &Path,
    sink: &Path,
) -> Result<(), Error> {
    let mut buffer = vec![0; 256 * 1024];
    loop {
        let read = from
            .read(&mut buffer)
            .map_err(Error::file("read", source))?;
        if read == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..read])
            .map_err(Error::file("write", sink))?;
    }
}

fn write(document: &Document, text: &[u8], dir: &Path, into: &Path) -> Result<Packed, Error> {
    let mut part = into.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let write_error = Error::file("write", &part);
    let file = BufWriter::new(File::create(&part).map_err(&write_error)?);
    let mut out = HashingWriter::new(file);
    let put = |out: &mut HashingWriter<_>, name: &str, bytes: u64, from: &mut dyn Read| {
        let header = header(name, bytes).map_err(&write_error)?;
        out.write_all(header.as_bytes()).map_err(&write_error)?;
        copy(&mut { from }, out, &dir.join(name), &part)?;
        out.write_all(&padding(bytes)).map_err(&write_error)
    };
    put(&mut out, DOCUMENT, text.len() as u64, &mut { text })?;
    for piece in &document.pieces {
        let path = dir.join(&piece.entry);
        let mut from = File::open(&path).map_err(Error::file("read", &path))?;
        put(&mut out, &piece.entry, piece.stored_bytes, &mut from)?;
        std::fs::remove_file(&path).map_err(Error::file("remove", &path))?;
    }
    let end = footer(&out.digest().hash).map_err(&write_error)?;
    out.write_all(&end).map_err(&write_error)?;
    let digest = out.digest();
    let mut file = out.into_inner();
    file.flush().map_err(&write_error)?;
    file.get_ref().sync_all().map_err(&write_error)?;
    std::fs::rename(&part, into).map_err(Error::file("move the snapshot to", into))?;
    files::sync_parent(into).map_err(Error::file("sync the directory of", into))?;
    Ok(Packed {
        bytes: digest.bytes,
        sha256: digest.hash,
    })
}
