//! The clusters of Debian's postgresql-common that still name an adopted data directory.

use std::path::{Path, PathBuf};

use cluster_core::base::check::CheckResult;
use cluster_host::shell::quote;
use cluster_host::{debian, files};

/// PostgreSQL's `CONF_FILE_MAX_DEPTH`.
const MAX_INCLUDE_DEPTH: u32 = 10;

/// A cluster that `pg_lsclusters` lists.
pub(super) struct DebianCluster {
    pub version: String,
    pub name: String,
    pub config_file: PathBuf,
}

/// The clusters whose data directory is `data_dir`. `root` is `/` except in tests.
pub(super) fn clusters_in(root: &Path, data_dir: &Path) -> Vec<DebianCluster> {
    let (all, mut found) = (root.join("etc/postgresql"), Vec::new());
    let Ok(data_dir) = data_dir.canonicalize() else {
        return found;
    };
    for version in files::names(&all).unwrap_or_default() {
        for name in files::names(&all.join(&version)).unwrap_or_default() {
            let config_dir = all.join(&version).join(&name);
            let config_file = config_dir.join(debian::REGISTERED);
            // The order of `cluster_data_directory` in PgCommon.pm.
            let named = configured_data_dir(&config_file, 0)
                .or_else(|| Some(config_dir.join("pgdata")).filter(|it| it.is_symlink()))
                .unwrap_or(config_dir);
            if config_file.exists() && named.canonicalize().is_ok_and(|path| path == data_dir) {
                found.push(DebianCluster {
                    version: version.clone(),
                    name,
                    config_file,
                });
            }
        }
    }
    found
}

/// The last `data_directory` in a file and in those that it includes, as Patroni's does.
fn configured_data_dir(file: &Path, depth: u32) -> Option<PathBuf> {
    let text = files::read_lossy(file)
        .ok()
        .filter(|_| depth <= MAX_INCLUDE_DEPTH)?;
    let directory = file.parent()?;
    let included = |path: &PathBuf| configured_data_dir(path, depth + 1);
    let mut lines = text
        .lines()
        .rev()
        .flat_map(cluster_postgres::parse_conf_file);
    lines.find_map(|(name, value)| match name.as_str() {
        "data_directory" => Some(PathBuf::from(value)),
        "include" | "include_if_exists" => included(&directory.join(value)),
        "include_dir" => {
            let mut all = files::with_extension(&directory.join(value), &["conf"]).ok()?;
            all.sort();
            all.iter().rev().find_map(included)
        }
        _ => None,
    })
}

/// Unregisters the clusters that name a member's data directory. Returns a failed check if one remains.
pub fn unregister_clusters(root: &Path, data_dir: &Path) -> Option<CheckResult> {
    clusters_in(root, data_dir).into_iter().find_map(|cluster| {
        let DebianCluster {
            version,
            name,
            config_file,
        } = &cluster;
        let Err(error) = debian::unregister(config_file.parent()?) else {
            tracing::info!(
                version,
                name,
                "unregistered the Debian cluster that named the data directory"
            );
            return None;
        };
        let renamed = config_file.with_file_name(debian::ADOPTED);
        let [from, to] = [config_file, &renamed].map(|it| it.display().to_string());
        Some(CheckResult::failed(
            format!(
                "`pg_dropcluster {version} {name}` would delete the member's data, and {from} \
                 could not be renamed: {error}"
            ),
            format!(
                "run as root on that host: mv {} {}",
                quote(&from),
                quote(&to)
            ),
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn every_cluster_in_our_directory_is_unregistered() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let file = |cluster| root.join(format!("etc/postgresql/{cluster}/postgresql.conf"));
        let ours = format!("data_directory = '{}'\n", root.display());
        let all = [
            ("17/main", ours.as_str()),
            ("17/other", "data_directory = '/'"),
            ("17/patroni", "include 'conf.d/base.conf'"),
            ("18/moved", "data_directory = '/'\ninclude_dir = 'conf.d'"),
        ];
        for (cluster, text) in all {
            let included = file(cluster).with_file_name("conf.d/base.conf");
            fs::create_dir_all(included.parent().unwrap()).unwrap();
            fs::write(included, &ours).unwrap();
            fs::write(file(cluster), text).unwrap();
        }
        assert_eq!(unregister_clusters(root, root), None);
        let remain = all.map(|(cluster, _)| file(cluster).exists());
        assert_eq!(remain, [false, true, false, false]);

        // A file that appears later does not replace the original.
        let main = file("17/main");
        fs::write(&main, format!("{ours}# new")).unwrap();
        let obstacle = main.with_extension("conf.unused");
        fs::create_dir(&obstacle).unwrap();
        let check = unregister_clusters(root, root).unwrap();
        assert!(check.problem().unwrap().remedy.contains("mv "), "{check:?}");

        fs::remove_dir(&obstacle).unwrap();
        assert_eq!(unregister_clusters(root, root), None);
        let kept = fs::read_to_string(main.with_file_name(debian::ADOPTED));
        assert_eq!((main.exists(), kept.unwrap()), (false, ours));
    }
}
