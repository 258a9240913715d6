//! `clusterd-backup verifications`: lists the stored verification results.

use anyhow::Result;
use cluster_backup::verify;

use crate::{IdentityArgs, RepositoryArgs};

/// Prints the stored results.
pub async fn run(args: &RepositoryArgs, json: bool) -> Result<()> {
    let reports =
        verify::stored_reports::list(&args.open(&IdentityArgs { identity: None }).await?).await?;
    if json {
        println!("{}", serde_json::to_string_pretty(&reports)?);
        return Ok(());
    }
    for report in &reports {
        println!("{}", report.line());
    }
    if reports.is_empty() {
        println!("No verification results in {}.", args.repository);
    }
    Ok(())
}
