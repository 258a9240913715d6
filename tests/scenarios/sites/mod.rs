//! Two sites: pairing, switchover, handoff and rejoin. Also the recovery of a lost Raft majority.

mod handoff;
mod history;
mod pairing;
mod quorum_recovery;
mod rejoin;
mod switchover;
