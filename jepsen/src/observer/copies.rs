//! Notices when a member's data directory is replaced.

use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use cluster_tests::{Cluster, Member};

use crate::checker::no_harm::Cloned;

/// The inode and creation time of `PG_VERSION`. A rewind keeps both, and a clone does not.
type Identity = (u64, Option<SystemTime>);

/// What has happened to a copy since the cluster was last healthy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Intact,
    MayHaveDiverged,
    Discarded,
}

/// The data directory of each member.
pub struct Copies(Vec<(Option<Identity>, State)>);

fn identity(member: &Member) -> Option<Identity> {
    let file = member.data_dir().join("PG_VERSION").metadata().ok()?;
    Some((file.ino(), file.created().ok()))
}

impl Copies {
    /// Records the copies of a healthy cluster.
    pub fn of(cluster: &Cluster) -> Self {
        Self(
            cluster
                .members
                .iter()
                .map(|member| (identity(member), State::Intact))
                .collect(),
        )
    }

    /// Notes that all members are streaming. A requested clone may still follow.
    pub fn mark_healthy(&mut self) {
        for (_, state) in &mut self.0 {
            if *state == State::MayHaveDiverged {
                *state = State::Intact;
            }
        }
    }

    /// Notes that a member may need a rewind, whose failure leads to a clone.
    pub fn may_diverge(&mut self, member: usize) {
        self.0[member].1 = self.0[member].1.max(State::MayHaveDiverged);
    }

    /// Notes that a fault damaged a member's copy or asked for a new one.
    pub fn discard(&mut self, member: usize) {
        self.0[member].1 = State::Discarded;
    }

    /// Returns the copies replaced since the last call, except discarded ones.
    pub fn take_clones(&mut self, cluster: &Cluster) -> Vec<Cloned> {
        let mut clones = Vec::new();
        for (member, (known, state)) in cluster.members.iter().zip(&mut self.0) {
            if let Some(now) = identity(member)
                && known.replace(now) != Some(now)
            {
                if *state == State::Discarded {
                    *state = State::MayHaveDiverged;
                    continue;
                }
                clones.push(Cloned {
                    member: member.name.clone(),
                    was_intact: *state == State::Intact,
                });
            }
        }
        clones
    }
}
