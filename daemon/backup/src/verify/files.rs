//! Level files: every object of a backup is there and holds what was stored. Nothing is written.

use std::collections::BTreeMap;
use std::io::Read;

use tokio::time::Instant;

use super::postgres_manifest::{self, Listed};
use super::report::{Findings, Level};
use crate::archive::chain;
use crate::chain::broken;
use crate::manifest::{self, Manifest, StoredFile};
use crate::{Error, Repository, blocks, streams};

/// What was read.
#[derive(Debug)]
pub struct Seen {
    /// The level.
    pub findings: Findings,
    /// How much was read, before compression. Unit: bytes.
    pub bytes: u64,
}

/// One archive of a directory as it was read.
struct Unpacked {
    files: BTreeMap<String, u64>,
    problem: Option<String>,
    bytes: u64,
}

/// Reads everything that the manifest lists, and the same of the backups that it builds on.
pub async fn look(repository: &Repository, backup: &Manifest) -> Seen {
    let began = Instant::now();
    let mut seen = look_at(repository, backup).await;
    for id in backup.builds_on() {
        let problem = match manifest::read(repository, backup.database, id).await {
            Ok(Some(before)) => {
                let also = look_at(repository, &before).await;
                seen.bytes += also.bytes;
                seen.findings.checked.extend(also.findings.checked);
                seen.findings.problems.extend(also.findings.problems);
                continue;
            }
            Ok(None) => broken(&backup.id, id),
            Err(error) => chain(&error),
        };
        seen.findings.problems.push(problem);
    }
    seen.findings = seen.findings.end(began.elapsed());
    seen
}

async fn look_at(repository: &Repository, backup: &Manifest) -> Seen {
    let mut findings = Findings::new(Level::Files);
    if let Some(stanza) = repository.stanza() {
        match stanza.verify().await {
            Ok(problems) => findings.problems.extend(problems),
            Err(error) => findings.problems.push(chain(&error)),
        }
        let what = "pgbackrest verify: each file of the repository by its checksum";
        findings.checked.push(what.to_owned());
        let bytes = backup.bytes();
        return Seen { findings, bytes };
    }
    let mut bytes = 0;
    let mut found = BTreeMap::new();
    let mut listed = None;
    for file in &backup.files {
        let object = match file.pieces.len() {
            0 => backup.object(&file.name),
            pieces => format!("{} ({pieces} pieces)", backup.object(&file.name)),
        };
        let read = match file.name.ends_with(".tar") {
            true => read_tar(repository, &object, backup, file).await,
            false => read_manifest(repository, &object, backup, file)
                .await
                .map(|(read, own)| {
                    listed = own;
                    read
                }),
        };
        match read {
            Ok(read) => {
                bytes += read.bytes;
                if read.bytes != file.bytes {
                    findings.problems.push(format!(
                        "{object} holds {} bytes, {} were stored",
                        read.bytes, file.bytes
                    ));
                }
                let problem = read.problem.map(|why| format!("{object}: {why}"));
                findings.problems.extend(problem);
                found.extend(read.files);
            }
            Err(error) => findings.problems.push(chain(&error)),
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
    for &wanted in required {
        if !backup.files.iter().any(|file| file.name == wanted) {
            findings
                .problems
                .push(format!("the manifest of {} lists no {wanted}", backup.id));
        }
    }
    match listed {
        // Its files exist only once the chain is restored, which checks each of them.
        Some(listed) if backup.has_blocks() => findings.problems.extend(listed.problems),
        Some(listed) => compare(&mut findings, &listed, &found),
        None => {}
    }
    Seen { findings, bytes }
}

/// What PostgreSQL lists against what the archives hold; only when all of them could be read.
fn compare(findings: &mut Findings, listed: &Listed, found: &BTreeMap<String, u64>) {
    findings.problems.extend(listed.problems.iter().cloned());
    if !findings.problems.is_empty() {
        return;
    }
    for (path, size) in &listed.files {
        match found.get(path) {
            Some(found) if found == size => {}
            Some(found) => findings.problems.push(format!(
                "{path} has {found} bytes, PostgreSQL's backup_manifest says {size}"
            )),
            None => findings.problems.push(format!(
                "{path} of PostgreSQL's backup_manifest is in no archive of the backup"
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
    let read = streams::read_file(repository, backup, file, move |content| {
        let mut counted = streams::Hashing::new(content);
        let mut files = BTreeMap::new();
        let unpacked = if has_files {
            entries(&mut counted, &folder, &mut files)
        } else {
            Ok(())
        };
        // The rest of it, so that the hash is of the whole.
        let rest = std::io::copy(&mut counted, &mut std::io::sink());
        rest.map_err(streams::broken("read", &name))?;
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
) -> Result<(Unpacked, Option<Listed>), Error> {
    let is_ours = file.name == "backup_manifest";
    let (name, of) = (object.to_owned(), backup.clone());
    let read = streams::read_file(repository, backup, file, move |content| {
        let mut text = Vec::new();
        content
            .read_to_end(&mut text)
            .map_err(streams::broken("read", &name))?;
        let listed = is_ours.then(|| postgres_manifest::read(&text, &of));
        let read = Unpacked {
            files: BTreeMap::new(),
            problem: None,
            bytes: text.len() as u64,
        };
        Ok((read, listed))
    });
    read.await
}
