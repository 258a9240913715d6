//! The network API: an HTTP listener for proxies and dashboards, and a gRPC listener for members
//! and operators. Handlers only translate requests and read the local status; they make no decisions.

pub mod access;
pub mod admin;
pub(crate) mod audit;
pub mod error;
pub(crate) mod fields;
mod gate;
pub(crate) mod grpc;
pub(crate) mod grpc_errors;
pub mod handle;
pub(crate) mod headers;
pub mod http;
pub mod limits;
pub mod listener;
mod local_socket;
pub mod metrics;
pub mod options;
pub mod peer;
pub mod raft;
pub(crate) mod reply;
mod routes;
pub(crate) mod scrape;
pub mod server;
