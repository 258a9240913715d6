//! Tests the logins of an application host through a pooler.

use std::fs::Permissions;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_host::Secret;
use cluster_pooler::config::{MAIN_FILE, PoolerConfig};
use cluster_pooler::console::{self, Console};
use cluster_proto::v1;
use clusterd_guard::privileges::Account;

use super::attachment::Login;
use crate::client::follow::Deadline;
use crate::client::{Admin, Client};
use crate::exit::CliError;
use crate::host::{files, process, refused};

const START_TIMEOUT: Duration = Duration::from_secs(20);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(6);
/// The service rereads its options every second.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Tests the logins through a temporary pooler. The running one would accept any new password, because
/// it already has server connections, and would then lock the application out.
pub(super) async fn rehearse(
    client: &Client,
    config: PoolerConfig,
    logins: &[Login],
    owner: &Account,
) -> Result<(), CliError> {
    let role = "primary".to_owned();
    let dsn = client.read(v1::DsnRequest { role }, Admin::get_dsn);
    let servers = Box::pin(dsn).await?.servers;
    let primary = servers.first().and_then(|it| it.parse::<Address>().ok());
    let primary = primary.ok_or_else(|| refused("the cluster has no primary"))?;
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.local_addr());
    let port = free.map_err(CliError::unexpected)?.port();
    let scratch = files::scratch_directory()?;
    let opened = std::fs::set_permissions(scratch.path(), Permissions::from_mode(0o711));
    opened.map_err(|cause| files::error("open", scratch.path(), cause))?;
    let directory = scratch.path().join("pooler");
    let generated = PoolerConfig { port, ..config }.files(&directory, (&primary, &[]), None, 0);
    for (name, text) in generated.unwrap_or_default() {
        files::write_state(&directory, name, &text, owner)?;
    }
    let mut command = tokio::process::Command::from(process::command_as(&owner.name, "pgbouncer")?);
    command.arg(directory.join(MAIN_FILE)).stderr(Stdio::null());
    let _pooler = command
        .kill_on_drop(true)
        .spawn()
        .map_err(CliError::unexpected)?;
    let address = Address::new("127.0.0.1", port).map_err(CliError::unexpected)?;
    for login in logins {
        Box::pin(verify(&address, login)).await.map_err(|cause| {
            refused(format!(
                "{cause}. Check the password, and that the cluster's hba rules admit this host. Nothing was changed"
            ))
        })?;
    }
    Ok(())
}

/// Runs a query as the role. Without a database in the file, it tries `postgres` and the role's own.
pub(super) async fn verify(address: &Address, login: &Login) -> Result<(), String> {
    let console = Console::over_tcp(address, &login.role, Some(&Secret::new(&login.password)));
    let databases = login
        .database
        .as_deref()
        .map_or_else(|| vec!["postgres", &login.role], |name| vec![name]);
    let (started, reloaded) = (
        Deadline::after(START_TIMEOUT),
        Deadline::after(RELOAD_TIMEOUT),
    );
    loop {
        let mut failure = None;
        for database in &databases {
            let console = console.clone().with_login(&login.role, database);
            match console
                .run(LOGIN_TIMEOUT, async |session| {
                    session.rows("SELECT 1").await
                })
                .await
            {
                Ok(_) => return Ok(()),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let is_refused = matches!(&failure, Some(console::Error::Console(error)) if error.as_db_error().is_some());
        let deadline = if is_refused { reloaded } else { started };
        if !deadline.pause().await {
            let cause = failure.map(|it| it.to_string()).unwrap_or_default();
            return Err(format!("{} could not log in: {cause}", login.role));
        }
    }
}
