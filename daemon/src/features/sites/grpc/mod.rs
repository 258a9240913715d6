//! The gRPC services for sites.

pub(crate) mod handoffs;
pub(crate) mod site_roles;
pub(crate) mod sites;
