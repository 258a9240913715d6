//! Two sites: pairing, switchover, handoff and rejoin. Also the recovery of a lost Raft majority.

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
mod quorum_recovery;
mod rejoin;
mod slots;
mod survey;
mod switchover;
mod switchover_kills;
mod timeline_gaps;
mod tls;
mod upgrade;
mod warm;
