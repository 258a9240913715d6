//! Cluster settings, which are replicated through Raft and can be changed at run time.

pub mod access;
pub(crate) mod apply;
pub mod change;
pub mod descriptor;
mod diff;
pub mod effect;
pub mod hba_rule;
pub mod health;
pub mod key;
pub mod libraries;
pub mod literal;
pub mod obsolete;
pub mod parameters;
pub mod parse;
pub mod patroni;
pub mod pending;
pub mod protection;
pub mod readable;
pub mod recovery;
pub mod revision;
pub mod role;
pub mod secrets;
pub mod switches;
pub mod table;
mod validate;
pub mod value;
pub mod values;
