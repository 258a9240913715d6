//! `clusterd-backup check`: probes a store and the permissions of its credentials.

use std::process::ExitCode;

use anyhow::Result;
use cluster_backup::storage::probe;
use cluster_host::clock::now_signed_ms;

use crate::{IdentityArgs, RepositoryArgs};

/// Exits with 0 only if a member can archive WAL and take backups in this store.
pub async fn run(args: &RepositoryArgs) -> Result<ExitCode> {
    let repository = args.open_unchecked(&IdentityArgs { identity: None })?;
    let run_id = format!("{}-{}", now_signed_ms(), std::process::id());
    let report = probe::check(&repository, &run_id).await?;
    for step in &report.steps {
        match &step.problem {
            None => println!("{:32} yes", step.operation),
            Some(reason) => println!("{:32} NO: {reason}", step.operation),
        }
    }
    let can_be_written = report.is_writable();
    println!(
        "{}",
        if can_be_written {
            "With these credentials, members can archive WAL and take backups here."
        } else {
            "With these credentials, members can NOT archive WAL and take backups here."
        }
    );
    Ok(if can_be_written {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
