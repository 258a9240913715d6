//! The addresses and poolers through which applications connect.

mod announce;
mod apply;
pub mod args;
pub(crate) mod attach;
pub(crate) mod attachment;
mod cluster;
pub mod commands;
mod discovery;
pub mod info;
mod keepalived;
mod logins;
pub(crate) mod query;
mod reset;
mod serve;
mod unsupervised;
