//! A small model of members with WAL, WAL receivers and walsenders. There are no clocks: any step
//! can be delayed indefinitely, and an old primary may run forever.
//!
//! Acknowledging is not a step. A write counts as acknowledged as soon as PostgreSQL could
//! acknowledge it, which is the worst case for the protocol.

use std::fmt;

/// Maximum number of members.
pub const MAX_MEMBERS: usize = 4;
/// Maximum number of incarnations of a data directory.
pub const MAX_INCARNATIONS: usize = 3;

/// A deliberate protocol bug that the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrong {
    /// The correct protocol.
    Nothing,
    /// A grant checks only the newest live sync quorum.
    OldRuleNotBlocked,
    /// A grant checks only the oldest live sync quorum.
    NewRuleNotBlocked,
    /// A sync quorum is activated before its standbys have the WAL acknowledged under the previous
    /// one.
    ActivatedBeforeX,
    /// A standby keeps receiving and acknowledging WAL after its seal.
    SealedWithReceiver,
    /// LSNs are compared without their timeline.
    LsnWithoutTimeline,
    /// A new primary admits clients before its starting point is on a write quorum.
    NoActivationBarrier,
    /// A standby that reconnects is counted twice, because no slot limits it to one connection.
    NamesWithoutSlots,
    /// During a sync quorum change, the mixture of both quorums need not be blocked.
    NoJointRule,
    /// A standby counts as synchronous before its WAL is verified to be in the primary's history.
    NameBeforeProvenance,
    /// One grant is used for two promotions.
    GrantReused,
    /// A grant is valid for any incarnation of the member's data.
    GrantWithoutIncarnation,
    /// The leader uses seals of an earlier epoch.
    ReportReused,
    /// A restarted daemon sets an older sync quorum again.
    OlderRuleApplied,
    /// A proposal removes the earlier proposals.
    ProposalSupersedes,
    /// A grant drops the sync quorums of earlier epochs.
    LiveDroppedAtGrant,
    /// Standby names do not distinguish incarnations.
    NamesWithoutLife,
    /// A primary stops waiting for its standbys without a committed decision.
    DegradesAlone,
    /// The activation LSN is read before the sync quorum is verified to be in effect.
    XBeforeInForce,
    /// A sync quorum is withdrawn after it was set.
    SetAndWithdrawn,
    /// A running primary counts as sealed.
    RunningPrimarySeals,
}

/// A packed sync quorum: `k` and the incarnation of each member in the set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Quorum {
    k: u8,
    /// Four bits per member: incarnation + 1, or 0 if not in the set.
    incarnations: u16,
}

impl Quorum {
    pub const fn empty(k: u8) -> Quorum {
        Quorum { k, incarnations: 0 }
    }

    pub const fn with(self, member: usize, incarnation: u8) -> Quorum {
        let shift = 4 * member;
        Quorum {
            k: self.k,
            incarnations: self.incarnations & !(0xF << shift) | (incarnation as u16 + 1) << shift,
        }
    }

    pub fn k(self) -> u8 {
        self.k
    }

    pub fn incarnation_of(self, member: usize) -> Option<u8> {
        let nibble = (self.incarnations >> (4 * member) & 0xF) as u8;
        nibble.checked_sub(1)
    }

    pub fn size(self) -> u8 {
        (0..MAX_MEMBERS)
            .filter(|member| self.incarnation_of(*member).is_some())
            .count() as u8
    }

    /// Returns what PostgreSQL may apply while walsenders use different settings: the smaller `k`
    /// over both sets.
    fn mixed(self, other: Quorum) -> Quorum {
        let mut mixed = self;
        mixed.k = self.k.min(other.k);
        for member in 0..MAX_MEMBERS {
            if let Some(incarnation) = other.incarnation_of(member) {
                mixed = mixed.with(member, incarnation);
            }
        }
        mixed
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of [", self.k)?;
        for member in 0..MAX_MEMBERS {
            if let Some(incarnation) = self.incarnation_of(member) {
                write!(f, "{}{incarnation}", ['a', 'b', 'c', 'd'][member])?;
            }
        }
        write!(f, "]")
    }
}

/// A sequence of four-bit records: 1 to 7 is the promotion of that epoch, 8 and above is a write.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Wal {
    len: u8,
    records: u64,
}

impl Wal {
    pub fn len(self) -> u8 {
        self.len
    }

    fn at(self, position: u8) -> u8 {
        (self.records >> (4 * position) & 0xF) as u8
    }

    pub fn push(&mut self, record: u8) {
        self.records |= u64::from(record) << (4 * self.len);
        self.len += 1;
    }

    pub fn cut(self, len: u8) -> Wal {
        let mut cut = Wal::default();
        for position in 0..len.min(self.len) {
            cut.push(self.at(position));
        }
        cut
    }

    pub fn is_prefix_of(self, other: Wal) -> bool {
        self.len <= other.len && other.cut(self.len) == self
    }

    /// Returns the length of the common prefix.
    fn common(self, other: Wal) -> u8 {
        (0..self.len.min(other.len))
            .find(|position| self.at(*position) != other.at(*position))
            .unwrap_or(self.len.min(other.len))
    }

    /// Returns the epoch of the last timeline, or 0 for the initial one.
    pub fn line(self) -> u8 {
        (0..self.len)
            .rev()
            .map(|position| self.at(position))
            .find(|record| *record < 8)
            .unwrap_or(0)
    }

    /// Returns the position after the promotion record of `epoch`.
    fn after_promotion(self, epoch: u8) -> u8 {
        (0..self.len)
            .find(|position| self.at(*position) == epoch)
            .map_or(0, |position| position + 1)
    }

    /// Returns the writes before `end`, as a bit mask.
    pub fn writes(self, end: u8) -> u8 {
        (0..self.len.min(end))
            .map(|position| self.at(position))
            .filter(|record| *record >= 8)
            .fold(0, |mask, record| mask | 1 << (record - 8))
    }
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for position in 0..self.len {
            match self.at(position) {
                epoch @ ..8 => write!(f, "P{epoch} ")?,
                write => write!(f, "w{} ", write - 8)?,
            }
        }
        Ok(())
    }
}

/// A running primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Server {
    /// The mixture of all sync quorums that walsenders may still be using. `None` blocks all
    /// commits.
    pub evaluated: Option<Quorum>,
    /// The sync quorum set last. `given` is its ID.
    pub newest: Option<Quorum>,
    pub given: u8,
    /// The activation LSN, read after the newest sync quorum was verified to be in effect.
    pub activation_lsn: Option<u8>,
    /// Clients are admitted.
    pub open: bool,
    /// The highest flush position reported by each incarnation of each member.
    pub replies: [[u8; MAX_INCARNATIONS]; MAX_MEMBERS],
}

/// One data directory and its server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    pub wal: Wal,
    pub incarnation: u8,
    /// Durable: no older epoch is acknowledged, and no grant up to `used` is used again.
    pub promise: u8,
    pub used: u8,
    /// The epoch, while the server is out of recovery.
    pub primary_epoch: Option<u8>,
    pub server: Server,
    /// The WAL receiver's upstream, and the epoch in its application name.
    pub follows: Option<(u8, u8)>,
}

/// A seal report as stored by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReceivedSeal {
    pub incarnation: u8,
    pub target: u8,
    /// The epoch of its last timeline.
    pub line: u8,
    pub end: u8,
}

/// The state of the whole model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    /// The ID of the cluster state.
    pub cluster_state: u32,
    pub members: [Member; MAX_MEMBERS],
    /// The seals that the leader has received.
    pub seals: [Option<ReceivedSeal>; MAX_MEMBERS],
    /// Bit mask of the writes that a client has seen: acknowledged, or readable on an open primary.
    pub visible: u8,
    pub writes: u8,
    pub changes: u8,
    pub clones: u8,
    /// Bit mask of the timelines opened so far.
    pub opened: u8,
    pub is_opened_twice: bool,
}

impl World {
    /// Returns the initial state: all members are at the start of epoch 1 and follow `a`, which
    /// uses the sync quorum `first`.
    pub fn first(members: usize, first: Quorum) -> World {
        let mut all = [Member::default(); MAX_MEMBERS];
        let mut wal = Wal::default();
        wal.push(1);
        for (number, member) in all.iter_mut().enumerate().take(members) {
            member.wal = wal;
            member.follows = (number > 0).then_some((0, 1));
        }
        all[0].primary_epoch = Some(1);
        all[0].used = 1;
        all[0].server = Server {
            evaluated: Some(first),
            newest: Some(first),
            given: if first.k() == 0 { 2 } else { 1 },
            activation_lsn: Some(1),
            open: true,
            replies: [[0; MAX_INCARNATIONS]; MAX_MEMBERS],
        };
        for replies in all[0].server.replies.iter_mut().take(members).skip(1) {
            replies[0] = 1;
        }
        World {
            cluster_state: 0,
            members: all,
            seals: [None; MAX_MEMBERS],
            visible: 0,
            writes: 0,
            changes: 0,
            clones: 0,
            opened: 0b10,
            is_opened_twice: false,
        }
    }

    pub fn seal_of(&self, member: usize, target: u8) -> ReceivedSeal {
        let node = &self.members[member];
        ReceivedSeal {
            incarnation: node.incarnation,
            target,
            line: node.wal.line(),
            end: node.wal.len(),
        }
    }

    /// Delivers a flush position to the primary.
    pub fn reply(&mut self, primary: usize, from: usize, mutant: Wrong) {
        let member = &self.members[from];
        let (incarnation, end) = (usize::from(member.incarnation), member.wal.len());
        let flushed = &mut self.members[primary].server.replies[from][incarnation];
        *flushed = (*flushed).max(end);
        self.acknowledge(primary, mutant);
    }

    /// Marks the writes that PostgreSQL may acknowledge now.
    pub fn acknowledge(&mut self, primary: usize, mutant: Wrong) {
        let member = &self.members[primary];
        let (Some(epoch), Some(rule)) = (member.primary_epoch, member.server.evaluated) else {
            return;
        };
        let wal = member.wal;
        for end in wal.after_promotion(epoch) + 1..=wal.len() {
            let confirmed: u8 = (0..MAX_MEMBERS)
                .filter(|other| {
                    rule.incarnation_of(*other).is_some_and(|incarnation| {
                        member.server.replies[*other][usize::from(incarnation)] >= end
                    })
                })
                // A half-open connection and its successor count as two standbys.
                .map(|_| {
                    if mutant == Wrong::NamesWithoutSlots {
                        2
                    } else {
                        1
                    }
                })
                .sum();
            if confirmed >= rule.k() {
                self.visible |= wal.writes(end) & !wal.writes(end - 1);
            }
        }
    }

    /// Sets a sync quorum on the primary. Walsenders mix it with the previous ones.
    pub fn set_rule(&mut self, primary: usize, id: u8, rule: Quorum, mutant: Wrong) {
        let end = self.members[primary].wal.len();
        let server = &mut self.members[primary].server;
        let is_fence = rule.k() > 0 && rule.size() == 0;
        server.evaluated = match server.evaluated {
            None if is_fence => None,
            None => Some(rule),
            Some(before) => Some(before.mixed(rule)),
        };
        server.newest = Some(rule);
        server.given = id;
        server.activation_lsn = (mutant == Wrong::XBeforeInForce).then_some(end);
        self.acknowledge(primary, mutant);
    }

    /// All walsenders have loaded the newest sync quorum, and the activation LSN is read.
    pub fn in_force(&mut self, primary: usize) {
        let end = self.members[primary].wal.len();
        let server = &mut self.members[primary].server;
        server.evaluated = server.newest;
        server.activation_lsn = Some(server.activation_lsn.unwrap_or(end));
    }

    pub fn promote(&mut self, member: usize, epoch: u8) {
        let node = &mut self.members[member];
        node.used = epoch;
        node.wal.push(epoch);
        node.primary_epoch = Some(epoch);
        node.server = Server::default();
        node.follows = None;
        let bit = 1 << epoch;
        self.is_opened_twice |= self.opened & bit != 0;
        self.opened |= bit;
    }

    /// Stops a primary. It restarts in recovery, without an upstream.
    pub fn stop(&mut self, primary: usize) {
        self.members[primary].primary_epoch = None;
        self.members[primary].server = Server::default();
        for member in &mut self.members {
            if member
                .follows
                .is_some_and(|follows| usize::from(follows.0) == primary)
            {
                member.follows = None;
            }
        }
    }

    /// Clones the data, or rewinds it to the common prefix. Both create a new incarnation.
    pub fn replace_data(&mut self, member: usize, from: usize, is_rewind: bool) {
        let source = self.members[from].wal;
        let node = &mut self.members[member];
        node.wal = if is_rewind {
            source.cut(node.wal.common(source))
        } else {
            source
        };
        node.incarnation += 1;
        node.follows = None;
        self.clones += 1;
    }

    /// Whether all members on the same timeline have the same WAL up to the shorter end.
    pub fn has_one_history(&self) -> bool {
        let all = || self.members.iter().filter(|member| member.wal.len() > 0);
        all().all(|one| {
            all().all(|other| {
                one.wal.line() != other.wal.line()
                    || one.wal.is_prefix_of(other.wal)
                    || other.wal.is_prefix_of(one.wal)
            })
        })
    }
}
