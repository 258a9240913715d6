//! The `clusterd` daemon as a library. [`runtime`] builds the components and starts them.
//!
//! | Module | Purpose |
//! |---|---|
//! | `sys` | Timers, logging, TLS, secrets and re-execution |
//! | `config` | This member's configuration file and its validation |
//! | `status` | This member's view of the cluster, as served by the APIs |
//! | `fencing` | The primary lease and the client for `clusterd-guard` |
//! | `peer` | Messages between members, their encoding and the client |
//! | `raft` | The replicated cluster state |
//! | `notify` | Callbacks, webhooks and PgBouncer |
//! | `reconcile` | The leader and member control loops |
//! | `endpoint` | This host's PgBouncer and virtual IP address |
//! | `backup` | WAL archiving, base backups, restores and snapshots |
//! | `takeover` | Adoption of a PostgreSQL server that is already running |
//! | `certificates` | The built-in certificate authority and certificate renewal |
//! | `audit` | Recording, replicating and storing the audit log |
//! | `ops` | Operations requested by an operator |
//! | `api` | The gRPC and HTTP servers, metrics and web UI |
//! | `runtime` | Startup, wiring and shutdown |

pub mod api;
pub mod audit;
pub mod backup;
pub mod certificates;
pub mod config;
pub mod endpoint;
pub mod fencing;
pub mod notify;
pub mod ops;
pub mod peer;
pub mod raft;
pub mod reconcile;
pub mod runtime;
pub mod status;
pub mod sys;
pub mod takeover;

#[cfg(test)]
#[path = "../../tests/fuzz/mutation.rs"]
mod mutation;
