//! `local move`: gives this host's configuration the members' new addresses, and reloads the daemon,
//! which finds the others there and announces its own. No step needs a quorum. A starting
//! daemon runs this command itself if its host has a new address.

mod edit;
mod plan;

use std::io::ErrorKind;
use std::net::{ToSocketAddrs as _, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_host::config_files;
use cluster_proto::v1;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use toml::Value;

use crate::client::config::Published;
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::quorum::best_member;
use crate::client::{Admin, Client};
use crate::exit::{CliError, ExitKind};
use crate::features::membership::args::Move;
use crate::host::{config, process, refused, usage};
use crate::local_daemon::{CONFIG, DaemonConfig};
use crate::options::Global;
use crate::output::Report;
use edit::Document;
use plan::Hosts;

/// Longer than an election. Without a quorum by then, the other hosts have yet to run the command.
const QUORUM_WAIT: Duration = Duration::from_secs(10);

/// Runs `local move`.
pub(super) async fn run(global: &Global, path: Option<&Path>, args: &Move) -> Result<(), CliError> {
    let (path, hosts) = (
        path.unwrap_or(Path::new(CONFIG)),
        plan::parse(&args.members)?,
    );
    let config = read_config(path)?;
    let name = config.text(&["name"]).unwrap_or_default();
    if let Some(host) = hosts.get(name).filter(|_| !args.force) {
        check_assigned(host)?;
    }
    let settings = Box::pin(settings(&config)).await;
    let mut documents = prepare(path, &config, &hosts, &settings)?;
    documents.retain(Document::is_changed);
    for document in &documents {
        if args.dry_run {
            eprintln!("Would write {}", document.path.display());
        } else {
            eprintln!("- write {}", document.path.display());
            document.write()?;
        }
    }
    let (state, text) = if args.dry_run {
        eprintln!("Would reload clusterd");
        ("dry-run", "Nothing was changed".to_owned())
    } else {
        Box::pin(apply(path, &hosts, args.timeout)).await?
    };
    let changed = !documents.is_empty();
    let data = serde_json::json!({ "member": name, "changed": changed, "state": state });
    let cells = [name, &changed.to_string(), state];
    Report::record(
        format!("{text}\n"),
        data,
        ["member", "changed", "state"],
        cells,
    )
    .write(global.output)
}

fn read_config(path: &Path) -> Result<DaemonConfig, CliError> {
    DaemonConfig::read(path).map_err(|error| {
        let path = path.display();
        usage(format!(
            "could not read {path}: {error}; run this command as root on a member"
        ))
    })
}

fn check_assigned(host: &str) -> Result<(), CliError> {
    let mut addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    if addresses.any(|address| UdpSocket::bind(address).is_ok()) {
        return Ok(());
    }
    Err(refused(format!(
        "no interface of this host has the address {host}; assign it first, or pass --force"
    )))
}

/// The files with their new values, in the order in which they must be written. The list of members
/// comes last, because a repeated command takes this host's old address from it.
fn prepare(
    path: &Path,
    config: &DaemonConfig,
    hosts: &Hosts,
    settings: &[v1::SettingsRow],
) -> Result<Vec<Document>, CliError> {
    let name = config.text(&["name"]).unwrap_or_default();
    let before = config.get(&["members"]).and_then(Value::as_array);
    let before = before.ok_or_else(|| usage(format!("{} has no members", path.display())))?;
    let current = Published::read(config.state_dir()).map(|it| it.members);
    let (mut members, current) = (before.clone(), current.unwrap_or_default());
    plan::update_members(&mut members, hosts, &current)?;
    for member in hosts.keys() {
        let recorded = current.iter().find(|it| it.name == *member);
        let old = plan::listed(before, member).map(|it| it.to_string());
        let old = recorded
            .map(|it| it.peer.clone())
            .or(old)
            .unwrap_or_default();
        let new = plan::listed(&members, member).map(|it| it.to_string());
        eprintln!("{member}: {old} -> {}", new.unwrap_or_default());
    }
    let files = config_files::list(path).map_err(CliError::unexpected)?;
    let documents = files.iter().map(|file| Document::read(file));
    let mut documents = documents.collect::<Result<Vec<_>, _>>()?;
    if let (Some(old), Some(new)) = (plan::listed(before, name), hosts.get(name)) {
        for document in &mut documents {
            for key in plan::update_own(&mut document.values, old.host(), new) {
                eprintln!("{key}: {} -> {new}", old.host());
                if key == "postgres.listen" {
                    warn(&format!(
                        "PostgreSQL listens there only after `clusterctl restart {name}`"
                    ));
                }
            }
        }
        // The daemon may have changed the files already.
        let recorded = current.iter().find(|it| it.name == name);
        let left = recorded.and_then(|it| it.peer.parse::<Address>().ok());
        warn_about_access(config, settings, left.as_ref().unwrap_or(&old).host(), new);
    }
    // Users who cannot read the state directory depend on the list in a generated client file.
    let client_file = path.with_file_name("clusterctl.toml");
    let client = Document::read(&client_file).ok();
    let client = client.filter(|it| it.values.contains_key("state_dir") && !current.is_empty());
    let client = client.map(|mut client| {
        let endpoints = current.iter().map(|member| {
            let moved =
                plan::listed(&members, &member.name).filter(|_| hosts.contains_key(&member.name));
            moved.map_or_else(|| member.peer.clone(), |it| it.to_string())
        });
        client
            .values
            .insert("endpoints".to_owned(), endpoints.collect::<Vec<_>>().into());
        client
    });
    if let Some(last) = documents
        .iter()
        .rposition(|it| it.values.contains_key("members"))
    {
        let mut list = documents.remove(last);
        list.values.insert("members".to_owned(), members.into());
        documents.push(list);
    }
    Ok(client.into_iter().chain(documents).collect())
}

fn warn(text: &str) {
    eprintln!("clusterctl: warning: {text}");
}

/// The settings as this host's daemon knows them.
async fn settings(config: &DaemonConfig) -> Vec<v1::SettingsRow> {
    let client = Client::on_socket(&config.socket(), None);
    let read = client.read(v1::GetSettingsRequest {}, Admin::get_settings);
    match Box::pin(read).await {
        Ok(reply) => reply.rows,
        Err(_) => {
            warn("clusterd does not answer, so the access rules in the settings were not checked");
            Vec::new()
        }
    }
}

/// Access rules are never widened without being asked.
fn warn_about_access(config: &DaemonConfig, settings: &[v1::SettingsRow], old: &str, new: &str) {
    let values = |prefix: &str| -> Vec<Value> {
        let rows = settings.iter().filter(|row| row.key.starts_with(prefix));
        rows.map(|row| row.value.replace(',', " ").into()).collect()
    };
    let mut rules = values("hba.");
    let own = config.get(&["postgres", "hba"]).and_then(Value::as_array);
    rules.extend(own.into_iter().flatten().cloned());
    if let Some(network) = plan::network_left(Some(&Value::Array(rules)), old, new) {
        warn(&format!(
            "pg_hba.conf admits {network}, which this host leaves. If clients move too, admit them \
             with `clusterctl settings set \"hba.50=hostssl all all NETWORK scram-sha-256\"`"
        ));
    }
    let shared = values("security.write_allowlist");
    let shared = (!shared.is_empty()).then_some(Value::Array(shared));
    let allowlist = shared
        .as_ref()
        .or(config.get(&["security", "write_allowlist"]));
    if let Some(network) = plan::network_left(allowlist, old, new) {
        warn(&format!(
            "security.write_allowlist has {network} but not {new}, so members refuse changes from \
             this host"
        ));
    }
}

/// Reloads the daemon, and waits until the cluster has its address or cannot have it yet.
async fn apply(
    path: &Path,
    hosts: &Hosts,
    limit: Duration,
) -> Result<(&'static str, String), CliError> {
    let config = read_config(path)?;
    let (name, socket) = (config.text(&["name"]).unwrap_or_default(), config.socket());
    let stream = match UnixStream::connect(&socket) {
        Ok(stream) => stream,
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::ConnectionRefused
            ) =>
        {
            let text = "clusterd is not running; it uses the new addresses when it starts";
            return Ok(("stopped", text.to_owned()));
        }
        Err(error) => return Err(usage(format!("{}: {error}", socket.display()))),
    };
    let daemon = getsockopt(&stream, PeerCredentials).map_err(CliError::unexpected)?;
    drop(stream);
    eprintln!("- reload clusterd");
    let mut reload = config::daemon(path)?;
    process::run(reload.arg("--reload").arg(daemon.pid().to_string()))
        .map_err(|error| CliError::new(ExitKind::Failed, error.message))?;
    let peer = config.peer().map(|it| it.to_string()).unwrap_or_default();
    let (client, patience) = (
        Client::on_socket(&socket, None),
        Deadline::after(QUORUM_WAIT),
    );
    let poll = async || {
        let status = best_member(&client).await?.1;
        if !status.has_quorum() {
            let awaited: Vec<&str> = hosts
                .keys()
                .map(String::as_str)
                .filter(|it| *it != name)
                .collect();
            if !patience.remaining().is_zero() || awaited.is_empty() {
                return Ok(Progress::Waiting("a quorum".to_owned()));
            }
            let text = format!(
                "{name} is ready at {peer}, but there is no quorum yet. Run the same command on {}",
                awaited.join(", ")
            );
            return Ok(Progress::Done(("no-quorum", text)));
        }
        let mut members = status.members.iter();
        let is_recorded = members.any(|it| it.name == name && it.addresses().peer == peer);
        // The next command on this host takes its endpoints from there.
        let published = Published::read(config.state_dir());
        if !is_recorded || published.is_some_and(|it| it.endpoints.first() != Some(&peer)) {
            return Ok(Progress::Waiting(format!("the cluster to record {peer}")));
        }
        warn_about_site(&status);
        Ok(Progress::Done((
            "moved",
            format!("The cluster has {name} at {peer}"),
        )))
    };
    let unfinished =
        |awaited: &str| format!("still waiting for {awaited}; see `clusterctl status`");
    follow(Deadline::after(limit), poll, unfinished).await
}

fn warn_about_site(status: &v1::Status) {
    if let Some(other) = status.site.as_ref().and_then(|site| site.other.as_ref()) {
        eprintln!(
            "{} follows through any member that kept its address. If none did, repeat `clusterctl \
             site pair`",
            other.cluster
        );
    }
}
