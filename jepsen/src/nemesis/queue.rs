//! Orders faults randomly, such that every class occurs once before any occurs twice.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::Fault;

/// A shuffled queue of faults that refills itself from a menu.
#[derive(Debug)]
pub struct FaultQueue {
    menu: Vec<Fault>,
    remaining: Vec<Fault>,
}

impl FaultQueue {
    /// Creates a queue of the faults in `menu`.
    pub fn new(menu: Vec<Fault>) -> Self {
        let remaining = Vec::new();
        Self { menu, remaining }
    }

    /// Takes the next fault. The whole menu is used before any fault repeats.
    pub fn draw(&mut self, rng: &mut StdRng) -> Fault {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.menu);
            self.remaining.shuffle(rng);
            let mut seen = BTreeMap::new();
            self.remaining.sort_by_cached_key(|fault| {
                let count: &mut i32 = seen.entry(fault.class()).or_default();
                *count -= 1;
                *count
            });
        }
        self.remaining.pop().unwrap_or(self.menu[0])
    }

    /// Takes the next fault if it can overlap with `first`. Two faults of a class that needs
    /// special hosts cannot: filling a frozen disk blocks forever, and it cannot be frozen twice.
    pub fn draw_concurrent(&mut self, first: Fault, rng: &mut StdRng) -> Option<Fault> {
        let next = self.draw(rng);
        let is_same = first.class() == next.class() && next.class().needs_setup();
        if next.is_exclusive() || next.class().needs_volumes() || is_same {
            self.remaining.push(next);
            return None;
        }
        Some(next)
    }

    /// Requeues a fault that had no effect.
    pub fn requeue(&mut self, fault: Fault) {
        self.remaining.insert(self.remaining.len() / 2, fault);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;

    use super::*;
    use crate::nemesis::Menu;

    #[test]
    fn classes_and_faults_are_exhausted_before_repeating() {
        let menu = Menu::All.faults(5);
        let classes: BTreeSet<_> = menu.iter().map(|item| item.class()).collect();
        let mut queue = FaultQueue::new(menu.clone());
        let mut rng = StdRng::seed_from_u64(7);
        let drawn: Vec<Fault> = menu.iter().map(|_| queue.draw(&mut rng)).collect();
        let first: BTreeSet<_> = drawn[..classes.len()]
            .iter()
            .map(|item| item.class())
            .collect();
        assert_eq!(first, classes, "{drawn:?}");
        assert!(menu.iter().all(|fault| drawn.contains(fault)), "{drawn:?}");
        assert!(queue.remaining.is_empty());
    }
}
