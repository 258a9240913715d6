//! `clusterd-backup check`: can this store be a repository, and what may these credentials do there?

use std::process::ExitCode;

use anyhow::Result;
use cluster_backup::check;
use cluster_backup::holds::now_unix_ms;

use crate::{Place, Unlock};

/// Exit code 0 only when a member can archive and back up there.
pub async fn run(place: &Place) -> Result<ExitCode> {
    let repository = place.open_unchecked(&Unlock { identity: None })?;
    let word = format!("{}-{}", now_unix_ms(), std::process::id());
    let found = check::check(&repository, &word).await?;
    for tried in &found.tried {
        match &tried.problem {
            None => println!("{:32} yes", tried.what),
            Some(why) => println!("{:32} NO: {why}", tried.what),
        }
    }
    let can_be_written = found.can_be_written();
    println!(
        "{}",
        match can_be_written {
            true => "With these credentials members can archive and take backups here.",
            false => "With these credentials members can NOT archive and take backups here.",
        }
    );
    Ok(match can_be_written {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
