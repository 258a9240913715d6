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
//! | `postgres` | Operations on the local PostgreSQL server |
//! | `notify` | Callbacks, webhooks and PgBouncer |
//! | `reconcile` | The leader and member control loops |
//! | `backup` | WAL archiving, base backups, restores and snapshots |
//! | `takeover` | Adoption of a PostgreSQL server that is already running |
//! | `ops` | Operations requested by an operator |
//! | `api` | The gRPC and HTTP servers, metrics and web UI |
//! | `runtime` | Startup, wiring and shutdown |

pub mod anew;
pub mod api;
pub mod backup;
pub mod board;
pub mod callbacks;
pub mod coalesced;
pub mod config;
pub mod deadline;
pub mod exchange;
pub mod forget;
pub mod guard_client;
pub mod init;
pub mod late;
pub mod lease;
pub mod local;
pub mod metrics;
pub mod peers;
pub mod poolers;
pub mod postgres;
pub mod raft;
pub mod reconcile;
pub mod runtime;
pub mod secret;
pub mod snapshot;
pub mod startup;
pub mod takeover;
pub mod telemetry;
pub mod tls;
pub mod webhooks;
pub mod wire;
