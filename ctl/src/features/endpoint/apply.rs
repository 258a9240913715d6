//! `endpoint apply`: starts and stops the endpoint's units as root, at the daemon's request.
//! Without systemd, it runs as the daemon's user and manages only PgBouncer.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_pooler::services::{
    self, DIRECTORY, NO_CLAIM, Reply, Request, Vip, claim_file, has_systemd, vip_service,
};
use clusterd_guard::links;
use clusterd_guard::privileges::Account;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use super::{announce, keepalived, reset, unsupervised};
use crate::exit::{CliError, ExitKind};
use crate::host::layout::Layout;
use crate::host::systemd::{self, POOLER, systemctl};
use crate::host::{files, pgbouncer, process, refused};

const LOCK: &str = "/run/clusterd-endpoint.lock";
/// The user that the pooler's unit names.
const DEFAULT_USER: &str = "postgres";
const MAX_REQUEST_BYTES: u64 = 64 * 1024;

/// Reads one request from the socket on stdin, and writes the reply to it.
pub(super) fn run() -> Result<(), CliError> {
    let reply: Reply = handle().map_err(|error| error.message);
    serde_json::to_writer(io::stdout(), &reply).map_err(CliError::unexpected)
}

fn handle() -> Result<(), CliError> {
    let user = match has_systemd() {
        true => std::env::var("CLUSTERD_OS_USER").unwrap_or_else(|_| DEFAULT_USER.to_owned()),
        false => process::own_account()?.name,
    };
    let owner = Account::by_name(&user).map_err(CliError::unexpected)?;
    let caller = getsockopt(&io::stdin(), PeerCredentials).map_err(CliError::unexpected)?;
    if ![0, owner.uid.as_raw()].contains(&caller.uid()) {
        return Err(refused(format!(
            "only root and {user} may control the endpoint"
        )));
    }
    let request = serde_json::from_reader(io::stdin().take(MAX_REQUEST_BYTES));
    let request = request.map_err(CliError::unexpected)?;
    let _lock = match request {
        Request::CheckAddress(_) | Request::Announce(_) | Request::ResetClients { .. } => None,
        // There is no keepalived to stop.
        Request::Addresses(ref wanted) if wanted.is_empty() && !has_systemd() => return Ok(()),
        _ if has_systemd() => Some(lock()?),
        _ => Some(unsupervised::lock()?),
    };
    match request {
        Request::Restart(kind) => start("try-restart", vip_service(kind)),
        Request::CheckAddress(vip) => check_vip(vip),
        Request::Addresses(wanted) => run_addresses(&wanted, &owner),
        Request::Announce(vip) => announce::send(vip).map_err(CliError::unexpected),
        Request::ResetClients { server, clients } => {
            check_network(server.ip())?;
            reset::provoke(server, &clients).map_err(CliError::unexpected)
        }
        Request::Check { port, vip } => {
            check(vip)?;
            // A running pooler is replaced by the next one.
            if !Path::new(DIRECTORY)
                .join(format!(".s.PGSQL.{port}"))
                .exists()
            {
                pgbouncer::check_port(port)?;
            }
            let created = links::create_directory(Path::new(DIRECTORY), 0o700, Some(&owner));
            created.map_err(|cause| files::error("create", Path::new(DIRECTORY), cause))
        }
        Request::Run { port, vip } => {
            start_pooler(port, &user)?;
            match vip {
                Some(vip) => start_vip(AddressKind::Pooler, &vip, &owner),
                None => stop_vip(AddressKind::Pooler),
            }
        }
        Request::Stop => {
            // Clients that await a reply are reset only while this host still has the address.
            match has_systemd() {
                true => stop(POOLER)?,
                false => unsupervised::stop()?,
            }
            stop_vip(AddressKind::Pooler)?;
            // These are in a directory of another user, so that user removes them.
            let mut remove = process::command_as(&user, "find")?;
            process::run(remove.args([DIRECTORY, "-mindepth", "1", "-delete"])).map(drop)
        }
    }
}

/// A request outlives the daemon that sent it, and must not undo that of the next daemon.
fn lock() -> Result<File, CliError> {
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(LOCK);
    file.and_then(|file| file.lock().map(|()| file))
        .map_err(|cause| files::error("lock", Path::new(LOCK), cause))
}

fn run_addresses(wanted: &[(AddressKind, Vip)], owner: &Account) -> Result<(), CliError> {
    let results = AddressKind::DIRECT.map(|kind| match wanted.iter().find(|(of, _)| *of == kind) {
        Some((_, vip)) => start_vip(kind, vip, owner),
        None => stop_vip(kind),
    });
    results.into_iter().collect()
}

fn check(vip: Option<IpAddr>) -> Result<(), CliError> {
    pgbouncer::check_version()?;
    vip.map_or(Ok(()), check_vip)
}

fn check_vip(vip: IpAddr) -> Result<(), CliError> {
    if !has_systemd() {
        return Err(refused(
            "a VIP requires systemd, which this host does not run",
        ));
    }
    if process::finish(process::command("keepalived").arg("--version")).is_err() {
        return Err(refused(format!(
            "a VIP requires keepalived, which is not installed (`{}`)",
            Layout::of_host().install("keepalived")
        )));
    }
    check_network(vip)
}

/// Fails unless this host could be assigned the address.
fn check_network(vip: IpAddr) -> Result<(), CliError> {
    let interfaces = services::interfaces().map_err(CliError::unexpected)?;
    keepalived::interface(&interfaces, vip).map(drop)
}

fn start_pooler(port: u16, user: &str) -> Result<(), CliError> {
    if !has_systemd() {
        return unsupervised::start(port);
    }
    if systemd::is_active(POOLER)? {
        return Ok(());
    }
    check(None)?;
    pgbouncer::retire_unused_service()?;
    // PgBouncer would start even if it could bind only some addresses.
    if systemd::property(POOLER, "MainPID")? == "0" {
        pgbouncer::check_port(port)?;
    }
    if user != DEFAULT_USER {
        systemd::install_drop_in(
            &systemd::runtime_drop_in(POOLER),
            &format!("[Service]\nUser={user}\n"),
        )?;
    }
    start("start", POOLER)
}

fn stop_vip(kind: AddressKind) -> Result<(), CliError> {
    stop(vip_service(kind))?;
    files::remove(&claim_file(kind))
}

fn start_vip(kind: AddressKind, vip: &Vip, owner: &Account) -> Result<(), CliError> {
    let claim = claim_file(kind);
    if !claim.exists() {
        // The pooler's address needs only its check, also with the daemon of an earlier release.
        let initial = match kind {
            AddressKind::Pooler => 0,
            AddressKind::Primary | AddressKind::Read => NO_CLAIM,
        };
        files::write(&claim, &initial.to_string(), 0o644)?;
    }
    std::os::unix::fs::chown(&claim, Some(owner.uid.as_raw()), None)
        .map_err(|cause| files::error("change the owner of", &claim, cause))?;
    check_vip(vip.address)?;
    let interfaces = services::interfaces().map_err(CliError::unexpected)?;
    let clusterctl = systemd::binary_dir()?.join("clusterctl");
    let [config, environment] = keepalived::files(&interfaces, kind, vip, &clusterctl)?;
    let unit = vip_service(kind);
    let [config_file, environment_file] =
        ["conf", "env"].map(|suffix| Path::new("/run").join(unit).with_extension(suffix));
    if files::read(&environment_file)?.as_ref() != Some(&environment) {
        stop(unit)?;
        files::write(&environment_file, &environment, 0o644)?;
    }
    if files::read(&config_file)?.as_ref() == Some(&config) {
        return start("start", unit);
    }
    files::write(&config_file, &config, 0o644)?;
    start("reload-or-restart", unit)
}

fn start(verb: &str, unit: &str) -> Result<(), CliError> {
    systemctl(&[verb, unit]).map(drop).map_err(|error| {
        let cause = match systemd::property(unit, "LoadState").as_deref() {
            Ok("loaded") => systemd::journal_of(&[unit], 4),
            _ => error.message,
        };
        CliError::new(ExitKind::Failed, format!("could not start {unit}: {cause}"))
    })
}

fn stop(unit: &str) -> Result<(), CliError> {
    if has_systemd() && systemd::property(unit, "ActiveState")? != "inactive" {
        // The job would otherwise be queued behind a stop of clusterd, which waits for this request.
        systemctl(&["stop", "--job-mode=ignore-dependencies", unit])?;
        // A pooler is killed if a transaction outlasts its stop, which is no failure.
        process::finish(process::command("systemctl").args(["reset-failed", unit]))?;
    }
    Ok(())
}
