//! Standby clusters and paired sites: switchover, promotion and handoff.

mod adopted;
mod continuity;
mod exchange;
mod fencing;
mod handoff;
mod handoff_kills;
mod history;
mod link;
mod lost_site;
mod pairing;
mod rejoin;
mod shutdown;
mod slots;
mod standby_cluster;
mod survey;
mod switchover;
mod switchover_kills;
mod timeline_gaps;
mod tls;
mod upgrade;
mod warm;
