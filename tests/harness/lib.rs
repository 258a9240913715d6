//! The harness for whole-cluster tests. Start with [`ClusterBuilder`], [`Cluster`], [`Member`] and
//! [`Writers`].
//!
//! Members are the built binaries, run as real processes on simulated hosts (a network namespace
//! and a cgroup each); no daemon code is linked in. Requires root. Everything a test creates is
//! removed afterwards, even if the test is killed.

pub mod benchmarks;
pub mod booted;
pub mod browser;
pub mod clocks;
pub mod cluster;
pub mod compare;
pub mod config;
pub mod control;
pub mod cost;
pub mod disk;
pub mod footprint;
pub mod host;
pub mod http;
pub mod huge_pages;
pub mod logs;
pub mod member;
mod native;
pub mod network;
pub mod orphans;
pub mod patroni;
pub mod points;
pub mod production;
pub mod programs;
pub mod proxy;
pub mod reaper;
mod repository;
pub mod restored;
pub mod rule;
pub mod sql;
pub mod store;
pub mod storm;
pub mod vip;
pub mod wait;
pub mod writer;

pub use cluster::{Cluster, WAIT_TIMEOUT, ClusterBuilder};
pub use control::Baseline;
pub use member::Member;
pub use network::Cut;
pub use rule::SyncStandbyNames;
pub use wait::{holds_for, wait_until};
pub use writer::{History, Writers};
