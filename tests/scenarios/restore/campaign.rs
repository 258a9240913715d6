//! A short run of `cargo xtask restores`.

use anyhow::{Result, ensure};
use cluster_tests::restore_campaign;
use cluster_tests::restore_campaign::{Campaign, Event};

#[test]
fn random_targets_are_exact_or_refused_with_the_true_reason() -> Result<()> {
    let outcome = restore_campaign::run(&Campaign {
        events: vec![
            Event::FullBackup,
            Event::Backup,
            Event::Failover,
            Event::Prune,
        ],
        points: 13,
        major: None,
        seed: 1,
    })?;
    ensure!(outcome.findings.is_empty(), "{outcome:#?}");
    Ok(())
}
