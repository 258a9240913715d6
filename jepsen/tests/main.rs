//! Chaos runs, and host and site campaigns.

mod backlog_campaign;
mod host_campaign;
mod short_campaign;
mod site_campaign;
