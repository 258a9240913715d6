//! Membership: forming a cluster, and adding, replacing and removing members.

mod dissolve;
mod members;
