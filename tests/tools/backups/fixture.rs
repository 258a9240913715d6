//! The benchmark fixture: one member with data, on which each tool is run.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, Member};

use super::tool::{self, Tool};
use super::{Arguments, Run};

/// The approximate size of a row, in bytes.
const ROW: u64 = 250;
/// Rows per statement; few enough to stay within the client's timeout.
const ROWS: u64 = 100_000;
/// The required disk space as a multiple of the data: a staged copy, the repository, the restored
/// copy and WAL.
const SPACE_FACTOR: u64 = 6;

/// A single-member cluster with data, and a working directory.
pub struct Fixture {
    /// The cluster.
    pub cluster: Cluster,
    folder: PathBuf,
    /// The size of all databases, in bytes.
    pub bytes: u64,
}

impl Fixture {
    /// Starts the cluster and loads text that compresses to about half, like typical tables.
    pub fn fill(arguments: &Arguments) -> Result<Fixture> {
        let builder = ClusterBuilder::new("bench-backup").members(1, 0);
        let cluster = builder.repository().mode("async").start()?;
        let folder = cluster.folder.join("bench");
        std::fs::create_dir(&folder)?;
        chown_to_postgres(&folder)?;
        let volume = rustix::fs::statvfs(&folder)?;
        let free = (volume.f_bavail * volume.f_frsize) >> 20;
        ensure!(
            free > SPACE_FACTOR * arguments.size,
            "{} has {free} MB free, but {} MB are needed (set MATRIARCH_SCRATCH to use \
             another volume)",
            folder.display(),
            SPACE_FACTOR * arguments.size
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
        // These statements can be slow, so they run through psql without a timeout.
        let mut fixture = Fixture {
            cluster,
            folder,
            bytes: 0,
        };
        for statement in ["VACUUM ANALYZE filler", "CHECKPOINT"] {
            fixture.psql(&fixture.socket(), statement)?;
        }
        let size = "SELECT sum(pg_database_size(oid))::text FROM pg_database";
        fixture.bytes = fixture.cluster.sql(0, size)?.concat().parse()?;
        Ok(fixture)
    }

    /// The WAL segment size, in bytes.
    pub fn segment_bytes(&self) -> Result<u64> {
        let size = "SELECT setting FROM pg_settings WHERE name = 'wal_segment_size'";
        Ok(self.cluster.sql(0, size)?.concat().parse()?)
    }

    /// The working directory.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The Matriarch repository.
    pub fn repository(&self) -> PathBuf {
        self.cluster.repository()
    }

    /// Runs SQL over a Unix socket, without a timeout.
    pub fn psql(&self, socket: &Path, sql: &str) -> Result<()> {
        self.query(socket, sql).map(drop)
    }

    /// Like [`Self::psql`], but returns the output.
    pub fn query(&self, socket: &Path, sql: &str) -> Result<String> {
        let member = self.member();
        let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
        psql.arg("-h").arg(socket);
        psql.args(["-XqAt", "-d", "postgres", "-c", sql]);
        Host::run(psql)
    }

    /// Stops an unmanaged server.
    pub fn stop(&self, data: &Path) -> Result<()> {
        let member = self.member();
        let mut stop = member.host.command_as_postgres(&member.bin.join("pg_ctl"));
        stop.arg("-D").arg(data).args(["-m", "immediate", "stop"]);
        Host::run(stop).map(drop)
    }

    /// The member that is backed up.
    pub fn member(&self) -> &Member {
        &self.cluster.members[0]
    }

    /// Measures a backup and its restore, then removes both.
    pub fn run(&self, tool: Tool, arguments: &Arguments) -> Result<Run> {
        let (repository, copy) = (self.folder.join("repository"), self.folder.join("copy"));
        self.prepare(tool, &repository, arguments)?;
        let began = Instant::now();
        self.back_up(tool, &repository, arguments)?;
        let backup = began.elapsed().as_secs_f64();
        // Matriarch and pgBackRest both need WAL from Matriarch's archive to reach consistency.
        self.cluster.wait_archived()?;
        let began = Instant::now();
        self.restore(tool, &repository, &copy, arguments)?;
        let result = self.query_copy(&copy)?;
        let restore = began.elapsed().as_secs_f64();
        ensure!(
            result.trim() == "t",
            "the restored copy is incomplete: {result}"
        );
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
            chown_to_postgres(repository)?;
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
                chown_to_postgres(copy)?;
                let mut command = self.pgbackrest(repository, copy, arguments);
                command.arg("--type=default");
                command.arg(format!(
                    "--recovery-option=restore_command={}",
                    self.restore_command()?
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

    /// A `restore_command` that reads Matriarch's archive.
    fn restore_command(&self) -> Result<String> {
        let database = "SELECT system_identifier::text FROM pg_control_system()";
        Ok(format!(
            "{} fetch --repository {} --database {} %f %p",
            self.cluster.backup_program().display(),
            self.cluster.repository().display(),
            self.cluster.sql(0, database)?.concat()
        ))
    }

    /// The member's socket directory.
    pub fn socket(&self) -> PathBuf {
        self.member().state_dir().join("socket")
    }

    /// Queries the restored copy for its data.
    fn query_copy(&self, copy: &Path) -> Result<String> {
        let member = self.member();
        let mut command = member.host.command_as_postgres(&member.bin.join("psql"));
        command.args(["-XAtc", "SELECT max(number) > 0 FROM filler"]);
        command.arg(format!("host={} dbname=postgres", copy.display()));
        Host::run(command)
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

    /// The daemon's peak resident memory, in bytes.
    pub fn peak_memory(&self) -> Result<u64> {
        let pid = self.member().daemon_pid()?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kilobytes = line.and_then(|line| line.split_whitespace().next());
        Ok(kilobytes.context("VmHWM")?.parse::<u64>()? << 10)
    }

    /// Tears down the cluster.
    pub fn finish(self) -> Result<()> {
        self.cluster.finish()
    }
}

/// The directory of the backups in a Matriarch repository.
fn backups(repository: &Path) -> Result<PathBuf> {
    let mut databases = std::fs::read_dir(repository)?.flatten();
    let database = databases
        .find(|entry| entry.path().is_dir())
        .context("the repository has no database directory")?;
    Ok(database.path().join("backup"))
}

/// The size of the backups in a repository, in bytes.
pub fn size_of(repository: &Path, tool: Tool) -> Result<u64> {
    let folder = match tool {
        Tool::Matriarch => backups(repository)?,
        Tool::PgBackRest | Tool::BaseBackup => repository.to_owned(),
    };
    let mut command = std::process::Command::new("du");
    command.arg("-sb").arg(folder);
    let output = Host::run(command)?;
    let bytes = output
        .split_whitespace()
        .next()
        .context("unexpected output of du")?;
    Ok(bytes.parse()?)
}
