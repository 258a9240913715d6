//! Makes a standby that has its former configuration again stream from its former upstream.

use std::fmt::Write as _;
use std::time::Duration;

use super::plan::Plan;
use super::server::{base_backup_command, server};
use crate::client::follow::{Deadline, Progress, follow};
use crate::exit::CliError;
use crate::host::process;

/// The upstream may be restarting, because it is leaving the cluster too.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// A standby that neither streams nor replays for this long needs the operator.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const DUPLICATE_OBJECT: &str = "42710";
/// The connection string of the WAL receiver. `primary_conninfo` can be a URI.
const CONNINFO: &str = "SELECT it || CASE \
    WHEN it !~ '^postgres(ql)?://' THEN ' dbname=replication replication=true' \
    WHEN strpos(it, '?') > 0 THEN '&dbname=replication&replication=true' \
    ELSE '?dbname=replication&replication=true' END \
    FROM current_setting('primary_conninfo') it WHERE it <> ''";
/// The status is `streaming` even before the upstream has accepted the request for WAL. A delayed
/// standby does not connect until it has replayed its local WAL.
const IS_STREAMING: &str = "SELECT current_setting('recovery_min_apply_delay') <> '0' OR EXISTS \
    (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming' AND latest_end_lsn IS NOT NULL)";

/// Creates the standby's slot, which `join --adopt` dropped, and waits until WAL arrives.
pub async fn resume(plan: &mut Plan, timeout: Duration) -> Result<(), CliError> {
    let Some(database) = &plan.database else {
        return Ok(());
    };
    let (server, bin_dir) = (server(database)?, database.bin_dir.clone());
    let query = |sql: &str| server.query(&bin_dir, "template1", sql);
    let (conninfo, slot) = (query(CONNINFO)?, query("SHOW primary_slot_name")?);
    if let Some(unused) = plan.slot.as_ref().filter(|created| **created != slot) {
        eprintln!(
            "clusterctl: warning: this standby no longer uses the slot of an earlier attempt; drop \
             the slot {unused} on its upstream, because it retains WAL"
        );
    }
    if conninfo.is_empty() {
        return Ok(());
    }
    eprintln!("- wait until the standby streams");
    let command = match slot.as_str() {
        "" => "IDENTIFY_SYSTEM".to_owned(),
        slot => format!("CREATE_REPLICATION_SLOT \"{slot}\" PHYSICAL RESERVE_WAL"),
    };
    let unfinished = |last: &str| {
        format!(
            "PostgreSQL runs, but does not replicate ({last}); start its upstream server or correct \
             primary_conninfo and reload, and repeat this command"
        )
    };
    let connect = async || {
        let mut psql = server.psql(&bin_dir, "template1")?;
        // The string can contain a password, so it must not be an argument.
        psql.env("UPSTREAM", &conninfo)
            .current_dir(&database.data_dir)
            .args(["-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=sqlstate"])
            .args(["-c", r"\connect -reuse-previous=off `printenv UPSTREAM`"]);
        let finished = process::finish(psql.args(["-c", &command]))?;
        let cause = finished.stderr.trim();
        Ok(
            if finished.is_success || cause.ends_with(DUPLICATE_OBJECT) {
                Progress::Done(())
            } else {
                Progress::Waiting(format!("{command}: {cause}"))
            },
        )
    };
    let deadline = Deadline::after(timeout.min(CONNECT_TIMEOUT));
    follow(deadline, connect, unfinished).await?;
    let slot = Some(slot).filter(|it| !it.is_empty());
    if slot.is_some() {
        plan.slot.clone_from(&slot);
        plan.advance(plan.stage)?;
    }
    wait_for_wal(&query, slot.as_deref(), timeout).await
}

/// Waits while the standby replays older WAL, and then until it streams.
async fn wait_for_wal(
    query: &impl Fn(&str) -> Result<String, CliError>,
    slot: Option<&str>,
    timeout: Duration,
) -> Result<(), CliError> {
    let unfinished = |last: &str| {
        let mut text = format!(
            "PostgreSQL runs, but does not replicate ({last}); correct the cause in its log, and \
             repeat this command. If the upstream has removed the WAL that the standby needs, \
             first stop the standby and replace its data with `{}`",
            base_backup_command(slot)
        );
        if let Some(slot) = slot {
            let _ = write!(
                text,
                ". If you give up the standby, drop the slot {slot} on the upstream, because it \
                 retains WAL"
            );
        }
        text
    };
    let deadline = Deadline::after(timeout);
    let mut replayed = None;
    loop {
        let poll = async || {
            if query(IS_STREAMING)? == "t" {
                return Ok(Progress::Done(None));
            }
            let position = Some(query("SELECT pg_last_wal_replay_lsn()")?);
            Ok(if position == replayed || deadline.remaining().is_zero() {
                Progress::Waiting("no WAL has arrived".to_owned())
            } else {
                Progress::Done(position)
            })
        };
        let patience = Deadline::after(deadline.remaining().min(STALL_TIMEOUT));
        replayed = follow(patience, poll, unfinished).await?;
        if replayed.is_none() {
            return Ok(());
        }
        deadline.pause().await;
    }
}
