//! The HTTP handlers for sites.

mod handoff;
mod site_roles;
