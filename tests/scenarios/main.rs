//! Whole clusters, one situation per test, with real binaries, PostgreSQL and network namespaces.

#[macro_use]
mod journeys;

mod adoption;
mod backups;
mod bad_input;
mod demo;
mod drill;
mod drills;
mod endpoint;
mod failover;
mod firewall;
mod harness_itself;
mod hosts;
mod install;
mod membership;
mod notifications;
mod planned_work;
mod quorum_recovery;
mod replication;
mod restore;
mod runbooks;
mod scrubs;
mod security;
mod settings;
mod sites;
mod slots;
mod snapshots;
mod status;
mod systemd;
mod upgrade;
