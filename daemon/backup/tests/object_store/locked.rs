//! Tests a bucket with object lock: archiving, backups and pruning work, and deleted objects can be
//! recovered.

use cluster_backup::storage::probe;
use cluster_backup::{Put, Repository, wal};

use crate::server::Server;
use crate::{back_up, noise, push, segment, with_credentials};

const BUCKET: &str = "locked";

/// Returns every substring between `before` and `after`.
fn all_between<'a>(text: &'a str, before: &str, after: &str) -> Vec<&'a str> {
    let parts = text.split(before).skip(1);
    parts
        .filter_map(|part| Some(part.split_once(after)?.0))
        .collect()
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
pub async fn objects_deleted_under_object_lock_are_recoverable() {
    let folder = tempfile::tempdir().expect("a directory");
    let path = |name: &str| folder.path().join(name);
    let server = Server::start();
    server.make_locked(BUCKET);
    let credentials = path("credentials");
    let more = "aws_checksum_algorithm = \"sha256\"\n";
    server.credentials("any", "hush", more, &credentials);
    let url = format!("s3://{BUCKET}/prefix");
    let repository = Repository::open_with(&url, with_credentials(&credentials)).expect("opens");
    let tried = probe::check(&repository, "1").await.expect("tried");
    assert!(tried.is_writable(), "{tried:?}");

    let file = path("segment");
    std::fs::write(&file, noise(1 << 20)).expect("written");
    assert_eq!(push(&repository, 1, &file).await.expect("put"), Put::Stored);
    let backup = back_up(&repository, folder.path()).await.expect("put");
    assert_eq!(backup.files.len(), 1);

    // Delete the WAL, as pruning or an attacker with its credentials would.
    let archived = repository.list("7/wal").await.expect("listed");
    for name in &archived {
        server.lock(BUCKET, &format!("prefix/{name}"), "2099-01-01T00:00:00Z");
        repository.delete(name).await.expect("deleted");
    }
    let back = path("back");
    let fetch = async || wal::fetch(&repository, 7, &segment(1), &back).await;
    assert!(
        !fetch().await.expect("asked"),
        "the segment must appear deleted"
    );

    // The locked version cannot be deleted, but the delete marker can.
    let versions = server.versions(BUCKET);
    let of_wal = |text: &&&str| text.contains("/wal/");
    let kept = all_between(&versions, "<Version>", "</Version>");
    let kept = kept.iter().find(of_wal).expect("a version is kept");
    let refused = server.delete_version(BUCKET, kept);
    assert!(refused.contains(" 403 "), "{refused}");
    let markers = all_between(&versions, "<DeleteMarker>", "</DeleteMarker>");
    let marker = markers.iter().find(of_wal).expect("a marker");
    let response = server.delete_version(BUCKET, marker);
    assert!(response.contains(" 204 "), "{response}");
    assert!(
        fetch().await.expect("asked"),
        "the segment must be readable again"
    );
    assert!(std::fs::read(&back).expect("read") == noise(1 << 20));
}
