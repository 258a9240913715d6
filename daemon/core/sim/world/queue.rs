//! An event queue, ordered by time and then by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::world::network::Micros;

/// A priority queue whose heap holds only small keys, because it is used for every event.
#[derive(Debug)]
pub struct Queue<T> {
    /// Due time, insertion order and index into `waiting`.
    keys: BinaryHeap<Reverse<(Micros, u32, u32)>>,
    waiting: Vec<Option<T>>,
    free: Vec<u32>,
    order: u32,
}

impl<T> Queue<T> {
    pub fn new() -> Queue<T> {
        Queue {
            keys: BinaryHeap::new(),
            waiting: Vec::new(),
            free: Vec::new(),
            order: 0,
        }
    }

    pub fn push(&mut self, at: Micros, item: T) {
        self.order += 1;
        let index = match self.free.pop() {
            Some(index) => {
                self.waiting[index as usize] = Some(item);
                index
            }
            None => {
                self.waiting.push(Some(item));
                (self.waiting.len() - 1) as u32
            }
        };
        self.keys.push(Reverse((at, self.order, index)));
    }

    /// Removes and returns the next item, if it is due by `end`.
    pub fn pop_until(&mut self, end: Micros) -> Option<(Micros, T)> {
        let Reverse((at, _, index)) = *self.keys.peek()?;
        if at > end {
            return None;
        }
        self.keys.pop();
        self.free.push(index);
        let item = self.waiting[index as usize].take()?;
        Some((at, item))
    }
}
