//! The member loop's actions for planned work.

mod drain;
mod pause;
mod reload;
mod restart;
