//! Chaos runs and site campaigns.

mod short_campaign;
mod site_campaign;
