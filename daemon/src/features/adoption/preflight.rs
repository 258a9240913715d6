//! Has PostgreSQL test a configuration before it is used for a takeover or a reload.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;

use anyhow::Context;
use cluster_core::Settings;
use cluster_core::features::settings::precedence::Source;
use cluster_core::features::settings::role::Role;
use cluster_core::features::settings::{access, resolve};
use cluster_postgres::parameters::{StartCheck, unmanaged_auto_conf};
use cluster_postgres::{PostgresOptions, binaries_major};

use super::checks::add_blocker;
use super::{Inspection, inspect_server, own_postgres};
use crate::config::Config;

/// A check whose scratch directory is removed afterwards.
struct TemporaryCheck(StartCheck);

impl TemporaryCheck {
    async fn new(config: &Config, own: &PostgresOptions) -> anyhow::Result<TemporaryCheck> {
        let major = binaries_major(&own.bin_dir, &own.os_user).await?;
        let name = format!("clusterd-check-{:016x}", rand::random::<u64>());
        let scratch = [
            std::env::temp_dir().join(&name),
            config.state_dir.join(&name),
        ]
        .into_iter()
        .find(|path| DirBuilder::new().mode(0o700).create(path).is_ok())
        .context("could not create a temporary directory")?;
        Ok(TemporaryCheck(StartCheck {
            bin_dir: own.bin_dir.clone(),
            major,
            os_user: own.os_user.clone(),
            data_dir: own.data_dir.clone(),
            scratch,
            parameters: BTreeMap::new(),
            auto_conf: String::new(),
        }))
    }

    fn set(&mut self, parameters: &BTreeMap<String, String>) {
        for (name, value) in parameters {
            self.0
                .parameters
                .insert(name.to_ascii_lowercase(), value.clone());
        }
    }
}

impl Drop for TemporaryCheck {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0.scratch);
    }
}

/// What PostgreSQL rejects in `[postgres.parameters]` and, once there is data, in `postgres.hba`.
///
/// # Errors
/// PostgreSQL could not be run.
pub async fn config_problems(config: &Config) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    let Some(own) = &config.postgres else {
        return Ok(problems);
    };
    let mut check = TemporaryCheck::new(config, own).await?;
    check.set(&own.parameters);
    let problem = check.0.value_problem().await?;
    problems.extend(problem.map(|problem| format!("postgres.parameters: {problem}")));
    if own.data_dir.join("global/pg_control").exists() {
        let problem = check.0.hba_problem(&self_contained(&own.hba_lines)).await?;
        problems.extend(problem.map(|problem| format!("postgres.hba: {problem}")));
    }
    Ok(problems)
}

/// Inspects the old server, and adds a blocker for each reason why it would not start under
/// clusterd.
pub(super) async fn inspect(config: &Config, settings: &Settings) -> anyhow::Result<Inspection> {
    let data = &own_postgres(config)?.data_dir;
    if let Some(why) = cluster_backup::restore::incompleteness(data) {
        anyhow::bail!("could not take over {}: {why}", data.display());
    }
    let inspection = inspect_server(config).await?;
    try_start(config, settings, inspection).await
}

/// Adds those blockers to an inspection that has no others.
pub(super) async fn try_start(
    config: &Config,
    settings: &Settings,
    mut inspection: Inspection,
) -> anyhow::Result<Inspection> {
    if !inspection.findings.blockers.is_empty() {
        return Ok(inspection);
    }
    let own = own_postgres(config)?;
    let imported = &inspection.findings.imported;
    let mut check = TemporaryCheck::new(config, own).await?;
    check.0.auto_conf = unmanaged_auto_conf(&own.data_dir)?;
    let mut hba = [self_contained(&own.hba_lines), imported.hba.clone()].concat();
    let mut problems = Vec::new();
    for role in [Role::Standby, Role::Primary] {
        check.0.parameters = imported.parameters.clone();
        for layer in resolve::PARAMETERS.ascending([
            (Source::Cluster, &settings.parameters_of(role)),
            (Source::File, &own.parameters),
            (Source::Member, &settings.parameters_of_member(&config.name)),
        ]) {
            check.set(layer);
        }
        problems.extend(check.0.start_problem().await?);
        hba.extend(
            settings
                .access_of(role, true)
                .into_iter()
                .map(|(_, line)| line),
        );
    }
    problems.dedup();
    problems.extend(check.0.hba_problem(&hba).await?);
    problems.extend(listen_problem(own, inspection.old.port));
    for problem in problems {
        add_blocker(
            &mut inspection.findings.blockers,
            format!("PostgreSQL would not start under clusterd: {problem}"),
            "correct it in this config file or in the old server's configuration",
        );
    }
    Ok(inspection)
}

/// A file that a line refers to would not be found from the scratch directory.
fn self_contained(hba: &[String]) -> Vec<String> {
    hba.iter()
        .filter(|line| !access::refers_to_file(line))
        .cloned()
        .collect()
}

/// PostgreSQL starts if it can listen on at least one address.
fn listen_problem(own: &PostgresOptions, old_port: u16) -> Option<String> {
    let port = if own.port == old_port { 0 } else { own.port };
    let mut problem = None;
    for host in own
        .listen_addresses
        .iter()
        .flat_map(|hosts| hosts.split(','))
        .map(str::trim)
    {
        let address = if host == "*" { "0.0.0.0" } else { host };
        let error = TcpListener::bind((address, port)).err()?;
        problem = Some(format!(
            "could not listen on {host}, port {}: {error}",
            own.port
        ));
    }
    problem
}
