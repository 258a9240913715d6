//! Tests of the core's commands, the leader's decisions and the members' decisions.

mod backups;
mod cluster;
mod commands;
mod drills;
mod endpoint;
mod failover;
mod history;
mod keywords;
mod membership;
mod operations;
mod planned_work;
mod presence;
mod progress;
mod quorum_recovery;
mod replication;
mod restore;
mod rules_page;
mod settings;
mod sites;
mod slots;
mod snapshots;
mod status;
mod status_reads;
mod stored_formats;
mod typed_events;
mod upgrade;
