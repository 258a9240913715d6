//! Damaged backups and full repositories.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::incremental::{create, object, private_folder, tool};

/// Prunes a copy of the repository on a volume without free blocks, or without free inodes. The
/// lock is the one that a reader takes there.
const PRUNE_FULL_COPY: &str = r#"
    program=$1 source=$2 volume=$3 lacking=$4 expired=$5
    mount -t tmpfs -o size=96m,nr_inodes=500,mode=700 tmpfs "$volume"
    cp -r "$source"/* "$volume"
    cd "$volume"
    rm -rf "$volume"/*/lease
    if [ "$lacking" = blocks ]; then cat /dev/zero >filler; else seq -f filler%g 500 | xargs touch; fi 2>/dev/null && exit 9
    "$program" verify --repository "$volume" --level archive 2>&1
    "$program" restore --repository "$volume" --latest --into "$volume-$lacking" 2>&1
    set -- "$program" prune --repository "$volume" --keep-window 0s --keep-at-least 1
    flock -s */backup/"$expired" "$@" | grep "keep    $expired"
    "$@" --yes
    test "$(ls */backup/*/manifest.json | wc -l)" = 1
    grep -q "$expired" */pruned/*.json
    "$program" audit --repository "$volume"
"#;

fn prune_full_copies(cluster: &Cluster, expired: &str) -> Result<()> {
    let volume = private_folder(cluster, "full")?;
    for lacking in ["blocks", "inodes"] {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-exc", PRUNE_FULL_COPY, "sh"]);
        command
            .arg(cluster.backup_program())
            .arg(cluster.repository());
        command.args([&volume, lacking, expired]);
        let output = Host::run(command).context(lacking)?;
        ensure!(!output.contains("Could not take a lease"), "{output}");
    }
    Ok(())
}

#[test]
fn a_damaged_backup_is_never_relied_on_and_a_full_repository_is_pruned() -> Result<()> {
    let cluster = ClusterBuilder::new("trust")
        .members(1, 0)
        .mode("async")
        .repository_with("audit_interval = \"2s\"")
        .start()?;
    let intact = create(&cluster, 0, &["--full"], &[])?;
    let damaged = create(&cluster, 0, &["--full"], &[])?;
    let sibling = create(&cluster, 0, &["--differential"], &[&damaged])?;
    create(&cluster, 0, &["--differential"], &[&damaged])?;
    cluster.sql(0, "CREATE TABLE kept AS SELECT 7 AS number")?;
    cluster.wait_archived()?;

    let manifest = object(&cluster, &damaged, "manifest.json")?;
    let objects = std::fs::read_dir(manifest.parent().context("no folder")?)?.flatten();
    let largest = objects.max_by_key(|entry| entry.metadata().map_or(0, |it| it.len()));
    let largest = largest.context("no object")?.path();
    let mut content = std::fs::read(&largest)?;
    let middle = content.len() / 2;
    content[middle..middle + 8].copy_from_slice(b"XXXXXXXX");
    std::fs::write(&largest, content)?;
    ensure!(
        cluster
            .ctl(&["backup", "verify", "--level", "files"])
            .is_err()
    );

    let audit = format!(
        "{:#}",
        tool(&cluster, "audit", &[]).expect_err("a backup is damaged")
    );
    let verdict = format!("backup {sibling} is damaged");
    ensure!(audit.contains(&verdict), "{audit}");
    let listed = cluster.ctl(&["backup", "list", "-o", "json"])?;
    ensure!(listed.matches("\"damaged\"").count() == 3, "{listed}");
    wait_until("the damage in dr status", WAIT_TIMEOUT, || {
        let shown = format!("{:?}", cluster.ctl(&["dr", "status"]));
        if shown.contains(&verdict) {
            Ok(())
        } else {
            Err(shown)
        }
    })?;
    tool(
        &cluster,
        "prune",
        &["--keep-window", "0s", "--keep-at-least", "1", "--yes"],
    )?;
    let copy = cluster.restore("copy", &["--latest"])?;
    assert_eq!(copy.sql("SELECT number FROM kept")?, ["7"]);
    copy.remove()?;
    create(&cluster, 0, &["--incremental"], &[&intact])?;

    create(&cluster, 0, &["--full"], &[])?;
    cluster.wait_archived()?;
    prune_full_copies(&cluster, &damaged)?;
    cluster.finish_with(&["verification-failed"])
}
