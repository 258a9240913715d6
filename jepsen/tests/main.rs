//! Chaos runs and site campaigns.

mod backlog_campaign;
mod short_campaign;
mod site_campaign;
