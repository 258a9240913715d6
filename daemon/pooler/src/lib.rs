//! Keeps one PgBouncer pointed at the primary, and pauses it while there is none.
//!
//! The same two loops run on database hosts and on application hosts. [`route::follow`] decides from
//! the cluster's state and the primary's instructions, and [`driver::Driver`] carries that out.

// Unauthenticated clients choose some of what this crate reads.
#![cfg_attr(
    not(test),
    warn(clippy::indexing_slicing, clippy::string_slice, clippy::expect_used)
)]

pub mod config;
pub mod console;
pub mod driver;
mod logins;
pub mod pools;
mod resolver;
pub mod route;
pub mod services;

use tokio::sync::watch;

/// Replaces a channel's value, and wakes its receivers only if that is a change.
pub fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| {
        let is_changed = *current != value;
        *current = value;
        is_changed
    });
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;
