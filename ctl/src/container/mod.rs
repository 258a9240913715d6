//! `container`: the commands of the container image, which configure a member or a pooler from the
//! environment. docs/guides/containers.md lists the variables.

mod environment;
mod member;
mod scripts;
mod secrets;
mod setup;

use std::path::Path;
use std::time::Duration;

use clap::Subcommand;

use crate::exit::{CliError, usage};
use crate::features::endpoint::args::Attach;
use crate::features::endpoint::attach::{self, Credentials};
use crate::features::endpoint::attachment::Login;
use crate::features::status::args::Probe;
use crate::features::status::probe;
use crate::host::config::Existing;
use crate::installer::join_string::{JoinString, Purpose};
use environment::POOLER_STRING;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Shorter than the timeout of the image's health check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Subcommands of `container`.
#[derive(Clone, Debug, Subcommand)]
pub enum ContainerCommand {
    /// Configure a member from the environment, and run clusterd
    Member,
    /// Run PgBouncer for POSTGRES_USER, and keep it pointed at the primary
    Pooler(Box<Attach>),
    /// Check that this container's PostgreSQL or PgBouncer accepts logins
    Health,
    /// Create POSTGRES_DB and run the init scripts; run by clusterd in a new cluster
    Initialize {
        /// The superuser's connection string
        conninfo: String,
    },
    /// Enable backups and invite the pooler, once the cluster has formed; run by `container member`
    Finish,
}

/// Runs a `container` subcommand.
///
/// # Errors
/// The environment is invalid, or a step fails.
pub async fn run(command: &ContainerCommand) -> Result<(), CliError> {
    let result = match command {
        ContainerCommand::Member => member::run(),
        ContainerCommand::Pooler(args) => Box::pin(pooler(args)).await,
        ContainerCommand::Health => Box::pin(health()).await,
        ContainerCommand::Initialize { conninfo } => scripts::run(conninfo),
        ContainerCommand::Finish => setup::run().await,
    };
    // Container engines reserve the exit codes above 1 of a health check.
    result.map_err(|error| match command {
        ContainerCommand::Health => CliError::unexpected(error.message),
        _ => error,
    })
}

async fn pooler(args: &Attach) -> Result<(), CliError> {
    let mut given = Credentials::read(args)?;
    if given.logins.is_none() {
        given.logins = Some(vec![Login {
            database: Some(environment::database()),
            role: environment::user(),
            password: environment::password()?,
        }]);
    }
    if given.string.is_none() {
        // A member writes this file once the cluster has formed, which has no time limit.
        let is_missing = |path: &String| !Path::new(path).exists();
        if let Some(path) = environment::file_of(POOLER_STRING).filter(is_missing) {
            eprintln!("Waiting for a member to write {path}");
            while is_missing(&path) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        let remedy = Purpose::Application.remedy();
        let text = environment::secret(POOLER_STRING)?
            .ok_or_else(|| usage(format!("{POOLER_STRING} is not set; {remedy}")))?;
        given.string = Some(JoinString::read(&text, Purpose::Application)?);
    }
    Box::pin(attach::run_in_foreground(args, given)).await
}

async fn health() -> Result<(), CliError> {
    let path = match Existing::read()? {
        None => return Box::pin(attach::probe(environment::variable("POSTGRES_DB"))).await,
        Some(member) if member.is_witness => "/liveness",
        Some(_) => "/health",
    };
    let args = Probe {
        path: path.to_owned(),
        address: "localhost:8008".to_owned(),
        timeout: PROBE_TIMEOUT,
    };
    probe::run(&args).await
}
