//! The gRPC services for the endpoint.

pub mod discovery;
pub mod poolers;
