//! `clusterd-backup external`: runs the operator's own `archive_command` and `restore_command`.
//!
//! PostgreSQL starts it in the data directory, so the commands run as they would without a cluster.

mod duplicates;

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use cluster_backup::format::lineage::SegmentSize;
use cluster_backup::format::names::WalName;
use cluster_backup::local::history_file;
use cluster_core::TimelineId;
use cluster_core::base::wal::timeline::parse_history;

/// The temporary copy of an archived file, beside the one that it is compared with.
fn archived_copy(path: &str) -> String {
    let copy = Path::new(path).with_file_name("clusterd-archived");
    copy.display().to_string()
}

#[derive(Subcommand)]
pub enum External {
    /// Archive a file, if the daemon confirms this server's epoch.
    Archive {
        #[arg(long)]
        socket: PathBuf,
        #[arg(long)]
        archive_command: String,
        #[arg(long)]
        restore_command: Option<String>,
        name: String,
    },
    /// Archive a segment that the primary lacks.
    Deliver {
        #[arg(long)]
        archive_command: String,
        #[arg(long)]
        restore_command: Option<String>,
        path: String,
    },
    /// Fetch a file for a standby, if it leads to the primary's timeline.
    Restore {
        #[arg(long)]
        restore_command: String,
        #[arg(long)]
        timeline: u32,
        name: String,
        path: String,
    },
}

pub fn run(command: External) -> Result<ExitCode> {
    let is_done = match command {
        External::Archive {
            socket,
            archive_command,
            restore_command,
            name,
        } => {
            crate::commands::push::run(&socket, &name)?;
            let deliver = |name: &str| {
                archive(
                    &archive_command,
                    restore_command.as_deref(),
                    &format!("pg_wal/{name}"),
                )
            };
            duplicates::take_delivered(&name)?
                || deliver(&name)?
                || restore_command.is_none() && duplicates::settle(&name, deliver)?
        }
        External::Deliver {
            archive_command,
            restore_command,
            path,
        } => archive(&archive_command, restore_command.as_deref(), &path)?,
        External::Restore {
            restore_command,
            timeline,
            name,
            path,
        } => restore(
            &restore_command,
            TimelineId(timeline),
            &WalName::parse(&name)?,
            &path,
        )?,
    };
    Ok(if is_done {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn archive(command: &str, restore_command: Option<&str>, path: &str) -> Result<bool> {
    let name = path.rsplit('/').next().unwrap_or(path);
    history_file::remove_pending_comment(Path::new(path))
        .with_context(|| format!("could not restore {path}"))?;
    // A placeholder is archived only if it is known not to replace a real history file.
    if history_file::is_placeholder(Path::new(path)) {
        let copy = archived_copy(path);
        let is_known =
            restore_command.map_or(Ok(true), |restore| fetch_copy(restore, name, &copy))?;
        let _ = fs::remove_file(copy);
        return Ok(is_known || shell(command, name, path)?);
    }
    Ok(shell(command, name, path)?
        || restore_command.map_or(Ok(false), |restore| is_archived(restore, name, path))?)
}

/// Fetches an archived file to `copy`. Returns whether the archive has it.
fn fetch_copy(restore_command: &str, name: &str, copy: &str) -> Result<bool> {
    // An interrupted comparison may have left one.
    let _ = fs::remove_file(copy);
    shell(restore_command, name, copy)
}

/// A new primary submits segments again, and many archive commands refuse a file that exists.
fn is_archived(restore_command: &str, name: &str, path: &str) -> Result<bool> {
    let copy = &archived_copy(path);
    if !fetch_copy(restore_command, name, copy)? {
        return Ok(false);
    }
    // Another site has used the id. The history files of later timelines include this one's content.
    if history_file::discard_placeholder(Path::new(copy))? {
        eprintln!("clusterd-backup: the archive keeps its placeholder for {name}");
        return Ok(true);
    }
    let files = [File::open(copy)?, File::open(path)?];
    fs::remove_file(copy)?;
    loop {
        let mut chunks = [Vec::new(), Vec::new()];
        for (file, chunk) in files.iter().zip(&mut chunks) {
            file.take(1 << 20).read_to_end(chunk)?;
        }
        ensure!(
            chunks[0] == chunks[1],
            "{name} is in the archive with different content"
        );
        if chunks[0].is_empty() {
            return Ok(true);
        }
    }
}

/// Hides later timelines, and segments that an earlier timeline continued after it was abandoned.
/// Supplies a history file for each timeline id that was skipped.
fn restore(command: &str, timeline: TimelineId, name: &WalName, path: &str) -> Result<bool> {
    let file_timeline = name.timeline();
    if file_timeline > timeline {
        return Ok(false);
    }
    if !shell(command, name.as_str(), path)? || history_file::discard_placeholder(Path::new(path))?
    {
        let may_be_skipped = name.history().is_some_and(|id| id < timeline);
        if !may_be_skipped || !shell(command, &timeline.history_file(), path)? {
            return Ok(false);
        }
        let later = String::from_utf8_lossy(&fs::read(path)?).into_owned();
        fs::remove_file(path)?;
        let written = history_file::write_placeholder(file_timeline, &later, Path::new(path));
        return written.with_context(|| format!("could not write {path}"));
    }
    if file_timeline == timeline || !name.is_segment() {
        return Ok(true);
    }
    let size =
        SegmentSize::new(fs::metadata(path)?.len()).context("the WAL segment is incomplete")?;
    let number = size.segment(name).context("invalid segment name")?.number;
    let file = format!("pg_wal/{}", timeline.history_file());
    let history = fs::read(&file).with_context(|| format!("could not read {file}"))?;
    let history =
        parse_history(&String::from_utf8_lossy(&history)).context("invalid timeline history")?;
    Ok(history
        .iter()
        .any(|line| line.parent == file_timeline && size.begin(number + 1) <= line.end))
}

fn shell(template: &str, name: &str, path: &str) -> Result<bool> {
    // `%r` allows removing older files, which other members may need, so it names the first possible one.
    let expand = |part: &str| {
        part.replace("%f", name)
            .replace("%p", path)
            .replace("%r", &"0".repeat(24))
    };
    let command = template
        .split("%%")
        .map(expand)
        .collect::<Vec<_>>()
        .join("%");
    let uid = rustix::process::geteuid().as_raw();
    Ok(Command::new("/bin/sh")
        .env_clear()
        .envs(cluster_host::user::command_environment(
            uid,
            std::env::vars(),
        ))
        .args(["-c", &command])
        .status()
        .context("could not run /bin/sh")?
        .success())
}
