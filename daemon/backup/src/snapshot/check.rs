//! Verifies every byte of a snapshot file before it is used.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use super::DOCUMENT;
use super::document::{Document, FORMAT, WITH_TABLESPACES};
use super::framing::{FOOTER, footer, footer_hash};
use crate::Error;
use crate::format::digest::HashingReader;

/// The size limit of `snapshot.json`.
const LARGEST_DOCUMENT: u64 = 16 << 20;

pub(super) fn damaged(path: &Path, reason: impl Into<String>) -> Error {
    Error::BadSnapshot {
        path: path.to_owned(),
        reason: reason.into(),
    }
}

/// Verifies the file's length and hash, and on a mismatch the hash of each entry. Uses constant
/// memory.
///
/// # Errors
/// Fails if the file is unreadable, truncated, modified or of an unknown format.
pub fn check(path: &Path) -> Result<Document, Error> {
    let document = document(path);
    match (verify_hash(path), document) {
        (Ok(()), document) => document,
        // Naming the damaged entries helps to find the cause.
        (Err(Error::BadSnapshot { path, reason }), Ok(document)) => {
            let damaged_entries = changed_entries(&path, &document);
            let damaged_entries = damaged_entries.unwrap_or_default();
            Err(match damaged_entries.as_slice() {
                [] => damaged(&path, reason),
                damaged_entries => damaged(
                    &path,
                    format!(
                        "{reason}; modified or truncated: {}",
                        damaged_entries.join(", ")
                    ),
                ),
            })
        }
        (Err(error), _) => Err(error),
    }
}

/// Checks the content against the hash in the footer, and the footer byte for byte.
fn verify_hash(path: &Path) -> Result<(), Error> {
    let read = Error::file("read", path);
    let mut file = File::open(path).map_err(&read)?;
    let length = file.metadata().map_err(&read)?.len();
    let Some(before) = length.checked_sub(FOOTER as u64) else {
        return Err(damaged(
            path,
            format!("the file has only {length} bytes: it is truncated or not a snapshot"),
        ));
    };
    let mut end = vec![0; FOOTER];
    file.seek(SeekFrom::Start(before)).map_err(&read)?;
    file.read_exact(&mut end).map_err(&read)?;
    let Some(expected_hash) = footer_hash(&end) else {
        let reason = "the footer is missing: the file is truncated or not a snapshot";
        return Err(damaged(path, reason));
    };
    file.seek(SeekFrom::Start(0)).map_err(&read)?;
    let mut content = HashingReader::new(BufReader::with_capacity(1 << 20, file).take(before));
    io::copy(&mut content, &mut io::sink()).map_err(&read)?;
    let found = content.end().hash;
    if found != expected_hash {
        let reason =
            format!("the SHA-256 of its content is {found}, but the footer has {expected_hash}");
        return Err(damaged(path, reason));
    }
    if footer(&expected_hash).map_err(&read)? == end {
        Ok(())
    } else {
        Err(damaged(
            path,
            "the footer (the last 2048 bytes) was modified",
        ))
    }
}

/// Reads `snapshot.json`, the first entry.
fn document(path: &Path) -> Result<Document, Error> {
    let file = File::open(path).map_err(Error::file("read", path))?;
    let mut archive = tar::Archive::new(BufReader::new(file));
    let invalid_tar = |error: io::Error| damaged(path, format!("invalid tar archive: {error}"));
    let mut entries = archive.entries().map_err(invalid_tar)?;
    let first = entries.next().transpose().map_err(invalid_tar)?;
    let named = |entry: &tar::Entry<'_, _>| entry.path_bytes().as_ref() == DOCUMENT.as_bytes();
    let Some(first) = first.filter(named) else {
        return Err(damaged(
            path,
            format!("the first entry is not {DOCUMENT}, so the file is not a snapshot"),
        ));
    };
    let mut text = Vec::new();
    first
        .take(LARGEST_DOCUMENT)
        .read_to_end(&mut text)
        .map_err(invalid_tar)?;
    let parse_error =
        |reason: String| damaged(path, format!("could not parse {DOCUMENT}: {reason}"));
    let found: Document =
        serde_json::from_slice(&text).map_err(|error| parse_error(error.to_string()))?;
    match found.format {
        FORMAT | WITH_TABLESPACES => Ok(found),
        other => Err(parse_error(format!(
            "unsupported format {other}; this version supports {FORMAT} and {WITH_TABLESPACES}"
        ))),
    }
}

/// The entries that do not match `snapshot.json`, as far as the archive is readable.
fn changed_entries(path: &Path, document: &Document) -> io::Result<Vec<String>> {
    let mut expected: BTreeMap<&str, &str> = document
        .pieces
        .iter()
        .map(|piece| (piece.entry.as_str(), piece.stored_sha256.as_str()))
        .collect();
    let mut changed = Vec::new();
    let mut archive = tar::Archive::new(BufReader::new(File::open(path)?));
    for entry in archive.entries()? {
        let Ok(entry) = entry else { break };
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let Some(hash) = expected.remove(name.as_str()) else {
            continue;
        };
        let mut content = HashingReader::new(entry);
        let read = io::copy(&mut content, &mut io::sink());
        if read.is_err() || content.end().hash != hash {
            changed.push(name);
        }
    }
    changed.extend(expected.keys().map(|name| (*name).to_owned()));
    Ok(changed)
}
