//! The challenges and counters that make a call between members valid only once, without clocks.
//!
//! A call names its recipient's random challenge, its sender's random session and a counter. The
//! recipient remembers the counters of each session. Whenever it forgets them, because it restarts
//! or has too many sessions, its challenge changes, which invalidates every earlier call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The most sessions, and the most recipients, that are remembered.
const MAX_PEERS: usize = 64;
/// How many later calls of its session may overtake a call before it has to be signed again.
const WINDOW: usize = 128;

/// What makes one call unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonce {
    /// The recipient's challenge, if the sender knows it.
    pub challenge: Option<u128>,
    /// Identifies the sending process.
    pub session: u64,
    /// Increases with every call of the session.
    pub counter: u64,
}

/// Why a nonce is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotFresh {
    /// It cannot be checked. The sender must sign the call again with this challenge.
    Expired(u128),
    /// It was accepted before.
    Replayed,
}

/// The newest counters of one session.
#[derive(Default)]
struct Window {
    seen: BTreeSet<u64>,
    /// Counters up to this one are no longer remembered.
    floor: u64,
}

struct Received {
    challenge: u128,
    sessions: BTreeMap<u64, Window>,
}

impl Received {
    fn new() -> Received {
        Received {
            challenge: rand::random(),
            sessions: BTreeMap::new(),
        }
    }

    fn check(&self, nonce: Nonce) -> Result<(), NotFresh> {
        let window = self.sessions.get(&nonce.session);
        if nonce.challenge != Some(self.challenge)
            || window.is_some_and(|window| nonce.counter <= window.floor)
        {
            return Err(NotFresh::Expired(self.challenge));
        }
        if window.is_some_and(|window| window.seen.contains(&nonce.counter)) {
            return Err(NotFresh::Replayed);
        }
        Ok(())
    }
}

/// The state of one process as a sender and as a recipient.
pub struct ReplayGuard {
    session: u64,
    next_counter: AtomicU64,
    /// The challenge of each recipient, by address.
    challenges: Mutex<BTreeMap<String, u128>>,
    received: Mutex<Received>,
    node: AtomicU64,
}

impl Default for ReplayGuard {
    fn default() -> ReplayGuard {
        ReplayGuard {
            session: rand::random(),
            next_counter: AtomicU64::new(1),
            challenges: Mutex::default(),
            received: Mutex::new(Received::new()),
            node: AtomicU64::new(0),
        }
    }
}

impl ReplayGuard {
    /// Sets the Raft node id that this process states in its calls.
    pub fn set_node(&self, node: u64) {
        self.node.store(node, Ordering::Relaxed);
    }

    /// This process's Raft node id; 0 until it has one.
    pub fn node(&self) -> u64 {
        self.node.load(Ordering::Relaxed)
    }

    /// The nonce for the next call to `address`.
    pub fn nonce_for(&self, address: &str) -> Nonce {
        Nonce {
            challenge: self.challenges.lock().get(address).copied(),
            session: self.session,
            counter: self.next_counter.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Records the challenge of the process at `address`.
    pub fn learn(&self, address: &str, challenge: u128) {
        let mut challenges = self.challenges.lock();
        if challenges.len() >= MAX_PEERS {
            challenges.clear();
        }
        challenges.insert(address.to_owned(), challenge);
    }

    /// Checks an authenticated nonce without using it up.
    ///
    /// # Errors
    /// [`NotFresh`].
    pub fn check(&self, nonce: Nonce) -> Result<(), NotFresh> {
        self.received.lock().check(nonce)
    }

    /// Accepts an authenticated nonce at most once.
    ///
    /// # Errors
    /// [`NotFresh`].
    pub fn accept(&self, nonce: Nonce) -> Result<(), NotFresh> {
        let mut received = self.received.lock();
        received.check(nonce)?;
        if received.sessions.len() >= MAX_PEERS && !received.sessions.contains_key(&nonce.session) {
            *received = Received::new();
            return Err(NotFresh::Expired(received.challenge));
        }
        let window = received.sessions.entry(nonce.session).or_default();
        window.seen.insert(nonce.counter);
        if window.seen.len() > WINDOW
            && let Some(oldest) = window.seen.pop_first()
        {
            window.floor = oldest;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nonce(guard: &ReplayGuard, session: u64, counter: u64) -> Nonce {
        Nonce {
            challenge: Some(guard.received.lock().challenge),
            session,
            counter,
        }
    }

    #[test]
    fn nonces_are_accepted_once_in_any_order() {
        let guard = ReplayGuard::default();
        for counter in [5, 3, 9, 4] {
            let nonce = nonce(&guard, 1, counter);
            assert_eq!(guard.check(nonce), Ok(()));
            assert_eq!(guard.accept(nonce), Ok(()));
            assert_eq!(guard.accept(nonce), Err(NotFresh::Replayed));
        }
        assert_eq!(guard.accept(nonce(&guard, 2, 5)), Ok(()));
    }

    #[test]
    fn forgotten_nonces_stay_invalid_and_memory_is_bounded() {
        let guard = ReplayGuard::default();
        let first = nonce(&guard, 0, 1);
        for counter in 1..1000 {
            assert_eq!(guard.accept(nonce(&guard, 0, counter)), Ok(()));
        }
        assert_eq!(guard.received.lock().sessions[&0].seen.len(), WINDOW);
        std::assert_matches!(guard.accept(first), Err(NotFresh::Expired(_)));

        for session in 1..1000 {
            let accept = || guard.accept(nonce(&guard, session, 1));
            assert_eq!(accept().or_else(|_| accept()), Ok(()));
        }
        assert!(guard.received.lock().sessions.len() <= MAX_PEERS);
        std::assert_matches!(guard.accept(first), Err(NotFresh::Expired(_)));
    }
}
