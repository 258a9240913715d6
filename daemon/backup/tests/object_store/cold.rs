//! A backup that a lifecycle rule has moved to cold storage.

use cluster_backup::storage::usability::survey;

use crate::server::{BUCKET, Server};
use crate::{DATABASE, back_up, open, with_credentials};

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
async fn a_backup_in_cold_storage_is_not_usable() {
    let (folder, server) = (tempfile::tempdir().unwrap(), Server::start());
    let credentials = folder.path().join("credentials");
    server.credentials("any", "hush", "", &credentials);
    let repository = open(with_credentials(&credentials));
    back_up(&repository, folder.path()).await.unwrap();
    let condition = async || {
        survey(&repository, Some(DATABASE))
            .await
            .unwrap()
            .condition("one")
            .clone()
    };
    assert!(condition().await.is_clean());

    for (object, bytes) in repository.list_sizes("7/backup").await.unwrap() {
        if bytes > 128 << 10 {
            server.move_to_glacier(&format!("/{BUCKET}/some/prefix/{object}"));
        }
    }
    let found = condition().await;
    assert!(
        !found.is_usable() && found.to_string().contains("cold storage"),
        "{found}"
    );
}
