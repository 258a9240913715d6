//! Recognizes a package's default cluster that nobody has used, and moves it out of a member's way.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use cluster_host::installation;

use super::config::PostgresTable;
use super::layout::Layout;
use super::postgres::is_same;
use super::server::{Server, unit_with_data_dir};
use super::{Host, checks, files, process, refused, systemd};
use crate::exit::CliError;

/// PostgreSQL's `FirstNormalObjectId`. Only initdb assigns lower OIDs.
const FIRST_USER_OID: u32 = 16384;

/// Whether a database, and the catalogs that all databases share, are as initdb left them.
const IS_PRISTINE: &str = "SELECT NOT pg_is_in_recovery() \
  AND (SELECT array_agg(datname::text ORDER BY datname) FROM pg_database) \
    = '{postgres,template0,template1}' \
  AND NOT EXISTS (SELECT FROM pg_authid WHERE oid >= 16384 OR rolpassword IS NOT NULL) \
  AND NOT EXISTS (SELECT FROM pg_tablespace WHERE oid >= 16384) \
  AND NOT EXISTS (SELECT FROM pg_replication_slots) \
  AND NOT EXISTS (SELECT FROM pg_stat_replication) \
  AND NOT EXISTS (SELECT FROM pg_prepared_xacts) \
  AND NOT EXISTS (SELECT FROM pg_subscription) \
  AND NOT EXISTS (SELECT FROM pg_publication) \
  AND NOT EXISTS (SELECT FROM pg_largeobject_metadata) \
  AND NOT EXISTS (SELECT FROM pg_namespace WHERE oid >= 16384) \
  AND NOT EXISTS (SELECT FROM pg_class WHERE oid >= 16384) \
  AND NOT EXISTS (SELECT FROM pg_proc WHERE oid >= 16384) \
  AND NOT EXISTS (SELECT FROM pg_depend WHERE objid >= 16384)";

/// Whether this is a cluster as Debian's package or PGDG's setup script created it. One that cannot
/// be inspected counts as used.
pub fn is_unused_default(server: &Server) -> bool {
    let layout = match &server.debian {
        Some(debian) if debian.name == Layout::Debian.data_name() => Layout::Debian,
        Some(_) => return false,
        None => Layout::RedHat,
    };
    let default = layout.data_dir(server.major);
    if server.data_dir != default {
        return false;
    }
    let own = match default.symlink_metadata() {
        Ok(own) => own,
        // An interrupted run has already moved it.
        Err(error) => return error.kind() == std::io::ErrorKind::NotFound,
    };
    // An operator made it a link or a mount point, and renaming would not preserve that.
    let parent = default.join("..").metadata();
    let is_plain = own.is_dir() && parent.is_ok_and(|parent| parent.dev() == own.dev());
    is_plain && is_pristine(server).unwrap_or(false)
}

fn is_pristine(server: &Server) -> Result<bool, CliError> {
    let bin_dir = bin_dir(server);
    if server.postmaster()?.is_none() {
        let mut tool = process::command(bin_dir.join("pg_controldata"));
        return Ok(has_no_user_oid(&process::run(tool.arg(&server.data_dir))?));
    }
    for database in ["postgres", "template1"] {
        if server.query(&bin_dir, database, IS_PRISTINE)? != "t" {
            return Ok(false);
        }
    }
    Ok(true)
}

/// After a clean shutdown, the control file shows whether any object has ever been created.
fn has_no_user_oid(control_data: &str) -> bool {
    let field = |name: &str| {
        let mut lines = control_data.lines();
        lines.find_map(|line| line.strip_prefix(name).map(str::trim))
    };
    let next = field("Latest checkpoint's NextOID:").and_then(|oid| oid.parse::<u32>().ok());
    field("Database cluster state:") == Some("shut down")
        && next.is_some_and(|next| next < FIRST_USER_OID)
}

fn bin_dir(server: &Server) -> PathBuf {
    let debian = installation::debian_bin_dir(server.major);
    installation::find(&debian, server.major).unwrap_or(debian)
}

/// Returns the unused clusters, after checking that the data directory and the port are free
/// without them.
pub fn clusters(postgres: Option<&PostgresTable>) -> Result<Vec<Server>, CliError> {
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
        checks::check_port(&format!("0.0.0.0:{}", postgres.port))?;
    }
    Ok(unused)
}

/// Retires the unused clusters, and a package's service that would start a second server in the
/// member's data directory once that is filled. [`Host::install_services`] then reloads systemd.
pub fn make_room(host: &Host, postgres: Option<&PostgresTable>) -> Result<(), CliError> {
    for server in clusters(postgres)? {
        let path = server.data_dir.display();
        let what = format!("stop the unused cluster in {path} and rename it to {path}.unused");
        host.step(&what, || retire(&server))?;
    }
    if let Some(postgres) = postgres
        && let major = installation::major_in(&postgres.bin_dir)
        && let Some(unit) = unit_with_data_dir(&postgres.data_dir, major)?
        // PGDG's service keeps retrying while the directory is empty.
        && (systemd::is_enabled(&unit)? || systemd::property(&unit, "ActiveState")? == "activating")
    {
        host.step(&format!("disable {unit}"), || {
            systemd::systemctl(&["disable", "--now", "--quiet", "--", &unit]).map(drop)
        })?;
    }
    Ok(())
}

/// Stops an unused cluster and renames its data directory. Debian's `postgresql.conf` is renamed too:
/// otherwise `pg_ctlcluster` and a purge of the package would act on the member's data.
fn retire(server: &Server) -> Result<(), CliError> {
    server.disable_autostart()?;
    server.stop(&bin_dir(server))?;
    if server.data_dir.exists() {
        files::move_aside(&server.data_dir)?;
    }
    if let Some(debian) = &server.debian {
        files::move_aside(&debian.config_dir.join("postgresql.conf"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_cluster_is_unused_only_if_its_control_file_shows_it() {
        let is_unused = |state: &str, oid: &str| {
            has_no_user_oid(&format!(
                "Database cluster state:               {state}\n\
                 Latest checkpoint's NextOID:          {oid}\n"
            ))
        };
        assert!(is_unused("shut down", "14042"));
        assert!(!is_unused("shut down", "16385"));
        assert!(!is_unused("shut down", "?"));
        assert!(!is_unused("in production", "14042"));
        assert!(!is_unused("shut down in recovery", "14042"));
    }
}
