//! Connections to the servers of other members and of other clusters.

use std::sync::Arc;

use crate::conf::conninfo;
use crate::options::Upstream;
use crate::{Binaries, Databases, Error, Owner, PostgresOptions, Tools, tool};

/// Queries other servers with `psql`, which uses the same libpq settings as the real clients.
#[derive(Clone)]
pub struct Remote {
    pub(crate) options: Arc<PostgresOptions>,
    pub(crate) binaries: Binaries,
    pub(crate) owner: Owner,
    pub(crate) databases: Databases,
    pub(crate) tools: Tools,
}

impl Remote {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        owner: Owner,
        databases: &Databases,
        tools: &Tools,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            owner,
            databases: databases.clone(),
            tools: tools.clone(),
        }
    }

    /// Checks the source's system identifier over the same kind of connection that pg_basebackup
    /// uses.
    pub(crate) async fn require_system_identifier(
        &self,
        upstream: &Upstream,
        wanted: u64,
    ) -> Result<(), Error> {
        let output = self
            .run_replication_command(upstream, "IDENTIFY_SYSTEM")
            .await?;
        let first = output.split('|').next().unwrap_or_default();
        match first.trim().parse() {
            Ok(found) if found == wanted => Ok(()),
            Ok(found) => Err(Error::WrongSystemIdentifier { found, wanted }),
            Err(_) => {
                let why = format!(
                    "IDENTIFY_SYSTEM returned no system identifier: {}",
                    output.trim()
                );
                Err(Error::SourceUnreachable { why })
            }
        }
    }

    /// Runs one replication protocol command. Returns the reply's columns, separated by `|`.
    pub(crate) async fn run_replication_command(
        &self,
        upstream: &Upstream,
        command: &str,
    ) -> Result<String, Error> {
        let connection = conninfo::replication_command(&self.options, upstream);
        let output = self.tools.psql(&connection, command).await?;
        if output.success {
            Ok(output.stdout)
        } else {
            Err(Error::source_unreachable(tool::tail(&output.stderr)))
        }
    }
}
