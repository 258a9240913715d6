//! The `files` verification level: checks that every object of a backup exists and matches its
//! hash. Writes nothing.

use std::collections::BTreeMap;
use std::io::{self, Read};

use cluster_host::error_chain;
use tokio::time::Instant;

use super::postgres_manifest::{self, PostgresManifest};
use super::report::{Findings, Level};
use crate::blocks::{BASE, BLOCKS, LISTING};
use crate::format::manifest::{Manifest, OWN_WAL, StoredFile, tablespace};
use crate::format::packed::{FILE_LIST, SUMMARY, Summary};
use crate::storage::chain::missing_ancestor;
use crate::storage::{identity, manifest, pipeline};
use crate::{Error, Repository, blocks};

/// The result of the `files` level.
#[derive(Debug)]
pub struct FilesResult {
    /// The findings.
    pub findings: Findings,
    /// The uncompressed bytes read.
    pub bytes: u64,
}

/// What one file of a backup holds.
#[derive(Default)]
struct Contents {
    /// The sizes of the files in an archive.
    files: BTreeMap<String, u64>,
    listed: Option<PostgresManifest>,
}

/// Reads every file of the backup and of its ancestors.
pub async fn verify_files(repository: &Repository, backup: &Manifest) -> FilesResult {
    let began = Instant::now();
    let mut findings = Findings::new(Level::Files);
    let mut bytes = Box::pin(verify_one(repository, backup, &mut findings)).await;
    let mut ancestors = Vec::new();
    for id in backup.builds_on() {
        match manifest::read(repository, backup.database, id).await {
            Ok(Some(ancestor)) => {
                bytes += Box::pin(verify_one(repository, &ancestor, &mut findings)).await;
                ancestors.push(ancestor);
            }
            Ok(None) => findings.problems.push(missing_ancestor(&backup.id, id)),
            Err(error) => findings.fail(&error),
        }
    }
    // The older formats have no index. Their chains are checked when they are restored.
    if findings.problems.is_empty() && ancestors.first().unwrap_or(backup).packed.is_some() {
        match Box::pin(blocks::check_chain(repository, &ancestors, backup)).await {
            Ok(files) => findings
                .checked
                .push(format!("the index has every block of {files} files")),
            Err(error) => findings.fail(&error),
        }
    }
    if !findings.problems.is_empty()
        && let Err(error @ Error::WrongRepository(_)) = identity::require_present(repository).await
    {
        findings = Findings::new(Level::Files);
        findings.fail(&error);
    }
    FilesResult {
        findings: findings.end(began.elapsed()),
        bytes,
    }
}

/// Returns the uncompressed bytes that were verified.
async fn verify_one(repository: &Repository, backup: &Manifest, findings: &mut Findings) -> u64 {
    if let Some(stanza) = repository.stanza() {
        match stanza.verify().await {
            Ok(problems) => findings.problems.extend(problems),
            Err(error) => findings.problems.push(error_chain(&error)),
        }
        let description = "pgbackrest verify: the checksum of every file in the repository";
        findings.checked.push(description.to_owned());
        return backup.bytes();
    }
    let (mut bytes, mut found, problems_before) = (0, Contents::default(), findings.problems.len());
    for file in &backup.files {
        match read(repository, backup, file).await {
            Ok(contents) => {
                bytes += file.bytes;
                found.files.extend(contents.files);
                found.listed = found.listed.or(contents.listed);
            }
            Err(error) => findings.fail(&error),
        }
    }
    if let Some(packed) = &backup.packed {
        match blocks::check_packs(repository, backup).await {
            Ok(()) => bytes += packed.bytes,
            Err(error) => findings.fail(&error),
        }
    }
    let objects = backup.stored_objects().len();
    findings.checked.push(format!(
        "{objects} objects, {bytes} bytes, against their sizes and SHA-256"
    ));
    let required: &[&str] = match backup.packed {
        Some(_) => &[SUMMARY, FILE_LIST, OWN_WAL],
        None if backup.has_blocks() => &[LISTING, BASE, BLOCKS, OWN_WAL],
        None => &[BASE, LISTING],
    };
    for name in required.iter().filter(|name| backup.file(name).is_err()) {
        findings.blame(
            &backup.id,
            format!("the manifest of {} lists no {name}", backup.id),
        );
    }
    if let Some(listed) = found.listed {
        for problem in listed.problems {
            findings.blame(&backup.id, problem);
        }
        if !backup.has_blocks() && findings.problems.len() == problems_before {
            compare(findings, &backup.id, &listed.files, &found.files);
        }
    }
    bytes
}

/// Compares `backup_manifest` with the archives' contents.
fn compare(
    findings: &mut Findings,
    id: &str,
    listed: &BTreeMap<String, u64>,
    found: &BTreeMap<String, u64>,
) {
    for (path, size) in listed {
        let problem = match found.get(path) {
            Some(found) if found == size => continue,
            Some(found) => format!("{path} has {found} bytes, but backup_manifest lists {size}"),
            None => format!("{path} is listed in backup_manifest but missing from the backup"),
        };
        findings.blame(id, problem);
    }
    findings.checked.push(format!(
        "PostgreSQL's backup_manifest: its checksum, {} files by name and size",
        listed.len()
    ));
}

async fn read(
    repository: &Repository,
    backup: &Manifest,
    file: &StoredFile,
) -> Result<Contents, Error> {
    let (name, expected, of) = (file.name.clone(), file.bytes, backup.clone());
    let read = pipeline::read_file(repository, backup, file, move |content| {
        let parsed = parse(content, &name, expected, &of);
        parsed.map_err(|error| pipeline::corrupt(&of.piece_object(&name, None), error))
    });
    read.await
}

fn parse(
    content: &mut dyn Read,
    name: &str,
    expected: u64,
    backup: &Manifest,
) -> io::Result<Contents> {
    let (mut content, mut contents) = (content.take(u64::MAX), Contents::default());
    let folder = match name {
        BASE => Some(String::new()),
        OWN_WAL => Some("pg_wal/".to_owned()),
        _ => tablespace(name).map(|oid| format!("pg_tblspc/{oid}/")),
    };
    if let Some(folder) = folder {
        entries(&mut content, &folder, &mut contents.files)?;
    } else if name == LISTING {
        let mut text = Vec::new();
        content.read_to_end(&mut text)?;
        contents.listed = Some(postgres_manifest::read(&text, backup));
    } else if name == SUMMARY {
        let summary: Summary = serde_json::from_reader(io::BufReader::new(&mut content))?;
        let range = summary.wal_ranges.first().zip(summary.wal_ranges.last());
        let range = range.map(|(first, last)| (first.start, last.end, last.timeline));
        if range != Some((backup.start, backup.end, backup.timeline)) {
            return Err(io::Error::other("the manifest has another WAL range"));
        }
    }
    io::copy(&mut content, &mut io::sink())?;
    match u64::MAX - content.limit() {
        bytes if bytes == expected => Ok(contents),
        bytes => Err(io::Error::other(format!(
            "it has {bytes} bytes, expected {expected}"
        ))),
    }
}

fn entries(
    content: &mut dyn Read,
    folder: &str,
    files: &mut BTreeMap<String, u64>,
) -> io::Result<()> {
    for entry in tar::Archive::new(content).entries()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() {
            let path = entry.path()?.display().to_string();
            let path = path.trim_prefix("./");
            files.insert(format!("{folder}{path}"), entry.size());
        }
    }
    Ok(())
}
