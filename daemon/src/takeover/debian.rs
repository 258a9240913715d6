//! The clusters of Debian's postgresql-common that still name an adopted data directory.

use std::fs;
use std::path::{Path, PathBuf};

use cluster_core::model::cluster::check::CheckResult;
use cluster_host::shell::quote;
use cluster_host::{files, installation};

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
            let config_file = all.join(&version).join(&name).join("postgresql.conf");
            let text = files::read_lossy(&config_file).unwrap_or_default();
            let parameters = cluster_postgres::parse_conf_file(&text);
            let named = parameters.get("data_directory").map(fs::canonicalize);
            if named.is_some_and(|path| path.is_ok_and(|path| path == data_dir)) {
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

/// Unregisters the clusters whose data has been upgraded to another version. Dropping the old
/// version's cluster is the usual step after an upgrade on Debian, and would delete the new data.
/// Returns a failed check if one remains.
pub fn unregister_upgraded_clusters(root: &Path, data_dir: &Path) -> Option<CheckResult> {
    let major = installation::data_major(data_dir).ok()?;
    let clusters = clusters_in(root, data_dir).into_iter();
    let mut outdated = clusters.filter(|it| it.version != major.to_string());
    outdated.find_map(|cluster| {
        let DebianCluster { version, name, .. } = &cluster;
        let unused = cluster.config_file.with_extension("conf.unused");
        let Err(error) = fs::rename(&cluster.config_file, &unused) else {
            tracing::info!(
                version,
                name,
                "unregistered the old version's Debian cluster"
            );
            return None;
        };
        let [from, to] = [&cluster.config_file, &unused].map(|it| it.display().to_string());
        Some(CheckResult::failed(
            format!(
                "`pg_dropcluster {version} {name}` would delete the upgraded data, and {from} \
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
    use super::*;

    #[test]
    fn only_a_cluster_of_another_version_in_our_directory_is_unregistered() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let file = |cluster| root.join(format!("etc/postgresql/{cluster}/postgresql.conf"));
        let all = ["17/main", "17/other", "18/main"];
        for (cluster, data) in all.into_iter().zip([root, Path::new("/"), root]) {
            fs::create_dir_all(file(cluster).parent().unwrap()).unwrap();
            let text = format!("data_directory = '{}'", data.display());
            fs::write(file(cluster), text).unwrap();
        }
        assert_eq!(unregister_upgraded_clusters(root, root), None);
        assert_eq!(all.map(|it| file(it).exists()), [true; 3]);

        fs::write(root.join("PG_VERSION"), "18\n").unwrap();
        let obstacle = file("17/main").with_extension("conf.unused");
        fs::create_dir(&obstacle).unwrap();
        let check = unregister_upgraded_clusters(root, root).unwrap();
        assert!(check.problem().unwrap().remedy.contains("mv "), "{check:?}");

        fs::remove_dir(&obstacle).unwrap();
        assert_eq!(unregister_upgraded_clusters(root, root), None);
        assert_eq!(all.map(|it| file(it).exists()), [false, true, true]);
    }
}
