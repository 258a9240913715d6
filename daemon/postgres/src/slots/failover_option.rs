//! Sets the `failover` option of a consumer's slot, which only a replication command can do.

use std::time::Duration;

use tokio::time::sleep;

use crate::conf::conninfo::{quote_identifier, quote_value};
use crate::supervisor::ToolExit;
use crate::{Error, Postgres, limits, tool};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Disconnects the consumer only once our command waits for the slot, so never in vain. A session that
/// reads the slot in SQL releases it by itself.
const END_CONSUMER: &str = "\
SELECT pg_terminate_backend(pid) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid \
WHERE slot_name = $1::text::name AND application_name <> 'clusterd' AND EXISTS (\
SELECT FROM pg_stat_activity WHERE application_name = 'clusterd' AND wait_event = 'ReplicationSlotDrop')";

impl Postgres {
    /// Makes the slot's consumer wait for the synchronous standbys. One that streams must reconnect.
    ///
    /// # Errors
    /// The server refused or did not respond.
    pub async fn enable_slot_failover(&self, name: &str, database: &str) -> Result<(), Error> {
        let options = self.options();
        let conninfo = format!(
            "host={} port={} user={} dbname={} replication=database application_name=clusterd",
            quote_value(&options.socket_dir.display().to_string()),
            options.port,
            quote_value(&options.superuser),
            quote_value(database)
        );
        let command = format!(
            "ALTER_REPLICATION_SLOT {} (FAILOVER true)",
            quote_identifier(name)
        );
        let end_consumer = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let ended = self
                    .sessions()
                    .query(limits::STATEMENT, END_CONSUMER, &[&name])
                    .await;
                if let Err(error) = ended {
                    return error;
                }
            }
        };
        let output = tokio::select! {
            output = self.tools().psql(&conninfo, &command) => output?,
            error = end_consumer => return Err(error),
        };
        if output.success {
            return Ok(());
        }
        Err(Error::ToolFailed {
            tool: "psql".to_owned(),
            exit: ToolExit::Code(1),
            output: tool::tail(&output.stderr),
        })
    }
}
