//! `init`: creates a cluster whose only member is this host, and prints how to add others.

pub(super) mod adopt;
pub(crate) mod clients;
mod sandbox;

use std::fmt::Write as _;

use cluster_core::ClusterName;
use cluster_core::base::address::Address;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::endpoint::dsn::{Dsn, Target};
use cluster_proto::v1::{self, certificates_client::CertificatesClient};
use serde_json::json;

use super::args::Init;
use super::invite;
use super::join_string::Purpose;
use super::patroni::{Migration, Patroni};
use crate::client::Client;
use crate::client::config::read_token;
use crate::exit::{CliError, ExitKind};
use crate::host::config::PostgresTable;
use crate::host::{
    self, Database, Existing, GRPC_PORT, Host, Member, Peer, Postgres, Secrets, config_path, files,
    refused, usage,
};
use crate::options::Global;
use crate::output::Report;
use crate::request::requester;

/// Exists from before `clusterd.toml` is written until the cluster is complete. Without it, a
/// repeated `init` would undo an operator's later choice of TLS mode.
pub(super) const UNFINISHED: &str = "init-unfinished";
/// The content of that file while a server is being adopted.
const ADOPTING: &str = "adopt\n";
/// The start of that file during `init --follow`.
pub(super) const FOLLOWING: &str = "follow ";

/// The start of that file during `init --restore`.
pub(super) const RESTORING: &str = "restore ";

/// Runs `init` without `--follow` or `--restore`.
pub(super) async fn run(global: &Global, args: &Init) -> Result<(), CliError> {
    let hba = clients::rules(&args.allow)?;
    let (host, existing) = open(args)?;
    let is_restoring =
        files::read(&config_path(UNFINISHED))?.is_some_and(|it| it.starts_with(RESTORING));
    if is_restoring && existing.iter().all(|it| !it.config.join_only) {
        return Err(refused(
            "this host has an unfinished restore; repeat `clusterctl init` with --restore",
        ));
    }
    let name = match existing {
        Some(existing) => existing.name,
        None => Box::pin(configure(&host, args, hba, global.yes)).await?,
    };
    let existing = Existing::read()?;
    let unfinished = unfinished(existing.as_ref())?;
    if unfinished
        .as_ref()
        .is_some_and(|it| it.starts_with(FOLLOWING))
    {
        return Err(refused(
            "this host is an unfinished passive site; repeat `clusterctl init` with --follow",
        ));
    }
    let is_adopting = unfinished.as_deref() == Some(ADOPTING);
    if args.host.dry_run {
        if unfinished.is_some() {
            host.step("finish the interrupted installation", || Ok(()))?;
        } else {
            host.start()?;
        }
        let report = dry_run_report(&name, host.changed());
        return host.with_sizing(report).write(global.output);
    }
    let existing = existing.ok_or_else(|| usage("clusterd.toml has been removed"))?;
    if unfinished.is_some() {
        host.mark_changed();
    }
    if is_adopting {
        Box::pin(adopt::begin(&host, &existing.config, &args.host)).await?;
    } else {
        host.start()?;
    }
    eprintln!("Waiting for the primary");
    let client = Box::pin(host.connect()).await?;
    let status = Box::pin(host.wait(&client, &name, awaited_primary)).await?;
    if is_adopting {
        adopt::finish()?;
        host.start()?;
    }
    if unfinished.is_some() {
        Box::pin(require_tls(&host, &client)).await?;
        host.forbid_forming()?;
    }
    if let Some(migration) = Migration::unfinished()? {
        Box::pin(migration.finish(global, &host, &client, &existing)).await?;
    }
    Box::pin(conclude(global, &host, &client, &existing, &status)).await
}

/// Locks the host. Also returns its configuration, if it has one that agrees with the flags.
pub(super) fn open(args: &Init) -> Result<(Host, Option<Existing>), CliError> {
    if let Some(Err(error)) = args.cluster.as_ref().map(|it| it.parse::<ClusterName>()) {
        return Err(usage(format!("--cluster: {error}")));
    }
    let (host, existing) = (Host::open(&args.host)?, Existing::read()?);
    if let Some(existing) = &existing {
        existing.check_flags(&args.host)?;
        let cluster = args.cluster.as_ref();
        if cluster.is_some_and(|cluster| *cluster != existing.cluster) {
            return Err(existing.contradiction("--cluster", &existing.cluster));
        }
    }
    Ok((host, existing))
}

/// The content of [`UNFINISHED`], if this host's configuration is that of an interrupted `init`.
pub(super) fn unfinished(existing: Option<&Existing>) -> Result<Option<String>, CliError> {
    // The file is also left over if `join` ran after an interrupted `init`.
    let applies = existing.is_some_and(|it| !it.config.join_only);
    Ok(files::read(&config_path(UNFINISHED))?.filter(|_| applies))
}

/// Marks the installation as finished, and prints how to add hosts and how to connect.
pub(super) async fn conclude(
    global: &Global,
    host: &Host,
    client: &Client,
    existing: &Existing,
    status: &v1::Status,
) -> Result<(), CliError> {
    host.set_zone(client, &existing.name).await?;
    files::remove(&config_path(UNFINISHED))?;
    let join_string = invite::create(client, invite::DEFAULT_LIFETIME, Purpose::Member);
    let join_string = Box::pin(join_string).await?;
    let report = report(existing, status, &join_string, host.changed());
    host.with_sizing(report).write(global.output)?;
    if let Some(warning) = invite::redundancy_warning(status.members.len()) {
        eprintln!("clusterctl: warning: {warning}");
    }
    Ok(())
}

/// Checks the host and writes the configuration of the first member. Returns its name.
async fn configure(
    host: &Host,
    args: &Init,
    mut hba: Vec<String>,
    yes: bool,
) -> Result<String, CliError> {
    let patroni = Patroni::find(&args.host)?;
    let mut args = args.clone();
    if let Some(patroni) = &patroni {
        args.host = patroni.arguments(&args.host)?;
        args.cluster = args.cluster.or_else(|| patroni.cluster());
    }
    let args = &args;
    let name = host::member_name(&args.host)?;
    let address = host::address(&args.host, None)?;
    let adopted = match &patroni {
        Some(patroni) => Some(patroni.primary()?),
        None => adopt::find(args)?,
    };
    let database = match &adopted {
        // Its own pg_hba.conf is imported, and an `app` role in it must keep its password.
        Some(server) => match adopt::describe(host, server, args, yes).await? {
            Some(database) => database,
            None => return Ok(name),
        },
        None => {
            if hba.is_empty() {
                hba = clients::default_rules(&address)?;
            }
            new_database(Postgres::find(&args.host, None)?)
        }
    };
    let mut member = Member {
        cluster: args.cluster.clone().unwrap_or_else(|| "main".to_owned()),
        name: name.clone(),
        preset: args.preset.clone(),
        members: vec![Peer {
            name: name.clone(),
            peer: host::endpoint(&address, GRPC_PORT),
            is_witness: false,
        }],
        database: Some(database),
        keys: toml::Table::new(),
    };
    if let Some(server) = &adopted {
        adopt::keep_reach(server, &mut member)?;
    }
    if let Some(patroni) = &patroni {
        patroni.configure_first(&mut member)?;
    }
    match &adopted {
        Some(server) => {
            clients::admit(&mut member, &hba, &[])?;
            adopt::review(host, server, &member, patroni.as_ref(), args, yes)?;
        }
        None => {
            host.size_database(&mut member)?;
            clients::admit(&mut member, &hba, &[])?;
            host.check(&member)?;
        }
    }
    let secrets = secrets()?;
    if !args.host.dry_run {
        let text = if adopted.is_some() { ADOPTING } else { "" };
        files::write(&config_path(UNFINISHED), text, 0o644)?;
        Patroni::record(patroni.as_ref())?;
    }
    host.configure(&member, &secrets)?;
    Ok(name)
}

pub(crate) fn new_database(postgres: Postgres) -> Database {
    let mut hba = vec!["local all all peer".to_owned()];
    hba.extend(["127.0.0.1/32", "::1/128"].map(|it| format!("host all all {it} scram-sha-256")));
    let mut keys = toml::Table::new();
    keys.insert("app_database".into(), "app".into());
    keys.insert("app_user".into(), "app".into());
    Database {
        postgres,
        port: 5432,
        hba,
        keys,
    }
}

/// New secrets, except for those that an operator or an interrupted run has already written.
pub(super) fn secrets() -> Result<Secrets, CliError> {
    let mut secrets = Secrets::generate();
    for (name, value) in [
        ("cluster-secret", Some(&mut secrets.cluster_secret)),
        ("admin-token", Some(&mut secrets.admin_token)),
        (
            "replication-password",
            secrets.replication_password.as_mut(),
        ),
        ("rewind-password", secrets.rewind_password.as_mut()),
        ("app-password", secrets.app_password.as_mut()),
    ] {
        let path = config_path(name);
        if let Some(value) = value.filter(|_| path.exists()) {
            *value = read_token(&path).map_err(|_| {
                usage(format!(
                    "{} is empty or unreadable; remove it to have a secret generated",
                    path.display()
                ))
            })?;
        }
    }
    Ok(secrets)
}

pub(super) fn awaited_primary(status: &v1::Status) -> Option<String> {
    let is_serving = status.open_primary().is_some() || status.standby_cluster.is_some();
    if is_serving && !status.is_stale() {
        return None;
    }
    let members = status.members.iter();
    let states: Vec<String> = members
        .map(|member| format!("{}: {}", member.name, member.verdict))
        .collect();
    Some(format!(
        "a primary that accepts writes ({})",
        states.join("; ")
    ))
}

/// The change is refused until the member has installed its certificate, and may be repeated.
pub(super) async fn require_tls(host: &Host, client: &Client) -> Result<(), CliError> {
    eprintln!("- require TLS");
    let mut waiting = host.waiting()?;
    loop {
        let message = v1::SetTlsModeRequest {
            mode: "require".to_owned(),
            by: requester(Some("clusterctl init")),
            dry_run: false,
            allow_plain_text: false,
        };
        let call = CertificatesClient::set_tls_mode;
        let cause = match Box::pin(client.change(None, message, call)).await {
            Ok(reply) if reply.pending.is_empty() => {
                if reply.status.is_some_and(|it| !it.verifies_replication) {
                    eprintln!(
                        "clusterctl: warning: PostgreSQL keeps its own TLS settings, so standbys \
                         do not verify it against the built-in CA, and `hostssl` rules admit clients only \
                         if `ssl` is on; see `clusterctl tls status`"
                    );
                }
                return Ok(());
            }
            Ok(reply) => format!("not installed on {}", reply.pending.join(", ")),
            Err(error) if error.kind == ExitKind::NotAllowed => return Err(error),
            Err(error) => error.message,
        };
        waiting.pause(&format!("TLS ({cause})")).await?;
    }
}

/// The PostgreSQL servers of the cluster, after those of the site that it follows.
pub(super) fn servers(status: &v1::Status) -> Vec<Address> {
    let source = status.standby_cluster.as_ref();
    let mut servers = Vec::new();
    if let Some(RemotePrimary { hosts, port, .. }) = source.and_then(|text| text.parse().ok()) {
        servers.extend(
            hosts
                .iter()
                .filter_map(|host| Address::new(host, port).ok()),
        );
    }
    let members = status.members.iter();
    servers.extend(members.filter_map(|it| it.addresses().postgres.parse::<Address>().ok()));
    servers
}

/// The application's connection string, which finds the primary among `servers`.
pub(super) fn connection_string(servers: &[Address], postgres: Option<&PostgresTable>) -> Dsn {
    let mut dsn = Dsn::new(servers.to_vec(), Target::Primary);
    if let Some(postgres) = postgres
        && let (Some(database), Some(user)) = (&postgres.app_database, &postgres.app_user)
    {
        (dsn.database, dsn.user) = (database.clone(), Some(user.clone()));
    }
    dsn
}

fn report(existing: &Existing, status: &v1::Status, join_string: &str, changed: bool) -> Report {
    let postgres = existing.config.postgres.as_ref();
    let dsn = connection_string(&servers(status), postgres);
    let dsn = dsn.with_tls(status.requires_tls).libpq();
    let password_file = postgres.and_then(|it| it.app_password_file.as_deref());
    let password_file = password_file.map(|path| path.display().to_string());
    let mut human = format!(
        "{} is a member of cluster {}.\n\n\
         To add a host, run `clusterctl join` there within an hour (add --witness for one that only \
         votes), and paste this secret string:\n\n\
         \x20   {join_string}\n\n\
         Applications connect with this string, which changes when a host joins:\n\n\
         \x20   {dsn}\n",
        existing.name, existing.cluster
    );
    if let Some(path) = &password_file {
        let _ = writeln!(human, "\nThe initial password is in {path}.");
    }
    let header = ["member", "changed", "join_string", "dsn"].map(str::to_owned);
    let row = [
        existing.name.clone(),
        changed.to_string(),
        join_string.to_owned(),
        dsn.clone(),
    ];
    Report {
        human,
        data: json!({
            "cluster": existing.cluster,
            "member": existing.name,
            "changed": changed,
            "dry_run": false,
            "join_string": join_string,
            "dsn": dsn,
            "password_file": password_file,
        }),
        rows: vec![header.to_vec(), row.to_vec()],
    }
}

pub(super) fn dry_run_report(member: &str, changed: bool) -> Report {
    Report {
        human: "Dry run; nothing was changed.\n".to_owned(),
        data: json!({ "member": member, "changed": changed, "dry_run": true, "join_string": null }),
        rows: vec![
            vec!["member".to_owned(), "changed".to_owned()],
            vec![member.to_owned(), changed.to_string()],
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use super::clients;

    #[test]
    fn allowed_networks_cannot_add_other_text_to_the_access_rules() {
        let rules = clients::rules(&["10.1.2.3/16".to_owned()]).unwrap();
        assert_eq!(rules, ["hostssl all all 10.1.0.0/16 scram-sha-256"]);
        let error = clients::rules(&["0.0.0.0/0 trust #".to_owned()]).unwrap_err();
        assert_eq!(error.kind, ExitKind::Usage);
    }

    #[test]
    fn connection_string_lists_every_server() {
        let servers: [Address; 2] =
            ["10.0.0.1:5432", "[fd00::2]:5433"].map(|it| it.parse().unwrap());
        let table = "replication_user = 'r'\nrewind_user = 'w'\nbin_dir = '/b'\ndata_dir = '/d'\nport = 1\napp_database = 'a'\napp_user = 'u'";
        let postgres: PostgresTable = toml::from_str(table).unwrap();
        assert_eq!(
            connection_string(&servers, Some(&postgres))
                .libpq()
                .split(" connect_timeout")
                .next()
                .unwrap(),
            "host=10.0.0.1,fd00::2 port=5432,5433 dbname=a user=u target_session_attrs=read-write"
        );
    }
}
