//! Statements that a migrating host runs on the members' servers, with the members' own roles.

use std::process::Command;

use cluster_core::base::address::Address;

use crate::client::config::read_token;
use crate::exit::{CliError, ExitKind};
use crate::host::config::PostgresTable;
use crate::host::{Existing, config_path, process, refused};

/// The members' roles. Patroni's own keep their passwords and access rules.
pub const REPLICATION_ROLE: &str = "clusterd_replicator";
pub const REWIND_ROLE: &str = "clusterd_rewind";
const UNDEFINED_OBJECT: &str = "42704";

/// `psql` for the server at `address`, as `role`, whose password is in the file `secret`.
fn psql(
    existing: &Existing,
    address: &str,
    role: fn(&PostgresTable) -> &str,
    secret: &str,
) -> Result<Command, CliError> {
    let postgres = existing.config.postgres.as_ref();
    let postgres = postgres.ok_or_else(|| refused("a witness has no PostgreSQL"))?;
    let address: Address = address.parse().map_err(CliError::unexpected)?;
    let mut psql = process::command_as(postgres.user(), postgres.bin_dir.join("psql"))?;
    psql.env("PGPASSWORD", read_token(&config_path(secret))?)
        .env("PGCONNECT_TIMEOUT", "10")
        .args(["-XAtqw", "-h", address.host(), "-U", role(postgres)])
        .args(["-p", &address.port().to_string()]);
    Ok(psql)
}

/// Has the primary write a commit record.
pub fn write_wal(existing: &Existing, primary: &str) -> Result<(), CliError> {
    let mut psql = psql(existing, primary, |it| &it.rewind_user, "rewind-password")?;
    process::run(psql.args(["-d", "postgres", "-c", "SELECT pg_catalog.txid_current()"])).map(drop)
}

/// Drops a slot, unless it does not exist. Fails while the slot is in use.
pub fn drop_slot(existing: &Existing, server: &str, slot: &str) -> Result<(), CliError> {
    let mut psql = psql(
        existing,
        server,
        |it| &it.replication_user,
        "replication-password",
    )?;
    psql.args(["-d", "replication=true", "-v", "VERBOSITY=sqlstate", "-c"]);
    let finished = process::finish(psql.arg(format!("DROP_REPLICATION_SLOT \"{slot}\"")))?;
    let cause = finished.stderr.trim();
    if finished.is_success || cause.ends_with(UNDEFINED_OBJECT) {
        return Ok(());
    }
    let text = format!("slot {slot} to be dropped on {server} ({cause})");
    Err(CliError::new(ExitKind::Failed, text))
}
