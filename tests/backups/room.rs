//! One member with data, and a run of each tool on it.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster_tests::host::Host;
use cluster_tests::member::give_to_postgres;
use cluster_tests::{Cluster, Member, Wanted};

use crate::tool::{self, Tool};
use crate::{Arguments, Run};

/// About what a row takes. Unit: bytes.
const ROW: u64 = 250;
/// Rows of a statement: none takes longer than a client waits.
const ROWS: u64 = 100_000;
/// So many times the data must fit: a copy before it is stored, the repository, what is restored, WAL.
const ROOM: u64 = 6;

/// The member, and where everything lies.
pub struct Room {
    /// The cluster of one member.
    pub cluster: Cluster,
    folder: PathBuf,
    /// The database's size. Unit: bytes.
    pub bytes: u64,
}

impl Room {
    /// Text that compresses to about half, as tables do.
    pub fn fill(arguments: &Arguments) -> Result<Room> {
        let wanted = Wanted::new("bench-backup").members(1, 0);
        let cluster = wanted.repository().mode("async").start()?;
        let folder = cluster.folder.join("bench");
        std::fs::create_dir(&folder)?;
        give_to_postgres(&folder)?;
        let volume = rustix::fs::statvfs(&folder)?;
        let free = (volume.f_bavail * volume.f_frsize) >> 20;
        ensure!(
            free > ROOM * arguments.size,
            "{} has {free} MB, {} are needed (MATRIARCH_SCRATCH names another place)",
            folder.display(),
            ROOM * arguments.size
        );
        cluster.sql(
            0,
            "CREATE TABLE filler (number bigint PRIMARY KEY, text text)",
        )?;
        for from in (0..(arguments.size << 20) / ROW).step_by(ROWS as usize) {
            cluster.sql(
                0,
                &format!(
                    "INSERT INTO filler SELECT it, md5((5 * it)::text) || md5((5 * it + 1)::text) \
                     || md5((5 * it + 2)::text) || md5((5 * it + 3)::text) || md5((5 * it + 4)::text) \
                     FROM generate_series({from}, {}) AS it",
                    from + ROWS - 1
                ),
            )?;
        }
        // These take as long as they take: no client waits.
        let mut room = Room {
            cluster,
            folder,
            bytes: 0,
        };
        for long in ["VACUUM ANALYZE filler", "CHECKPOINT"] {
            room.psql(&room.socket(), long)?;
        }
        let size = "SELECT sum(pg_database_size(oid))::text FROM pg_database";
        room.bytes = room.cluster.sql(0, size)?.concat().parse()?;
        Ok(room)
    }

    /// How large a file of WAL is.
    pub fn segment_bytes(&self) -> Result<u64> {
        let size = "SELECT setting FROM pg_settings WHERE name = 'wal_segment_size'";
        Ok(self.cluster.sql(0, size)?.concat().parse()?)
    }

    /// Where everything lies.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Ours.
    pub fn repository(&self) -> PathBuf {
        self.cluster.repository()
    }

    /// On a server by its socket, however long it takes.
    pub fn psql(&self, socket: &Path, sql: &str) -> Result<()> {
        self.query(socket, sql).map(drop)
    }

    /// The same, returning the rows.
    pub fn query(&self, socket: &Path, sql: &str) -> Result<String> {
        let member = self.member();
        let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
        psql.arg("-h").arg(socket);
        psql.args(["-XqAt", "-d", "postgres", "-c", sql]);
        Host::run(psql)
    }

    /// A server that nobody manages.
    pub fn stop(&self, data: &Path) -> Result<()> {
        let member = self.member();
        let mut stop = member.host.command_as_postgres(&member.bin.join("pg_ctl"));
        stop.arg("-D").arg(data).args(["-m", "immediate", "stop"]);
        Host::run(stop).map(drop)
    }

    /// The one that all copy.
    pub fn member(&self) -> &Member {
        &self.cluster.members[0]
    }

    /// A backup, and a restore from it; nothing of them stays.
    pub fn run(&self, tool: Tool, arguments: &Arguments) -> Result<Run> {
        let (repository, copy) = (self.folder.join("repository"), self.folder.join("copy"));
        self.prepare(tool, &repository, arguments)?;
        let began = Instant::now();
        self.back_up(tool, &repository, arguments)?;
        let backup = began.elapsed().as_secs_f64();
        // What makes the copy consistent lies in our archive for two of them.
        self.cluster.wait_archived()?;
        let began = Instant::now();
        self.restore(tool, &repository, &copy, arguments)?;
        let answer = self.ask(&copy)?;
        let restore = began.elapsed().as_secs_f64();
        ensure!(answer.trim() == "t", "the copy is not whole: {answer}");
        let stored = match tool {
            Tool::Matriarch => self.cluster.repository(),
            Tool::PgBackRest | Tool::BaseBackup => repository.clone(),
        };
        let stored = size_of(&stored, tool)?;
        self.clear(tool, &repository, &copy)?;
        Ok(Run {
            backup,
            restore,
            stored,
        })
    }

    /// Creates the repository of a tool that needs one.
    pub fn prepare(&self, tool: Tool, repository: &Path, arguments: &Arguments) -> Result<()> {
        if tool == Tool::PgBackRest {
            std::fs::create_dir(repository)?;
            give_to_postgres(repository)?;
            let mut create = self.pgbackrest(repository, &self.member().data_dir(), arguments);
            create.args(["--no-online", "stanza-create"]);
            Host::run(create)?;
        }
        Ok(())
    }

    fn back_up(&self, tool: Tool, repository: &Path, arguments: &Arguments) -> Result<()> {
        let command = match tool {
            Tool::Matriarch => return self.cluster.ctl(&["backup", "create", "--full"]).map(drop),
            Tool::PgBackRest => {
                let data = self.member().data_dir();
                let mut command = self.pgbackrest(repository, &data, arguments);
                command.arg(format!("--pg1-socket-path={}", self.socket().display()));
                command.args([
                    "--start-fast",
                    "--no-archive-check",
                    "--type=full",
                    "backup",
                ]);
                command
            }
            Tool::BaseBackup => tool::base_backup(self.member(), &self.socket(), repository),
        };
        Host::run(command).map(drop)
    }

    fn restore(
        &self,
        tool: Tool,
        repository: &Path,
        copy: &Path,
        arguments: &Arguments,
    ) -> Result<()> {
        let member = self.member();
        match tool {
            Tool::Matriarch => {
                let program = self.cluster.backup_program();
                let mut command = member.host.command_as_postgres(&program);
                command.arg("restore").arg("--repository");
                command
                    .arg(self.cluster.repository())
                    .arg("--into")
                    .arg(copy);
                command
                    .args(["--latest", "--start", "--bin-dir"])
                    .arg(&member.bin);
                return Host::run(command).map(drop);
            }
            Tool::PgBackRest => {
                std::fs::create_dir(copy)?;
                give_to_postgres(copy)?;
                let mut command = self.pgbackrest(repository, copy, arguments);
                command.arg("--type=default");
                command.arg(format!(
                    "--recovery-option=restore_command={}",
                    self.fetch()?
                ));
                command.arg("restore");
                Host::run(command)?;
            }
            Tool::BaseBackup => drop(Host::run(tool::unpack(member, repository, copy))?),
        }
        Host::run(tool::start(member, copy)).map(drop)
    }

    /// pgBackRest with the options that all its commands share.
    pub fn pgbackrest(
        &self,
        repository: &Path,
        data: &Path,
        arguments: &Arguments,
    ) -> std::process::Command {
        tool::pgbackrest(self.member(), repository, data, arguments.processes)
    }

    /// WAL from our archive.
    fn fetch(&self) -> Result<String> {
        let database = "SELECT system_identifier::text FROM pg_control_system()";
        Ok(format!(
            "{} fetch --repository {} --database {} %f %p",
            self.cluster.backup_program().display(),
            self.cluster.repository().display(),
            self.cluster.sql(0, database)?.concat()
        ))
    }

    /// Where it listens.
    pub fn socket(&self) -> PathBuf {
        self.member().state_dir().join("socket")
    }

    /// Whether the last row is there.
    fn ask(&self, copy: &Path) -> Result<String> {
        let member = self.member();
        let mut ask = member.host.command_as_postgres(&member.bin.join("psql"));
        ask.args(["-XAtc", "SELECT max(number) > 0 FROM filler"]);
        ask.arg(format!("host={} dbname=postgres", copy.display()));
        Host::run(ask)
    }

    fn clear(&self, tool: Tool, repository: &Path, copy: &Path) -> Result<()> {
        self.stop(copy)?;
        std::fs::remove_dir_all(copy).context("remove the copy")?;
        let stored = match tool {
            Tool::Matriarch => backups(&self.cluster.repository())?,
            Tool::PgBackRest | Tool::BaseBackup => repository.to_owned(),
        };
        std::fs::remove_dir_all(stored).context("remove the backup")
    }

    /// The most memory that the daemon has had. Unit: bytes.
    pub fn peak_memory(&self) -> Result<u64> {
        let pid = self.member().daemon_pid()?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kilobytes = line.and_then(|line| line.split_whitespace().next());
        Ok(kilobytes.context("VmHWM")?.parse::<u64>()? << 10)
    }

    /// Takes everything down.
    pub fn finish(self) -> Result<()> {
        self.cluster.finish()
    }
}

/// The folder of all our backups.
fn backups(repository: &Path) -> Result<PathBuf> {
    let mut databases = std::fs::read_dir(repository)?.flatten();
    let database = databases
        .find(|entry| entry.path().is_dir())
        .context("a database")?;
    Ok(database.path().join("backup"))
}

/// The size of the backups in a repository, in bytes.
pub fn size_of(repository: &Path, tool: Tool) -> Result<u64> {
    let folder = match tool {
        Tool::Matriarch => backups(repository)?,
        Tool::PgBackRest | Tool::BaseBackup => repository.to_owned(),
    };
    let mut ask = std::process::Command::new("du");
    ask.arg("-sb").arg(folder);
    let said = Host::run(ask)?;
    let bytes = said.split_whitespace().next().context("a number")?;
    Ok(bytes.parse()?)
}
