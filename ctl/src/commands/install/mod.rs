//! Installation: `init` creates a cluster on this host, `invite` creates a join string, and `join`
//! adds this host to a cluster.

pub mod host;
pub mod init;
pub mod invite;
pub mod join;
pub mod join_string;
