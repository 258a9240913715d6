//! Checks that a new member can run on this host, before anything is changed.

use std::net::TcpListener;
use std::path::Path;

use super::config::Effective;
use super::{refused, systemd};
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

/// Checks that nothing listens on `address`.
pub fn check_port(address: &str) -> Result<(), CliError> {
    TcpListener::bind(address).map(drop).map_err(|error| {
        refused(format!(
            "cannot listen on {address}: {error}; `ss -ltnp` shows which process uses the port"
        ))
    })
}
