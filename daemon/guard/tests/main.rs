//! Tests of the real guard with real PostgreSQL servers.

mod fencing;
mod hazards;
mod orders;
mod privileges;
mod support;
mod suspension;
