//! The `files` verification level: checks that every object of a backup exists and matches its
//! hash. Writes nothing.

use std::collections::BTreeMap;
use std::io::Read;

use cluster_host::error_chain;
use tokio::time::Instant;

use super::postgres_manifest::{self, PostgresManifest};
use super::report::{Findings, Level};
use crate::format::digest::HashingReader;
use crate::format::manifest::{Manifest, StoredFile};
use crate::storage::chain::missing_ancestor;
use crate::storage::manifest;
use crate::storage::pipeline;
use crate::{Error, Repository, blocks};

/// The result of the `files` level.
#[derive(Debug)]
pub struct FilesResult {
    /// The findings.
    pub findings: Findings,
    /// The uncompressed bytes read.
    pub bytes: u64,
}

/// The contents of one tar archive.
struct Unpacked {
    files: BTreeMap<String, u64>,
    problem: Option<String>,
    bytes: u64,
}

/// Reads every file of the backup and of its ancestors.
pub async fn verify_files(repository: &Repository, backup: &Manifest) -> FilesResult {
    let began = Instant::now();
    let mut result = verify_one(repository, backup).await;
    for id in backup.builds_on() {
        let problem = match manifest::read(repository, backup.database, id).await {
            Ok(Some(ancestor)) => {
                let ancestor_result = verify_one(repository, &ancestor).await;
                result.bytes += ancestor_result.bytes;
                result
                    .findings
                    .checked
                    .extend(ancestor_result.findings.checked);
                result
                    .findings
                    .problems
                    .extend(ancestor_result.findings.problems);
                continue;
            }
            Ok(None) => missing_ancestor(&backup.id, id),
            Err(error) => error_chain(&error),
        };
        result.findings.problems.push(problem);
    }
    result.findings = result.findings.end(began.elapsed());
    result
}

async fn verify_one(repository: &Repository, backup: &Manifest) -> FilesResult {
    let mut findings = Findings::new(Level::Files);
    if let Some(stanza) = repository.stanza() {
        match stanza.verify().await {
            Ok(problems) => findings.problems.extend(problems),
            Err(error) => findings.problems.push(error_chain(&error)),
        }
        let description = "pgbackrest verify: the checksum of every file in the repository";
        findings.checked.push(description.to_owned());
        let bytes = backup.bytes();
        return FilesResult { findings, bytes };
    }
    let mut bytes = 0;
    let mut found = BTreeMap::new();
    let mut listed = None;
    for file in &backup.files {
        let object = match file.pieces.len() {
            0 => backup.object(&file.name),
            pieces => format!("{} ({pieces} chunks)", backup.object(&file.name)),
        };
        let read = if file.name.ends_with(".tar") {
            read_tar(repository, &object, backup, file).await
        } else {
            read_manifest(repository, &object, backup, file)
                .await
                .map(|(read, own)| {
                    listed = own;
                    read
                })
        };
        match read {
            Ok(read) => {
                bytes += read.bytes;
                if read.bytes != file.bytes {
                    findings.problems.push(format!(
                        "{object} has {} bytes, expected {}",
                        read.bytes, file.bytes
                    ));
                }
                let problem = read.problem.map(|reason| format!("{object}: {reason}"));
                findings.problems.extend(problem);
                found.extend(read.files);
            }
            Err(error) => findings.problems.push(error_chain(&error)),
        }
    }
    let objects = backup.files.iter().map(|file| file.pieces.len().max(1));
    findings.checked.push(format!(
        "{} objects, {bytes} bytes, against their sizes and SHA-256",
        objects.sum::<usize>()
    ));
    let required: &[&str] = if backup.has_blocks() {
        &blocks::FILES
    } else {
        &["base.tar", "backup_manifest"]
    };
    for &name in required {
        if !backup.files.iter().any(|file| file.name == name) {
            findings
                .problems
                .push(format!("the manifest of {} lists no {name}", backup.id));
        }
    }
    match listed {
        // Its files exist only once the chain is restored, which checks each of them.
        Some(listed) if backup.has_blocks() => findings.problems.extend(listed.problems),
        Some(listed) => compare(&mut findings, &listed, &found),
        None => {}
    }
    FilesResult { findings, bytes }
}

/// Compares `backup_manifest` with the archives' contents, provided that all of them could be read.
fn compare(findings: &mut Findings, listed: &PostgresManifest, found: &BTreeMap<String, u64>) {
    findings.problems.extend(listed.problems.iter().cloned());
    if !findings.problems.is_empty() {
        return;
    }
    for (path, size) in &listed.files {
        match found.get(path) {
            Some(found) if found == size => {}
            Some(found) => findings.problems.push(format!(
                "{path} has {found} bytes, but backup_manifest lists {size}"
            )),
            None => findings.problems.push(format!(
                "{path} is listed in backup_manifest but missing from the backup"
            )),
        }
    }
    findings.checked.push(format!(
        "PostgreSQL's backup_manifest: its checksum, {} files by name and size",
        listed.files.len()
    ));
}

async fn read_tar(
    repository: &Repository,
    object: &str,
    backup: &Manifest,
    file: &StoredFile,
) -> Result<Unpacked, Error> {
    let folder = match file.name.strip_suffix(".tar") {
        Some("base") | None => String::new(),
        Some("pg_wal") => "pg_wal/".to_owned(),
        Some(tablespace) => format!("pg_tblspc/{tablespace}/"),
    };
    let (name, has_files) = (object.to_owned(), file.name != blocks::BLOCKS);
    let read = pipeline::read_file(repository, backup, file, move |content| {
        let mut counted = HashingReader::new(content);
        let mut files = BTreeMap::new();
        let unpacked = if has_files {
            entries(&mut counted, &folder, &mut files)
        } else {
            Ok(())
        };
        // Drain the rest, so that the hash covers the whole file.
        let rest = std::io::copy(&mut counted, &mut std::io::sink());
        rest.map_err(Error::stream("read", &name))?;
        Ok(Unpacked {
            files,
            problem: unpacked.err().map(|error| error.to_string()),
            bytes: counted.end().bytes,
        })
    });
    read.await
}

fn entries(
    content: &mut dyn Read,
    folder: &str,
    files: &mut BTreeMap<String, u64>,
) -> std::io::Result<()> {
    for entry in tar::Archive::new(content).entries()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() {
            let path = entry.path()?.display().to_string();
            let path = path.strip_prefix("./").unwrap_or(&path);
            files.insert(format!("{folder}{path}"), entry.size());
        }
    }
    Ok(())
}

async fn read_manifest(
    repository: &Repository,
    object: &str,
    backup: &Manifest,
    file: &StoredFile,
) -> Result<(Unpacked, Option<PostgresManifest>), Error> {
    let is_postgres_manifest = file.name == "backup_manifest";
    let (name, of) = (object.to_owned(), backup.clone());
    let read = pipeline::read_file(repository, backup, file, move |content| {
        let mut text = Vec::new();
        content
            .read_to_end(&mut text)
            .map_err(Error::stream("read", &name))?;
        let listed = is_postgres_manifest.then(|| postgres_manifest::read(&text, &of));
        let read = Unpacked {
            files: BTreeMap::new(),
            problem: None,
            bytes: text.len() as u64,
        };
        Ok((read, listed))
    });
    read.await
}
