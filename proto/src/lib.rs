//! Generated gRPC types and services of Matriarch.
//!
//! The meaning of each field is documented in the `.proto` files. The daemon uses these types only
//! in its API, peer and Raft transport modules, and never stores them. Messages that operators see
//! implement `Serialize`; see [`json`].

mod accessors;
pub mod json;

/// Version 1 of the protocol.
pub mod v1 {
    #![allow(missing_docs, clippy::all)]
    tonic::include_proto!("clusterd.v1");
}

/// The descriptors of all `.proto` files, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/clusterd.v1.bin"));
