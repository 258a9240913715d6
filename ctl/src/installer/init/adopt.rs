//! Makes a PostgreSQL cluster on this host the first primary, through the daemon's takeover.

use std::path::{Path, PathBuf};

use cluster_host::pid_file::PidFile;

use super::sandbox;
use crate::client::follow::{Deadline, Progress, follow};
use crate::exit::{CliError, ExitKind};
use crate::host::args::HostArgs;
use crate::host::config::{Candidate, Effective, PRIVATE_SOCKET};
use crate::host::postgres::{absolute, is_same};
use crate::host::server::Server;
use crate::host::{
    Database, Host, Member, Postgres, Secrets, check_port, files, process, refused, systemd,
    unused, usage,
};
use crate::installer::args::Init;
use crate::installer::patroni::remote::{REPLICATION_ROLE, REWIND_ROLE};
use crate::installer::patroni::{Migration, Patroni};
use crate::output::confirm;

/// For the old server's unit. systemd also runs `ExecStop=` when the server exits by itself, and
/// Debian's would then stop the new server or remove its `postmaster.pid`.
const OLD_UNIT: &str =
    "[Service]\nExecStop=\nKillSignal=SIGINT\nRestart=no\nRuntimeDirectoryPreserve=yes\n";
const TAKE_OVER: &str = "[Service]\nEnvironment=CLUSTERD_TAKE_OVER=yes\n";
/// The daemon writes this file in its state directory just before it stops the old server.
const WAY_BACK: &str = "taken-over/way-back.txt";
const NEEDS_HINTS: &str = "SELECT NOT (current_setting('data_checksums')::bool \
                           OR current_setting('wal_log_hints')::bool)";
const REACH: &str = "SELECT json_build_array(current_setting('listen_addresses'), \
    current_setting('unix_socket_permissions'), current_setting('unix_socket_group'))";
/// Every cluster has it, whereas `postgres` may have been dropped.
const DATABASE: &str = "template1";

/// The cluster with data on this host, or in `--data-dir`.
pub fn only_server(args: &HostArgs) -> Result<Option<Server>, CliError> {
    let mut found = match &args.data_dir {
        Some(path) => Server::at(&absolute(path)?)?.into_iter().collect(),
        None => Server::all()?,
    };
    found.retain(|server| !unused::is_unused_default(server));
    if found.len() > 1 {
        let paths = found.iter().map(|it| it.data_dir.display().to_string());
        return Err(usage(format!(
            "this host has several PostgreSQL clusters ({}); name one of them, or an empty \
             directory, with --data-dir",
            paths.collect::<Vec<_>>().join(", ")
        )));
    }
    Ok(found.pop())
}

/// The cluster with data that `init` has to deal with, if there is one.
pub fn find(args: &Init) -> Result<Option<Server>, CliError> {
    let Some(server) = only_server(&args.host)? else {
        if args.adopt {
            return Err(refused(
                "found no PostgreSQL cluster with data; name its directory with --data-dir, or \
                 omit --adopt to create a new one",
            ));
        }
        return Ok(None);
    };
    let has = |name: &str| server.data_dir.join(name).exists();
    let path = server.data_dir.display();
    require_no_patroni(&server)?;
    if has("standby.signal") || has("recovery.signal") {
        return Err(refused(format!(
            "{path} is a standby or in recovery; run `clusterctl init --adopt` on the primary's \
             host, and then `clusterctl join --adopt` here"
        )));
    }
    Ok(Some(server))
}

/// Refuses a server that a stopped Patroni could start again.
pub fn require_no_patroni(server: &Server) -> Result<(), CliError> {
    let path = server.data_dir.display();
    if server.data_dir.join("patroni.dynamic.json").exists() {
        return Err(refused(format!(
            "Patroni has managed {path}, but no systemd service runs it now. Start that service, or \
             if Patroni is gone for good, remove patroni.dynamic.json from the directory"
        )));
    }
    Ok(())
}

/// Obtains the operator's consent to change `server`.
fn confirm_adoption(server: &Server, args: &Init, yes: bool, plan: &str) -> Result<(), CliError> {
    let has_terminal = confirm::require_terminal(false, "init").is_ok();
    if has_terminal && !yes {
        return confirm::prompt(plan);
    }
    if args.adopt {
        eprintln!("{plan}");
        return Ok(());
    }
    Err(refused(format!(
        "{} holds a PostgreSQL cluster that may have data. Pass --adopt to make it the first \
         primary (--dry-run shows the steps), or --data-dir with an empty directory",
        server.data_dir.display()
    )))
}

/// Describes `server` as a member's database. A stopped server is started, because only a running
/// one can be inspected. Returns `None` if a dry run cannot continue for that reason.
pub async fn describe(
    host: &Host,
    server: &Server,
    args: &Init,
    yes: bool,
) -> Result<Option<Database>, CliError> {
    let postgres = Postgres::find(&arguments(server, &args.host)?, Some(server.major))?;
    if server.postmaster()?.is_none() {
        let what = format!("start the server in {}", server.data_dir.display());
        if !args.host.dry_run {
            let plan = format!("To adopt an existing database, init must first {what}.");
            confirm_adoption(server, args, yes, &plan)?;
        }
        host.step(&what, || server.restart(&postgres.bin_dir))?;
        if args.host.dry_run {
            eprintln!("Start it yourself and repeat the dry run to see the takeover report.");
            return Ok(None);
        }
    }
    let postmaster = wait_until_ready(server, &args.host).await?;
    let mut keys = unused_roles(server, &postgres.bin_dir);
    keys.extend(local_keys(server, &postmaster)?);
    Ok(Some(Database {
        postgres,
        port: postmaster.port,
        hba: Vec::new(),
        keys,
    }))
}

/// The keys of `[postgres]` that keep a server's user and socket.
pub fn local_keys(server: &Server, postmaster: &PidFile) -> Result<toml::Table, CliError> {
    let mut keys = toml::Table::new();
    let owner = server.owner()?;
    keys.insert("os_user".into(), owner.as_str().into());
    keys.insert("superuser".into(), owner.as_str().into());
    if let Some(directory) = postmaster
        .socket_dir
        .as_ref()
        .filter(|path| path.is_absolute())
    {
        keys.insert("socket_dir".into(), directory.display().to_string().into());
    } else {
        keys.insert("socket_mode".into(), PRIVATE_SOCKET.into());
    }
    Ok(keys)
}

/// Keeps the server's listen addresses and the access to its socket. Only the address at which the
/// other members reach it is added.
pub fn keep_reach(server: &Server, member: &mut Member) -> Result<(), CliError> {
    let address = member.own_host()?;
    let Some(database) = &mut member.database else {
        return Ok(());
    };
    // The takeover report explains a failed login, and refuses to widen access.
    let Ok(row) = server.query(&database.postgres.bin_dir, DATABASE, REACH) else {
        return Ok(());
    };
    let [listen, mode, group]: [String; 3] =
        serde_json::from_str(&row).map_err(CliError::unexpected)?;
    let mut hosts: Vec<&str> = listen
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .collect();
    let wildcard = if address.contains(':') {
        "::"
    } else {
        "0.0.0.0"
    };
    if !hosts
        .iter()
        .any(|it| ["*", wildcard, &address].contains(it))
    {
        hosts.push(&address);
    }
    let keys = &mut database.keys;
    keys.extend((hosts != ["*"]).then(|| ("listen".to_owned(), hosts.into())));
    let is_private = keys.get("socket_mode") == Some(&PRIVATE_SOCKET.into());
    keys.extend((mode != "0777" && !is_private).then(|| ("socket_mode".to_owned(), mode.into())));
    keys.extend((!group.is_empty()).then(|| ("socket_group".to_owned(), group.into())));
    Ok(())
}

/// Other names for the members' roles, where the default ones exist. The members set the passwords and
/// the access rules of their roles, which would lock out a standby or a backup tool.
fn unused_roles(server: &Server, bin_dir: &Path) -> toml::Table {
    let mut keys = toml::Table::new();
    // The takeover report explains a failed login, which a drop-in may correct.
    let existing = server
        .query(bin_dir, DATABASE, "SELECT rolname FROM pg_roles")
        .ok();
    let exists = |name: &str| {
        existing
            .iter()
            .flat_map(|it| it.lines())
            .any(|it| it == name)
    };
    for (key, default, other) in [
        ("replication_user", "replicator", REPLICATION_ROLE),
        ("rewind_user", "rewinder", REWIND_ROLE),
    ] {
        if existing.is_none() || exists(default) {
            let mut names = std::iter::once(other.to_owned())
                .chain((2..u32::MAX).map(|number| format!("{other}_{number}")));
            keys.extend(
                names
                    .find(|name| !exists(name))
                    .map(|name| (key.to_owned(), name.into())),
            );
        }
    }
    keys
}

/// Completes the operator's flags with the server's directory and the binaries that it is running.
pub fn arguments(server: &Server, args: &HostArgs) -> Result<HostArgs, CliError> {
    let postmaster = server.postmaster()?;
    let running = postmaster.and_then(|file| cluster_host::process::bin_dir(file.pid));
    Ok(HostArgs {
        bin_dir: args.bin_dir.clone().or(running),
        data_dir: Some(server.data_dir.clone()),
        ..args.clone()
    })
}

/// Debian's unit reports success even if the server fails or is still in recovery.
async fn wait_until_ready(server: &Server, args: &HostArgs) -> Result<PidFile, CliError> {
    let path = server.data_dir.display();
    let poll = async || match server.postmaster()? {
        Some(postmaster) if postmaster.is_ready() => Ok(Progress::Done(postmaster)),
        Some(_) => Ok(Progress::Waiting("it is starting".to_owned())),
        None => {
            let text = format!("the server in {path} did not start; see its log");
            Err(CliError::new(ExitKind::Failed, text))
        }
    };
    follow(Deadline::after(args.timeout), poll, |last| {
        format!("the server in {path} does not accept connections yet: {last}")
    })
    .await
}

/// Shows the daemon's takeover report, and fails if it has a blocking problem. Returns the
/// directory of the binaries.
pub fn inspect(
    host: &Host,
    server: &Server,
    member: &Member,
    patroni: Option<&Patroni>,
) -> Result<PathBuf, CliError> {
    let config = host.check_except_data(member)?;
    if patroni.is_none() {
        check_port(&config.listen.http)?;
    }
    let postgres = config.postgres.as_ref();
    let Some(postgres) = postgres.filter(|it| is_same(&it.data_dir, &server.data_dir)) else {
        return Err(usage(
            "a drop-in sets another postgres.data_dir; pass that directory with --data-dir",
        ));
    };
    let candidate = Candidate::new(member, &Secrets::generate())?;
    let flags = ["--take-over", "--dry-run", "--assume-prepared"];
    let report = process::finish(candidate.daemon()?.args(flags))?;
    eprintln!("{}{}", report.stdout, report.stderr);
    if !report.is_success {
        return Err(refused(format!(
            "the server in {} cannot be adopted until the problems above are fixed; settings for \
             clusterd go in /etc/clusterd/clusterd.toml.d/",
            server.data_dir.display()
        )));
    }
    if let Some(patroni) = patroni {
        eprint!("{}", patroni.notes());
    }
    sandbox::review(server, &postgres.bin_dir)?;
    Ok(postgres.bin_dir.clone())
}

/// Inspects the first primary, and asks for confirmation unless this is a dry run.
pub fn review(
    host: &Host,
    server: &Server,
    member: &Member,
    patroni: Option<&Patroni>,
    args: &Init,
    yes: bool,
) -> Result<(), CliError> {
    let bin_dir = inspect(host, server, member, patroni)?;
    let needs_hints = needs_hints(server, &bin_dir)?;
    if needs_hints && patroni.is_some() {
        return Err(refused(
            "pg_rewind needs wal_log_hints; run `patronictl edit-config --pg wal_log_hints=on` and \
             restart the members",
        ));
    }
    let restarts = if needs_hints {
        "It is restarted twice, first to enable wal_log_hints"
    } else {
        "It is restarted once"
    };
    let mut plan = format!(
        "The server in {} becomes the primary of cluster {}, and its own service is disabled.\n\
         {restarts}. ",
        server.data_dir.display(),
        member.cluster
    );
    plan += match patroni {
        Some(_) => {
            "Patroni is paused on all hosts, and must not be resumed. Its standbys keep \
             streaming, but until they have joined, replication is asynchronous and there is no \
             failover."
        }
        None => {
            "It keeps its listen addresses, and also listens on the address for the other members."
        }
    };
    if server.debian.is_some() {
        plan += "\nDebian's tools no longer list the cluster, so that they cannot delete its data. \
                 Their option --cluster and their backup timers stop working for it.";
    }
    if args.host.dry_run {
        eprintln!("{plan}");
        return Ok(());
    }
    confirm_adoption(server, args, yes, &plan)
}

/// `pg_rewind` needs checksums or `wal_log_hints`, and Debian enables neither before version 18.
fn needs_hints(server: &Server, bin_dir: &Path) -> Result<bool, CliError> {
    Ok(server.query(bin_dir, DATABASE, NEEDS_HINTS)? == "t")
}

/// Prepares the old server and starts the daemon, which takes it over. The units are not enabled
/// yet: after a reboot, the daemon would adopt the stopped server without importing its settings.
pub async fn begin(host: &Host, config: &Effective, args: &HostArgs) -> Result<(), CliError> {
    let is_rolled_back = config.rollback_note().exists();
    if systemd::is_active(systemd::DAEMON)? && !is_rolled_back {
        return Ok(());
    }
    let postgres = config.postgres.as_ref();
    let postgres = postgres.ok_or_else(|| usage("a witness cannot adopt a server"))?;
    let (bin_dir, path) = (&postgres.bin_dir, postgres.data_dir.display());
    let server = Server::require(&postgres.data_dir, postgres.superuser.as_deref())?;
    if let Some(migration) = Migration::unfinished()? {
        migration.stop_patroni(host, &server).await?;
    }
    if is_rolled_back {
        prepare_retry(host, config, &server, bin_dir)?;
    }
    if !config.state_dir.join(WAY_BACK).exists() {
        if server.postmaster()?.is_none() {
            let what = format!("start the server in {path}");
            host.step(&what, || server.restart(bin_dir))?;
        }
        wait_until_ready(&server, args).await?;
        // The takeover of a standby sets it, and cannot verify a standby that has just restarted.
        if !config.join_only && needs_hints(&server, bin_dir)? {
            host.step("enable wal_log_hints and restart the server", || {
                server.query(bin_dir, DATABASE, "ALTER SYSTEM SET wal_log_hints = on")?;
                server.restart(bin_dir)
            })?;
            wait_until_ready(&server, args).await?;
        }
        sandbox::open(host, &server, bin_dir)?;
    }
    host.install_services(config)?;
    let is_running = server.postmaster()?.is_some();
    let old_unit = server.unit()?;
    host.step("disable the old server's service", || {
        if let Some(unit) = &old_unit {
            files::write(&systemd::runtime_drop_in(unit), OLD_UNIT, 0o644)?;
        }
        server.disable_autostart()
    })?;
    host.step("start the takeover", || {
        // The daemon refuses to take over a stopped server, and continues with it otherwise.
        let text = if is_running { TAKE_OVER } else { "" };
        systemd::install_drop_in(&systemd::runtime_drop_in(systemd::DAEMON), text)?;
        systemd::systemctl(&["start", systemd::GUARD, systemd::DAEMON]).map(drop)
    })
}

/// Returns to the state before a takeover that the daemon rolled back. The daemon refuses to take
/// over a server in its own unit, because systemd restarts that unit.
fn prepare_retry(
    host: &Host,
    config: &Effective,
    server: &Server,
    bin_dir: &Path,
) -> Result<(), CliError> {
    if let Some(postmaster) = server.postmaster()? {
        let groups = format!("/proc/{}/cgroup", postmaster.pid);
        let groups = files::read(Path::new(&groups))?.unwrap_or_default();
        if groups.contains(&format!("/{}", systemd::DAEMON)) {
            let what = "restart the server outside clusterd's unit";
            host.step(what, || server.restart(bin_dir))?;
        }
    }
    host.step("stop clusterd, which rolled back the last takeover", || {
        systemd::systemctl(&["stop", systemd::DAEMON])?;
        files::remove(&config.state_dir.join(WAY_BACK))?;
        files::remove(&config.rollback_note())
    })
}

/// Removes the drop-ins of [`begin`].
pub fn finish() -> Result<(), CliError> {
    for directory in files::list(Path::new("/run/systemd/system"))? {
        let name = directory.file_name().and_then(|name| name.to_str());
        if let Some(unit) = name.and_then(|name| name.strip_suffix(".d")) {
            files::remove(&systemd::runtime_drop_in(unit))?;
        }
    }
    systemd::systemctl(&["daemon-reload"]).map(drop)
}
