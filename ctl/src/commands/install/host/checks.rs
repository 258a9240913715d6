//! Checks that a new member can run on this host, before anything is changed.

use std::net::TcpListener;
use std::path::Path;

use super::config::{Effective, PostgresTable};
use super::postgres::is_same;
use super::server::Server;
use super::unused::is_unused_default;
use super::{files, refused, systemd};
use crate::exit::CliError;

/// Checks the state directory, the daemon's ports, and what the units may access.
pub fn check_host(config: &Effective, binary_dir: &Path) -> Result<(), CliError> {
    if config.has_started() {
        return Err(refused(format!(
            "{} holds the state of an earlier member; restore that member's clusterd.toml, or \
             stop clusterd and move the directory away",
            config.state_dir.display()
        )));
    }
    check_port(&config.listen.grpc)?;
    let Some(postgres) = &config.postgres else {
        return Ok(());
    };
    let (user, data_dir) = (postgres.user(), &postgres.data_dir);
    systemd::check_binaries(binary_dir, Some(user))?;
    if let Some(problem) = systemd::read_problem(&postgres.bin_dir) {
        return Err(refused(format!("{problem}; install PostgreSQL elsewhere")));
    }
    if !systemd::permits(user, "-x", &postgres.bin_dir.join("postgres"))? {
        return Err(refused(format!(
            "user {user} cannot execute the binaries in {}; correct the permissions, or pass \
             --bin-dir",
            postgres.bin_dir.display()
        )));
    }
    if let Some(problem) = systemd::write_problem(data_dir) {
        return Err(refused(format!(
            "{problem}; use a data directory below /var or /srv"
        )));
    }
    if let Some(parent) = data_dir.parent().filter(|parent| parent.exists())
        && !data_dir.exists()
        && !systemd::permits(user, "-w", parent)?
    {
        return Err(refused(format!(
            "user {user} cannot create {0}, because clones are written next to it; use a \
             subdirectory, such as --data-dir {0}/main",
            data_dir.display()
        )));
    }
    Ok(())
}

/// Returns the unused clusters, after checking that the data directory and the port are free
/// without them.
pub fn unused_clusters(postgres: Option<&PostgresTable>) -> Result<Vec<Server>, CliError> {
    let clusters = Server::debian_clusters()?.into_iter();
    let (mut unused, used): (Vec<Server>, Vec<Server>) = clusters.partition(is_unused_default);
    let Some(postgres) = postgres else {
        return Ok(unused);
    };
    let has_port = |server: &Server| server.port() == Some(postgres.port);
    let is_vacated = |server: &Server| is_same(&server.data_dir, &postgres.data_dir);
    // Only an operator creates the others, so they stay unless they are in the way.
    let others = Server::all()?.into_iter().filter(|it| it.debian.is_none());
    unused.extend(others.filter(|it| (is_vacated(it) || has_port(it)) && is_unused_default(it)));
    for server in &used {
        let Some(cluster) = &server.debian else {
            continue;
        };
        let name = format!("{} {}", server.major, cluster.name);
        if is_same(&server.data_dir, &postgres.data_dir) {
            return Err(refused(format!(
                "Debian's cluster `{name}` in {} may hold data. To keep the data, run `clusterctl \
                 init --adopt` here and join the other hosts to this one. To delete it, run \
                 `pg_dropcluster --stop {name}` and repeat this command",
                server.data_dir.display()
            )));
        }
        if has_port(server) && cluster.starts_at_boot() {
            return Err(refused(format!(
                "Debian's cluster `{name}` also uses port {}. Run `pg_ctlcluster {name} stop` and \
                 `echo manual > {}/start.conf`, or change its port",
                postgres.port,
                cluster.config_dir.display()
            )));
        }
    }
    if !unused.iter().any(is_vacated) && !files::is_empty(&postgres.data_dir)? {
        return Err(refused(format!(
            "{} is not empty. Stop any server in it and move it away, or choose another \
             --data-dir. To keep a database in it, run `clusterctl init --adopt` here and join \
             the other hosts to this one",
            postgres.data_dir.display()
        )));
    }
    if !unused.iter().any(has_port) {
        check_port(&format!("0.0.0.0:{}", postgres.port))?;
    }
    Ok(unused)
}

/// Checks that nothing listens on `address`.
pub fn check_port(address: &str) -> Result<(), CliError> {
    TcpListener::bind(address).map(drop).map_err(|error| {
        refused(format!(
            "cannot listen on {address}: {error}; `ss -ltnp` shows which process uses the port"
        ))
    })
}
