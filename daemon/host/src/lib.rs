//! PostgreSQL's files and the local host, for `clusterd`, `clusterctl` and `clusterd-backup`.
//!
//! Every function is synchronous, and those that touch a file can block with its disk. The guard
//! does not use this crate.

pub mod atomic_file;
pub mod block_device;
pub mod clock;
pub mod config_files;
pub mod debian;
pub mod disk_space;
mod error;
pub mod executable;
pub mod files;
pub mod formats;
pub mod guard_env;
pub mod installation;
pub mod manual;
pub mod memory;
pub mod pid_file;
pub mod process;
mod secret;
pub mod shared_secrets;
pub mod shell;
pub mod system;
pub mod text;
pub mod time;
pub mod tls;
pub mod user;
pub mod wal;

pub use error::error_chain;
pub use secret::Secret;
