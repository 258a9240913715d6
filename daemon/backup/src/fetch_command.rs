//! `clusterd-backup fetch`: what recovery asks for, one file after the other, and what it will ask for next.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use cluster_backup::names::WalName;
use cluster_backup::{command, identity, stream};
use cluster_core::model::TimelineId;

use crate::ahead::Ahead;
use crate::{Place, Unlock};

/// A standby streams again after this when its archive does not answer.
const STANDBY_LIMIT: Duration = Duration::from_secs(30);

/// A file that is wanted.
#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    archive: Archive,
    /// Recovery goes along this timeline; what others have after it left them is passed over.
    #[arg(long)]
    timeline: Option<u32>,
    /// Fetch the next segments meanwhile, into a folder beside PATH, 128 MiB at most.
    #[arg(long)]
    ahead: bool,
    /// A standby asks that can stream as well: what cannot be had within half a minute is not there, for whatever reason.
    #[arg(long, requires = "timeline", conflicts_with = "ahead")]
    standby: bool,
    /// Recovery goes along whatever timeline has begun on --timeline since, as the archive has them.
    #[arg(long, requires = "standby")]
    newest: bool,
    /// The last segment that recovery replays. A later one that cannot be read counts as absent.
    #[arg(long, value_name = "SEGMENT")]
    until: Option<String>,
    /// The file's name.
    name: String,
    /// Where to.
    path: PathBuf,
}

/// Where WAL is fetched from.
#[derive(Args)]
pub struct Archive {
    #[command(flatten)]
    pub repository: Place,
    #[command(flatten)]
    pub unlock: Unlock,
    /// System identifier of the database.
    #[arg(long)]
    pub database: u64,
}

/// False when there is no such file.
pub async fn fetch(flags: &Flags) -> Result<bool> {
    let name = WalName::parse(&flags.name)?;
    if let Some(along) = flags.timeline.filter(|_| flags.standby) {
        return Ok(fetch_for_standby(flags, &name, TimelineId(along)).await);
    }
    let ahead = (flags.ahead && name.is_segment()).then(|| Ahead::beside(&flags.path));
    let was_ahead = ahead.as_ref().is_some_and(|it| it.take(&name, &flags.path));
    if !was_ahead {
        // PostgreSQL reads ahead of its target. The first eight digits are the timeline.
        let is_after = |last: &String| {
            last.get(8..)
                .is_some_and(|last| Some(last) < flags.name.get(8..))
        };
        match fetch_now(flags, &name).await {
            Ok(true) => {}
            Err(error) if name.is_segment() && flags.until.as_ref().is_some_and(is_after) => {
                eprintln!(
                    "clusterd-backup: ignoring {}, which is after the target: {error:#}",
                    flags.name
                );
                return Ok(false);
            }
            other => return other,
        }
    }
    if let Some(ahead) = ahead {
        // Without it recovery is slower, and as right.
        if let Err(error) = ahead.go_on(&flags.archive, &name, &flags.path) {
            eprintln!("clusterd-backup: nothing is fetched ahead: {error:#}");
        }
    }
    Ok(true)
}

/// An error would end PostgreSQL.
async fn fetch_for_standby(flags: &Flags, name: &WalName, along: TimelineId) -> bool {
    let fetched = async {
        let archive = &flags.archive;
        let repository = archive.repository.open_unchecked(&archive.unlock)?;
        let along = match flags.newest {
            true => stream::newest(&repository, archive.database, along).await?,
            false => along,
        };
        let there =
            stream::fetch_for_standby(&repository, archive.database, name, along, &flags.path);
        anyhow::Ok(there.await?)
    };
    let why = match tokio::time::timeout(STANDBY_LIMIT, fetched).await {
        Ok(Ok(is_there)) => return is_there,
        Ok(Err(error)) => format!("{error:#}"),
        Err(_) => format!("nothing within {STANDBY_LIMIT:?}"),
    };
    eprintln!("clusterd-backup: {} is not fetched: {why}", name.as_str());
    false
}

async fn fetch_now(flags: &Flags, name: &WalName) -> Result<bool> {
    let archive = &flags.archive;
    let repository = archive.repository.open_unchecked(&archive.unlock)?;
    let along = flags.timeline.map(TimelineId);
    let is_found = stream::fetch(&repository, archive.database, name, along, &flags.path).await?;
    if !is_found {
        // Recovery would take an absent repository for the end of the archive.
        identity::require_present(&repository).await?;
    }
    Ok(is_found)
}

/// `restore_command` without the file's name and place; PostgreSQL runs it in its data directory.
pub fn command_line(
    place: &Place,
    unlock: &Unlock,
    database: u64,
    along: TimelineId,
) -> Result<String> {
    let program = std::env::current_exe()?;
    let mut words = vec![
        command::word(&program.display().to_string()),
        "fetch".to_owned(),
    ];
    for argument in crate::passed_on(place, unlock)? {
        words.push(command::word(&argument));
    }
    words.push(format!(
        "--database {database} --timeline {} --ahead",
        along.0
    ));
    Ok(words.join(" "))
}
