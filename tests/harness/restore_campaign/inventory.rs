//! What the repository holds and what pruning removed, read from its files without the product's code.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use serde_json::Value;

#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub backups: BTreeMap<String, Backup>,
    pub segments: BTreeSet<String>,
    /// The segments that disappeared during a `prune`.
    pub pruned: BTreeSet<String>,
    /// Every `prune` had to keep the targets from this time on.
    pub window: Timestamp,
}

#[derive(Debug)]
pub(super) struct Backup {
    pub is_incremental: bool,
}

impl Inventory {
    pub fn refresh(&mut self, repository: &Path) -> Result<()> {
        let mut databases = entries(repository)?.into_iter();
        let (_, database) = databases
            .find(|(name, _)| name.parse::<u64>().is_ok())
            .context("the repository is empty")?;
        self.backups.clear();
        for (id, directory) in entries(&database.join("backup"))? {
            let path = directory.join("manifest.json");
            if path.try_exists()? {
                let manifest: Value = serde_json::from_slice(&fs::read(path)?)?;
                let is_incremental = manifest["extent"]["blocks"]["since"].is_array();
                self.backups.insert(id, Backup { is_incremental });
            }
        }
        self.segments.clear();
        for (_, timeline) in entries(&database.join("wal"))? {
            for (name, directory) in entries(&timeline)? {
                if name.len() == 24 && !entries(&directory)?.is_empty() {
                    self.segments.insert(name);
                }
            }
        }
        Ok(())
    }
}

fn entries(directory: &Path) -> Result<Vec<(String, PathBuf)>> {
    let entries =
        fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))?;
    entries
        .map(|entry| {
            let entry = entry?;
            Ok((
                entry.file_name().to_string_lossy().into_owned(),
                entry.path(),
            ))
        })
        .collect()
}
