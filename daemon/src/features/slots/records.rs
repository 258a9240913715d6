//! The file in which a member remembers its declared and logical slots.

use std::io;
use std::path::{Path, PathBuf};

use cluster_core::ClusterState;
use cluster_core::features::slots::state::{SlotRecord, SlotRecords};
use cluster_host::atomic_file::{self, Options};
use cluster_postgres::Postgres;

const FILE: &str = "permanent-slots.json";

/// The file, which is in the state directory.
pub(super) fn path(postgres: &Postgres) -> PathBuf {
    postgres.options().state_dir.join(FILE)
}

/// A missing file means that this member has never had a permanent slot.
pub(super) fn read(file: &Path) -> io::Result<SlotRecords> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SlotRecords::new()),
        Err(error) => Err(error),
    }
}

/// Replaces unreadable records. Any configured slot may have existed, and recreating a lost logical
/// slot would hide the gap from its consumer.
pub(super) fn assume_created(state: &ClusterState) -> SlotRecords {
    let record = SlotRecord {
        revision: state.settings_revision(),
        was_made: true,
        ..SlotRecord::default()
    };
    let names = state.settings.slots.keys();
    names.map(|name| (name.clone(), record)).collect()
}

/// Stores the records, which change when the settings or the set of slots do.
pub(super) async fn write(file: &Path, known: &SlotRecords) -> io::Result<()> {
    let (file, text): (PathBuf, _) = (file.to_owned(), serde_json::to_vec(known));
    let written = tokio::task::spawn_blocking(move || {
        atomic_file::replace(&file, &text?, Options::default())
    });
    written.await?
}

#[cfg(test)]
mod tests {
    use cluster_core::features::slots::state::PermanentSlot;

    use super::*;

    #[tokio::test]
    async fn a_damaged_file_is_not_read_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        assert_eq!(read(&file).unwrap(), SlotRecords::new());
        let known = SlotRecords::from([("cdc".to_owned(), SlotRecord::default())]);
        write(&file, &known).await.unwrap();
        assert_eq!(read(&file).unwrap(), known);
        std::fs::write(&file, "").unwrap();
        assert!(read(&file).is_err());
    }

    #[test]
    fn without_records_every_configured_slot_counts_as_created() {
        let mut state = ClusterState::default();
        let slot: PermanentSlot = "logical app pgoutput".parse().unwrap();
        state.settings.slots.insert("cdc".to_owned(), slot);
        assert!(assume_created(&state)["cdc"].was_made);
    }
}
