//! `join --adopt`: makes a streaming standby a member without copying its data.

use std::net::{SocketAddr, ToSocketAddrs as _};

use cluster_core::base::wal::timeline::parse_switches;
use cluster_proto::v1;

use super::member;
use super::standby::{self, JOIN_UNFINISHED, Standby};
use crate::client::Client;
use crate::exit::{CliError, ExitKind};
use crate::host::args::HostArgs;
use crate::host::{Existing, Host, Member, config_path, files, refused};
use crate::installer::init::adopt;
use crate::installer::patroni::{Migration, remote};
use crate::options::Global;
use crate::output::confirm;

const HISTORY: &str = "SELECT pg_read_file(format('pg_wal/%s.history', lpad(upper(to_hex(received_tli)), 8, '0')), \
    0, 1 << 20, true) FROM pg_stat_wal_receiver WHERE status = 'streaming'";
const CLONE_INSTEAD: &str = "To clone the primary instead, stop and disable its service, stop \
                             PostgreSQL, empty the data directory and omit --adopt";

/// Checks that the standby can be taken over, and asks on a terminal unless `is_confirmed`.
pub(super) fn review(
    host: &Host,
    standby: &Standby,
    member: &Member,
    status: &v1::Status,
    is_confirmed: bool,
) -> Result<(), CliError> {
    let (server, primary) = (standby.server()?, primary_address(status)?);
    let bin_dir = adopt::inspect(host, &server, member, standby.patroni())?;
    let path = server.data_dir.display();
    // A standby may stream through another standby, a virtual IP address or a proxy.
    let history = parse_switches(&server.query(&bin_dir, "template1", HISTORY)?);
    let origin = history.and_then(|mut switches| switches.pop()?.cluster);
    let is_direct =
        standby::upstream(&server, &bin_dir)?.is_some_and(|it| is_same(&it.to_string(), primary));
    if !is_direct && origin.as_ref() != Some(&status.cluster_id) {
        return Err(refused(format!(
            "the server in {path} does not stream from the cluster's primary at {primary}, so its \
             WAL cannot be verified; correct its primary_conninfo and reload it. {CLONE_INSTEAD}"
        )));
    }
    let plan = format!(
        "The standby in {path} joins cluster {} with its data, and is restarted once. The service that \
         runs it now is disabled, and its old replication slot is dropped.",
        member.cluster
    );
    if !is_confirmed && confirm::require_terminal(false, "join").is_ok() {
        return confirm::prompt(&plan);
    }
    eprintln!("{plan}");
    Ok(())
}

fn primary_address(status: &v1::Status) -> Result<&str, CliError> {
    let mut members = status.members.iter();
    let primary = members.find(|it| status.primary() == Some(&it.name));
    let address = primary.map(|it| it.addresses().postgres.as_str());
    address.ok_or_else(|| refused("the cluster has no primary; see `clusterctl status` there"))
}

fn is_same(one: &str, other: &str) -> bool {
    let resolve =
        |text: &str| -> Vec<SocketAddr> { text.to_socket_addrs().into_iter().flatten().collect() };
    let others = resolve(other);
    one == other || resolve(one).iter().any(|it| others.contains(it))
}

/// Starts the configured member, with a takeover if its migration is unfinished.
pub(super) async fn start(host: &Host, args: &HostArgs) -> Result<(), CliError> {
    match (standby::is_unfinished()?, Existing::read()?) {
        (true, Some(_)) if args.dry_run => host.step("finish the interrupted migration", || Ok(())),
        (true, Some(existing)) => adopt::begin(host, &existing.config, args).await,
        (false, _) | (_, None) => host.start(),
    }
}

/// Waits for the takeover, enables the services and removes the old slots.
pub(super) async fn finish(global: &Global, host: &Host, client: &Client) -> Result<(), CliError> {
    let existing = Existing::read()?.ok_or_else(|| refused("clusterd.toml has been removed"))?;
    let (name, note) = (&existing.name, existing.config.rollback_note());
    eprintln!("Waiting for the takeover of the standby");
    let unmet = |status: &v1::Status| {
        let awaited = member::unmet(status, name).filter(|_| !note.exists())?;
        // The daemon verifies a standby by seeing it replay new WAL, which an idle primary lacks.
        match primary_address(status).and_then(|to| remote::write_wal(&existing, to)) {
            Ok(()) => Some(awaited),
            Err(error) => Some(format!("{awaited} ({})", error.message)),
        }
    };
    let status = Box::pin(host.wait(client, name, unmet)).await?;
    if note.exists() {
        let text = format!(
            "the takeover failed; correct the cause in {}, and repeat this command",
            note.display()
        );
        return Err(CliError::new(ExitKind::Failed, text));
    }
    adopt::finish()?;
    host.start()?;
    if let Some(migration) = Migration::unfinished()? {
        return Box::pin(migration.finish(global, host, client, &existing)).await;
    }
    let record = config_path(JOIN_UNFINISHED);
    let text = files::read(&record)?.unwrap_or_default();
    // The slot would retain its server's WAL forever.
    if let Some((slot, upstream)) = text.split_once(' ').filter(|(slot, _)| !slot.is_empty()) {
        host.step(&format!("drop the replication slot {slot}"), || Ok(()))?;
        let failure = || {
            remote::drop_slot(&existing, upstream, slot)
                .err()
                .map(|error| error.message)
        };
        if status
            .members
            .iter()
            .any(|it| is_same(upstream, &it.addresses().postgres))
        {
            Box::pin(host.wait(client, name, |_| failure())).await?;
        } else if failure().is_some() {
            eprintln!(
                "clusterctl: warning: could not drop the slot; run SELECT pg_drop_replication_slot('{slot}') on {upstream}"
            );
        }
    }
    files::remove(&record)
}
