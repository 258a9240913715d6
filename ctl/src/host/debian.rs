//! Debian's postgresql-common: its creation of clusters, its `psql` wrapper, and its protection of
//! the server's package.

use std::path::{Path, PathBuf};

use cluster_host::installation::DEBIAN_ROOT;

use super::config::PostgresTable;
use super::files;
use super::postgres::is_same;
use super::server::Server;
use crate::exit::CliError;

const COMMON: &str = "/etc/postgresql-common";
/// The default of Debian's libpq.
const SOCKET_DIR: &str = "/var/run/postgresql";
/// The package's `postinst` writes the same file on members that an earlier release installed.
const APT_FILE: &str = "/etc/apt/apt.conf.d/02matriarch";
const APT_TEXT: &str = r#"// Matriarch runs PostgreSQL on this host. Remove unused versions by name.
APT::NeverAutoRemove:: "^postgresql.*-[0-9]+";
// Purging a version deletes the data directories of its Debian clusters. Hide a cluster whose data
// has been upgraded to another version.
DPkg::Pre-Invoke:: "IFS=; for file in /etc/postgresql/*/*/postgresql.conf; do data=$(pg_conftool -s $file show data_directory) && read major <$data/PG_VERSION && case $file in /etc/postgresql/$major/*) ;; *) mv -bTv $file $file.unused ;; esac; done 2>/dev/null; true";
"#;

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
    // An adopted one is about to be unregistered.
    let mut clusters = Server::debian_clusters()?.into_iter();
    let mut socket_dir = postgres.socket_dir.iter();
    let is_found = clusters.all(|it| is_same(&it.data_dir, &postgres.data_dir))
        && postgres.port == 5432
        && socket_dir.all(|it| is_same(it, Path::new(SOCKET_DIR)));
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
    fn the_package_writes_the_same_apt_protection() {
        let script = include_str!("../../../config/debian/postinst");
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
