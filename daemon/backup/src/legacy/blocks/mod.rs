//! Reads the released formats. Format 1 is the output of `pg_basebackup`. Format 2 builds on it:
//!
//! | File | Content |
//! |---|---|
//! | `base.tar` | `backup_label`, `tablespace_map`, every directory, `global/pg_control` |
//! | `blocks.tar` | runs of changed blocks, each named `<path>/<byte offset>` |
//! | `backup_manifest` | every file of the restored directory, with its size and CRC-32C |
//! | `pg_wal.tar` | the WAL that makes the backup consistent |

mod assemble;
mod index;
mod runs;

pub(crate) use assemble::{assemble, write_chain};
pub(crate) use index::Index;
