//! The harness for whole-cluster tests. Start with [`ClusterBuilder`], [`Cluster`], [`Member`] and
//! [`Writers`].
//!
//! Members are the built binaries, run as real processes on simulated hosts (a network namespace
//! and a cgroup each); no daemon code is linked in. Requires root. Everything a test creates is
//! removed afterwards, even if the test is killed.

pub mod applications;
pub mod clients;
pub mod cluster;
pub mod compose;
pub mod debian;
pub mod faults;
pub mod health_campaign;
pub mod journey;
pub mod measure;
pub mod native;
pub mod orphans;
pub mod production;
pub mod programs;
pub mod reaper;
pub mod restore_campaign;
pub mod runbook;
pub mod services;
pub mod site_campaign;
pub mod sites;
pub mod status;
pub mod storm;
pub mod wait;

pub use clients::writer::{History, Writers};
pub use cluster::baseline::Baseline;
pub use cluster::member::Member;
pub use cluster::sync_quorum::SyncStandbyNames;
pub use cluster::{Cluster, ClusterBuilder, WAIT_TIMEOUT};
pub use faults::network::Cut;
pub use runbook::Runbook;
pub use sites::Sites;
pub use wait::{holds_for, wait_until};
