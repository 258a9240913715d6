//! Who may write to a repository, and how that changes.

use anyhow::Result;
use serde_json::{from_value, json};

use super::*;

/// A cluster of database 7 whose only primary has this timeline.
fn cluster(id: &str, timeline: u32) -> Result<ClusterState> {
    let entry = json!({"epoch": 1, "member": "a", "incarnation": 1, "timeline": timeline, "parent": 1, "start": 1, "fork": 1});
    Ok(ClusterState {
        identity: from_value(json!({"id": id, "name": "main", "generation": 1}))?,
        system_identifier: Some(7),
        ledger: from_value(json!({"base": 1, "entries": [entry]}))?,
        ..ClusterState::default()
    })
}

/// A repository with WAL on timeline 2, and these further objects.
async fn repository(objects: &[&str]) -> Result<(tempfile::TempDir, Repository)> {
    let directory = tempfile::tempdir()?;
    let repository = Repository::open(&directory.path().display().to_string())?;
    for name in objects
        .iter()
        .chain(&["7/wal/00000002/00000002.history/1-a.zst"])
    {
        repository.put_record(name, b"").await?;
    }
    Ok((directory, repository))
}

async fn claims(repository: &Repository, state: &ClusterState, entitlement: Entitlement) -> bool {
    match check(repository, state, entitlement).await {
        Ok(claim) => claim.store(repository).await.is_ok(),
        Err(_) => false,
    }
}

#[tokio::test]
async fn an_existing_repository_goes_to_the_cluster_that_has_used_it() -> Result<()> {
    let (_directory, repository) = repository(&["7/audit/prod/changes/1.jsonl"]).await?;
    let (production, staging) = (cluster("prod", 2)?, cluster("staging", 3)?);
    assert!(!claims(&repository, &staging, Entitlement::None).await);
    assert!(claims(&repository, &production, Entitlement::None).await);
    assert!(claims(&repository, &production, Entitlement::None).await);
    assert_eq!(
        repository.records(FOLDER).await?,
        ["7.00000001.prod.0000000000000001.json"]
    );
    assert!(!claims(&repository, &staging, Entitlement::EarlierUse).await);

    let mut upgraded = ClusterState {
        system_identifier: Some(8),
        ..staging
    };
    assert!(
        check(&repository, &upgraded, Entitlement::None)
            .await
            .is_ok()
    );
    let change = json!([{"kind": "upgrade", "from": 7, "to": 8, "epoch": 1, "at_unix_ms": 1}]);
    upgraded.upgrades.changes = from_value(change)?;
    assert!(!claims(&repository, &upgraded, Entitlement::None).await);
    Ok(())
}

#[tokio::test]
async fn a_transfer_needs_a_later_timeline_and_excludes_the_former_owner() -> Result<()> {
    let (_directory, repository) = repository(&[]).await?;
    let production = cluster("prod", 2)?;
    assert!(claims(&repository, &production, Entitlement::None).await);
    assert!(!claims(&repository, &cluster("twin", 2)?, Entitlement::TakeOver).await);

    let mut rebuilt = cluster("rebuilt", 3)?;
    for (owner, takes_over, succeeds) in [
        ("prod", false, false),
        ("other", true, false),
        ("prod", true, true),
    ] {
        let origin = json!({"repository": "/r", "backup": "b", "highest_timeline": 2, "owner": owner, "takes_over": takes_over});
        rebuilt.backup_origin = from_value(origin)?;
        assert_eq!(
            claims(&repository, &rebuilt, Entitlement::None).await,
            succeeds
        );
    }
    assert!(!claims(&repository, &production, Entitlement::EarlierUse).await);
    // After a reboot, the former owner has the same timeline as its replacement.
    repository
        .put_record("7/wal/00000003/00000003.history/1-b.zst", b"")
        .await?;
    assert!(!claims(&repository, &cluster("prod", 3)?, Entitlement::TakeOver).await);
    assert!(claims(&repository, &rebuilt, Entitlement::None).await);
    Ok(())
}

#[tokio::test]
async fn a_quorum_recovery_excludes_the_lost_hosts() -> Result<()> {
    let (_directory, repository) =
        repository(&["owner/7.00000002.prod.0000000000000005.json"]).await?;
    let refused = check(&repository, &cluster("prod", 3)?, Entitlement::TakeOver).await;
    std::assert_matches!(refused, Err(Error::EarlierGeneration));
    Ok(())
}

#[tokio::test]
async fn a_shared_repository_follows_the_active_site() -> Result<()> {
    let (_directory, repository) = repository(&[]).await?;
    let (mut east, mut west) = (cluster("east", 2)?, cluster("west", 3)?);
    let pairing = json!({"id": "p", "side": "second", "slot": "s", "other_name": "o", "other_key": "k", "other_peers": [], "other_postgres": "db1:5432"});
    east.site.pairing = from_value(pairing.clone())?;
    west.settings.standby_cluster = from_value(json!("db1:5432"))?;
    assert!(claims(&repository, &east, Entitlement::None).await);
    assert!(!claims(&repository, &west, Entitlement::None).await);
    west.site.pairing = from_value(pairing)?;
    assert!(claims(&repository, &west, Entitlement::None).await);
    assert_eq!(
        of(&repository, 7).await?,
        Some(ClusterId("east".to_owned()))
    );

    (west.settings.standby_cluster, west.site.term.number) = (None, 1);
    assert!(claims(&repository, &west, Entitlement::None).await);
    assert!(!claims(&repository, &east, Entitlement::EarlierUse).await);
    Ok(())
}

#[tokio::test]
async fn a_mirror_accepts_only_its_source() -> Result<()> {
    let (production, staging, mirror) = (
        repository(&[]).await?,
        repository(&[]).await?,
        repository(&[]).await?,
    );
    assert!(claims(&production.1, &cluster("prod", 2)?, Entitlement::None).await);
    assert!(claims(&staging.1, &cluster("staging", 3)?, Entitlement::None).await);
    copy(&production.1, &mirror.1, 7).await?;
    assert!(matches!(
        copy(&staging.1, &mirror.1, 7).await,
        Err(Error::ForeignRepository(_))
    ));
    assert!(
        claims(
            &production.1,
            &cluster("rebuilt", 3)?,
            Entitlement::TakeOver
        )
        .await
    );
    copy(&production.1, &mirror.1, 7).await?;
    assert_eq!(
        of(&mirror.1, 7).await?,
        Some(ClusterId("rebuilt".to_owned()))
    );
    Ok(())
}
