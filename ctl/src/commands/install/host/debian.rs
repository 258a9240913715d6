//! Debian's postgresql-common: the empty cluster that its packages create, its `psql` wrapper, and
//! its protection of the server's package.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster_host::installation::{DEBIAN_ROOT, debian_bin_dir};

use super::config::PostgresTable;
use super::server::Server;
use super::{files, process, systemd};
use crate::exit::CliError;

const COMMON: &str = "/etc/postgresql-common";
/// The package's `postinst` writes the same file on members that an earlier release installed.
const APT_FILE: &str = "/etc/apt/apt.conf.d/02matriarch";
const APT_TEXT: &str = r#"// Matriarch runs PostgreSQL on this host. Remove unused versions by name.
APT::NeverAutoRemove:: "^postgresql.*-[0-9]+";
// Purging a version deletes the data directories of its Debian clusters. Hide a cluster whose data
// has been upgraded to another version.
DPkg::Pre-Invoke:: "IFS=; for file in /etc/postgresql/*/*/postgresql.conf; do data=$(pg_conftool -s $file show data_directory) && read major <$data/PG_VERSION && case $file in /etc/postgresql/$major/*) ;; *) mv -bTv $file $file.unused ;; esac; done 2>/dev/null; true";
"#;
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

/// Whether this is a `main` cluster as the package created it. One that cannot be inspected counts
/// as used.
pub fn is_unused_default(server: &Server) -> bool {
    let default = PathBuf::from(format!("/var/lib/postgresql/{}/main", server.major));
    let is_main = server.debian.as_ref().is_some_and(|it| it.name == "main");
    if !is_main || server.data_dir != default {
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
    debian_bin_dir(server.major)
}

/// Stops an unused cluster and renames its data directory. Its `postgresql.conf` is renamed too:
/// otherwise `pg_ctlcluster` and a purge of the package would act on the member's data.
pub fn retire(server: &Server) -> Result<(), CliError> {
    server.disable_autostart()?;
    server.stop(&bin_dir(server))?;
    if server.data_dir.exists() {
        files::move_aside(&server.data_dir)?;
    }
    if let Some(debian) = &server.debian {
        files::move_aside(&debian.config_dir.join("postgresql.conf"))?;
    }
    systemd::systemctl(&["daemon-reload"]).map(drop)
}

/// The files, with their new text, that make postgresql-common cooperate with this member.
pub fn settings(postgres: &PostgresTable) -> Result<Vec<(PathBuf, String)>, CliError> {
    let common = Path::new(COMMON);
    if !common.is_dir() {
        return Ok(Vec::new());
    }
    let no_clusters = "# Matriarch runs PostgreSQL on this host.\ncreate_main_cluster = false\n";
    let mut settings = vec![(
        common.join("createcluster.d/matriarch.conf"),
        no_clusters.to_owned(),
    )];
    // Without any cluster, pg_wrapper leaves the choice to libpq, whose defaults are ours.
    let clusters = Server::debian_clusters()?;
    let is_found = match clusters.as_slice() {
        [] => postgres.port == 5432,
        [only] => only.data_dir == postgres.data_dir,
        _ => false,
    };
    let version = postgres.bin_dir.strip_prefix(DEBIAN_ROOT).ok();
    let version = version.and_then(|path| path.iter().next());
    if !is_found && let (Some(version), Some(socket_dir)) = (version, &postgres.socket_dir) {
        let path = common.join("user_clusters");
        let target = format!("{}:{}", socket_dir.display(), postgres.port);
        let text = files::read(&path)?.unwrap_or_default();
        let text = with_default_target(&text, &version.to_string_lossy(), &target);
        settings.extend(text.map(|text| (path, text)));
    }
    Ok(settings)
}

/// The file that keeps APT from removing the server, its extensions or the data, with its text,
/// unless it exists or the host has no APT.
///
/// postgresql-common protects only the versions of its own clusters. This file covers every version,
/// because a major upgrade needs two and the daemon cannot write to `/etc`.
pub fn missing_apt_protection() -> Option<(&'static Path, &'static str)> {
    let path = Path::new(APT_FILE);
    let is_missing = path.parent()?.is_dir() && path.symlink_metadata().is_err();
    is_missing.then_some((path, APT_TEXT))
}

/// Adds a line for all users to `user_clusters`, unless the operator has written one.
fn with_default_target(text: &str, version: &str, target: &str) -> Option<String> {
    let is_default = |line: &str| line.split_whitespace().take(2).eq(["*", "*"]);
    let line = format!("* * {version} {target} *");
    (!text.lines().any(is_default)).then(|| format!("{}\n{line}\n", text.trim_end()))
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

    #[test]
    fn the_package_writes_the_same_apt_protection() {
        let script = include_str!("../../../../../config/debian/postinst");
        assert!(script.contains(APT_FILE) && script.contains(APT_TEXT));
    }

    #[test]
    fn default_target_of_the_wrapper_is_added_once() {
        let add = |text: &str| with_default_target(text, "15", "/run/postgresql:5433");
        let added = add("# * * 9.1 main *\nalice * 15 test *").unwrap();
        assert!(added.ends_with("test *\n* * 15 /run/postgresql:5433 *\n"));
        assert_eq!(add(&added), None);
    }
}
