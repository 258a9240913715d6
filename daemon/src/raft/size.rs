//! Size limits of Raft log entries and replication messages.

use std::time::Duration;

use cluster_core::{Command, Rejected};
use serde::Serialize;

use super::types::Entry;

/// The largest encoded command that is proposed: the largest settings, with room for JSON escapes.
const MAX_COMMAND_BYTES: usize = 512 * 1024;
/// The most entry bytes in one append, which must be answered within an election timeout. A larger
/// entry is sent alone.
const MAX_BATCH_BYTES: usize = 64 * 1024;
/// The slowest rate, in bytes per second, at which a peer may receive and store a large message.
const MIN_TRANSFER_RATE: u64 = 256 * 1024;

/// The size of `value` in the log and on the wire.
fn encoded_bytes(value: &impl Serialize) -> usize {
    // A value that cannot be encoded is reported when it is written.
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

/// Refuses a command that is too large for a log entry.
pub(super) fn check_command(command: &Command) -> Result<(), Rejected> {
    let bytes = encoded_bytes(command);
    if bytes <= MAX_COMMAND_BYTES {
        return Ok(());
    }
    Err(Rejected::Refused(format!(
        "the change is too large for the Raft log: {bytes} bytes (at most {MAX_COMMAND_BYTES})"
    )))
}

/// Returns the first entry, and as many more as fit in a batch.
pub(super) fn first_batch(entries: impl Iterator<Item = Entry>) -> Vec<Entry> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        bytes += encoded_bytes(&entry);
        if bytes <= MAX_BATCH_BYTES || batch.is_empty() {
            batch.push(entry);
        }
        if bytes > MAX_BATCH_BYTES {
            break;
        }
    }
    batch
}

/// The additional time that a peer gets to answer a message larger than a batch.
pub(super) fn transfer_time(bytes: usize) -> Option<Duration> {
    let time = Duration::from_millis(bytes as u64 * 1000 / MIN_TRANSFER_RATE);
    (bytes > MAX_BATCH_BYTES).then_some(time)
}

#[cfg(test)]
mod tests {
    use cluster_core::StampedCommand;
    use cluster_core::cluster::command::COMMAND_VERSION;
    use openraft::storage::RaftLogStorageExt as _;
    use openraft::{CommittedLeaderId, EntryPayload, RaftLogReader as _};

    use super::*;
    use crate::raft::failure::Failure;
    use crate::raft::storage::log_store::LogStore;
    use crate::raft::types::LogId;

    fn pause(bytes: usize) -> Command {
        Command::Pause {
            by: "x".repeat(bytes),
        }
    }

    #[test]
    fn an_oversized_command_is_refused_with_the_limit() {
        assert!(check_command(&pause(MAX_COMMAND_BYTES - 100)).is_ok());
        let error = check_command(&pause(MAX_COMMAND_BYTES)).unwrap_err();
        assert!(error.to_string().contains("at most 524288"), "{error}");
    }

    #[tokio::test]
    async fn batches_are_bounded_and_a_large_entry_is_sent_alone() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let failure = Failure::new(std::sync::Arc::new(|_| {}));
        let mut log = LogStore::open(directory.path(), "a", failure)?;
        let sizes = [10, 30_000, 30_000, 30_000, 1_000_000, 10, 10];
        for (index, bytes) in (0..).zip(sizes) {
            let entry = Entry {
                log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
                payload: EntryPayload::Normal(StampedCommand {
                    version: COMMAND_VERSION,
                    at_unix_ms: 0,
                    command: pause(bytes),
                }),
            };
            log.blocking_append([entry]).await?;
        }
        for (start, count) in [(0, 3), (3, 1), (4, 1), (5, 2), (7, 0)] {
            let batch = log.limited_get_log_entries(start, 7).await?;
            assert_eq!(batch.len(), count, "from {start}");
        }
        log.close().await;
        Ok(())
    }
}
