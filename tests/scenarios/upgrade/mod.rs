//! In-place upgrades to a new major version of PostgreSQL.

mod major_upgrade;
mod major_upgrade_combinations;
mod major_upgrade_hazards;
