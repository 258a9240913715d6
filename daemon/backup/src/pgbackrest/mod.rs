//! A stanza of pgBackRest as a repository, for those who have one: that program takes backups, archives WAL and brings both
//! back. What it holds is shown in our own layout (`shown`), so the plan of a restore, the search for holes and all lists are
//! the same code.

mod info;
mod shown;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cluster_core::model::{Epoch, MemberName};

use crate::chain::BackupType;
use crate::names::WalName;
use crate::restore::make_private;
use crate::tablespaces::{Places, TABLESPACES};
use crate::{Error, Put};

use info::Info;
use shown::Listed;
pub(crate) use shown::Shown;

/// How its place begins; the stanza's name follows.
const SCHEME: &str = "pgbackrest:";
/// Its exit code when a file of WAL is not in the archive.
const NOT_THERE: i32 = 1;
/// Status codes of `info` for a stanza that does not exist, and for an error of any other kind.
const MISSING_STANZA: [u32; 2] = [1, 3];
const OTHER_ERROR: u32 = 99;

/// Time limits: for one file or query (shorter than `archive_command` waits), for a listing of the
/// archive, and for a command that handles whole backups.
const FILE_LIMIT: Duration = Duration::from_secs(100);
const LIST_LIMIT: Duration = Duration::from_secs(600);
const BACKUP_LIMIT: Duration = Duration::from_secs(72 * 3600);

/// Whether a repository is one of pgBackRest's.
pub fn is_place(place: &str) -> bool {
    place.starts_with(SCHEME)
}

/// A stanza, and the file that says where its repository is.
#[derive(Clone, Debug)]
pub struct Stanza {
    name: String,
    config: Option<PathBuf>,
    listed: Listed,
}

/// A running server that is to be copied.
#[derive(Clone, Debug)]
pub struct Server {
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The folder of its socket.
    pub socket_dir: PathBuf,
    /// Its port.
    pub port: u16,
    /// A superuser.
    pub user: String,
    /// Whose it is; kept with the backup.
    pub member: MemberName,
    /// Its epoch; the same.
    pub epoch: Epoch,
}

impl Stanza {
    /// `pgbackrest:NAME`, and pgBackRest's own configuration file if it is not at its usual place.
    ///
    /// # Errors
    /// In words: a name that cannot be.
    pub(crate) fn at(place: &str, config: Option<&Path>) -> Result<Stanza, String> {
        let name = place.strip_prefix(SCHEME).unwrap_or_default();
        let is_good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if name.is_empty() || !name.bytes().all(is_good) {
            return Err(format!(
                "`{name}` is no name of a stanza ({SCHEME}NAME, with letters, digits, `-`, `_` and `.`)"
            ));
        }
        Ok(Stanza {
            name: name.to_owned(),
            config: config.map(Path::to_owned),
            listed: Listed::default(),
        })
    }

    /// A command without its verb. What not every verb knows is given by the environment.
    fn command(&self) -> Command {
        let mut command = Command::new("pgbackrest");
        command.arg(format!("--stanza={}", self.name));
        if let Some(config) = &self.config {
            command.arg(format!("--config={}", config.display()));
        }
        command.env("PGBACKREST_LOG_LEVEL_FILE", "off");
        command.env("PGBACKREST_LOG_LEVEL_CONSOLE", "off");
        command.env("PGBACKREST_LOG_LEVEL_STDERR", "error");
        command.env("PGBACKREST_COMPRESS_TYPE", "zst");
        command
    }

    fn of_data(&self, data_dir: &Path) -> Command {
        let mut command = self.command();
        command.arg(format!("--pg1-path={}", data_dir.display()));
        command
    }

    /// Archives a file that lies in `pg_wal`. The same content again is a success.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub async fn push(&self, file: &Path) -> Result<Put, Error> {
        let data_dir = file.parent().and_then(Path::parent).unwrap_or(file);
        let mut push = self.of_data(data_dir);
        push.arg("archive-push").arg(file);
        require(run(push, FILE_LIMIT).await?).map(|_| Put::Stored)
    }

    /// Creates the stanza for the database in `data_dir`.
    pub async fn create(&self, data_dir: &Path) -> Result<(), Error> {
        let mut create = self.of_data(data_dir);
        create.args(["--no-online", "stanza-create"]);
        require(run(create, FILE_LIMIT).await?).map(drop)
    }

    pub(crate) async fn exists(&self) -> Result<bool, Error> {
        Ok(self.info().await?.is_some())
    }

    /// `None` if the stanza does not exist. `info` exits with 0 even if it cannot read the repository.
    async fn info(&self) -> Result<Option<Info>, Error> {
        let mut command = self.command();
        command.args(["--output=json", "info"]);
        let info = Info::parse(&require(run(command, FILE_LIMIT).await?)?)?;
        if info.status.code == OTHER_ERROR {
            let messages: Vec<&str> = info
                .repo
                .iter()
                .map(|repo| repo.status.message.as_str())
                .collect();
            return Err(Error::Refused(format!(
                "pgbackrest could not read its repository: {}",
                messages.join("; ")
            )));
        }
        Ok(Some(info).filter(|info| !MISSING_STANZA.contains(&info.status.code)))
    }

    /// Brings a file of WAL back for the server in whose data directory this runs; none elsewhere: pgBackRest wants to see
    /// whose WAL it is.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub(crate) async fn fetch(&self, name: &WalName, to: &Path) -> Result<Option<bool>, Error> {
        let here = std::env::current_dir().unwrap_or_default();
        if !here.join("global/pg_control").exists() {
            return Ok(None);
        }
        let mut fetch = self.of_data(&here);
        fetch.arg("archive-get").arg(name.as_str()).arg(to);
        let said = run(fetch, FILE_LIMIT).await?;
        match said.status.code() {
            Some(NOT_THERE) => Ok(Some(false)),
            _ => require(said).map(|_| Some(true)),
        }
    }

    /// Copies a running primary into the repository.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub async fn back_up(&self, server: &Server, kind: BackupType) -> Result<(), Error> {
        let mut copy = self.of_data(&server.data_dir);
        copy.arg(format!("--pg1-socket-path={}", server.socket_dir.display()));
        copy.arg(format!("--pg1-port={}", server.port));
        copy.arg(format!("--pg1-user={}", server.user));
        copy.arg(format!("--annotation=member={}", server.member));
        copy.arg(format!("--annotation=epoch={}", server.epoch.0));
        let kind = match kind {
            BackupType::Full => "full",
            BackupType::Differential => "diff",
            BackupType::Incremental => "incr",
        };
        copy.args(["--start-fast", &format!("--type={kind}"), "backup"]);
        let done = require(run(copy, BACKUP_LIMIT).await?).map(drop);
        self.listed.forget().await;
        done
    }

    /// Compares every file of the repository with its checksum; what is wrong, a line each.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub(crate) async fn verify(&self) -> Result<Vec<String>, Error> {
        let mut verify = self.command();
        verify.args(["--output=text", "--verbose", "verify"]);
        // It ends with 0 whatever it finds.
        let said = require(run(verify, BACKUP_LIMIT).await?)?;
        let said = String::from_utf8_lossy(&said).into_owned();
        let lines: Vec<String> = said.lines().map(|line| line.trim().to_owned()).collect();
        let is_wrong = |line: &String| line.contains("invalid") || line.contains("missing");
        match lines.iter().any(|line| line == "status: ok") {
            true => Ok(Vec::new()),
            false if lines.iter().any(is_wrong) => Ok(lines.into_iter().filter(is_wrong).collect()),
            false => Ok(vec![format!(
                "pgbackrest verify says: {}",
                lines.join("; ")
            )]),
        }
    }

    /// Where the tablespaces of a backup lay.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub(crate) async fn tablespaces(&self, backup: &str) -> Result<Places, Error> {
        let mut ask = self.command();
        ask.args(["--output=json", &format!("--set={backup}"), "info"]);
        let info = Info::parse(&require(run(ask, FILE_LIMIT).await?)?)?;
        Ok(info.tablespaces())
    }

    /// Lays a backup's files down in an empty directory, and its tablespaces where they are to come; recovery is configured elsewhere.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub(crate) async fn restore(
        &self,
        backup: &str,
        into: &Path,
        tablespaces: &Places,
    ) -> Result<(), Error> {
        let mut restore = self.of_data(into);
        // It refuses places within a data directory, and one that is not empty: those come there afterwards.
        let own = into.join(TABLESPACES);
        let _ = std::fs::remove_dir_all(&own);
        let mut beside = into.as_os_str().to_owned();
        beside.push(".tablespaces");
        let beside = PathBuf::from(beside);
        let (inside, outside): (Places, Places) = tablespaces
            .clone()
            .into_iter()
            .partition(|(_, place)| place.starts_with(into));
        let first = inside.keys().map(|it| (it.clone(), beside.join(it)));
        let first: Places = first.collect();
        for (number, place) in first.iter().chain(&outside) {
            restore.arg(format!("--tablespace-map={number}={}", place.display()));
        }
        restore.args([&format!("--set={backup}"), "--type=none", "restore"]);
        let restored = require(run(restore, BACKUP_LIMIT).await?).map(drop);
        if !first.is_empty() {
            make_private(&own)?;
        }
        let moved = first.iter().try_for_each(|(number, from)| {
            std::fs::rename(from, &inside[number]).map_err(|source| Error::File {
                verb: "move",
                path: from.clone(),
                source,
            })
        });
        let _ = std::fs::remove_dir_all(&beside);
        restored.and(moved)
    }

    /// Deletes full backups that are older than so many days, with what builds on them and their WAL. The newest that is older stays:
    /// without it the window would not be whole.
    ///
    /// # Errors
    /// What pgBackRest said.
    pub async fn expire(&self, days: u64) -> Result<(), Error> {
        let mut expire = self.command();
        expire.arg("--repo1-retention-full-type=time");
        expire.arg(format!("--repo1-retention-full={}", days.max(1)));
        expire.arg("expire");
        let done = require(run(expire, BACKUP_LIMIT).await?).map(drop);
        self.listed.forget().await;
        done
    }
}

/// Runs a command, and kills it after `limit`.
async fn run(command: Command, limit: Duration) -> Result<Output, Error> {
    let mut command = tokio::process::Command::from(command);
    let running = Box::pin(command.stdin(Stdio::null()).kill_on_drop(true).output());
    let ran = tokio::time::timeout(limit, running).await.map_err(|_| {
        Error::Refused(format!(
            "pgbackrest did not finish within {} s",
            limit.as_secs()
        ))
    })?;
    ran.map_err(|source| Error::File {
        verb: "run",
        path: "pgbackrest".into(),
        source,
    })
}

fn words(said: &Output) -> String {
    let text = String::from_utf8_lossy(&said.stderr);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join("; ")
}

fn require(said: Output) -> Result<Vec<u8>, Error> {
    match said.status.success() {
        true => Ok(said.stdout),
        false => Err(Error::Refused(format!("pgbackrest: {}", words(&said)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hanging_command_times_out() {
        let mut command = Command::new("sleep");
        command.arg("1000");
        let error = run(command, Duration::from_millis(10)).await.unwrap_err();
        assert!(error.to_string().contains("did not finish"), "{error}");
    }
}
