//! Compares how fast Matriarch and pgBackRest's asynchronous `archive-push` archive a WAL backlog.
//!
//! Both servers write the same rows while archiving fails. Then archiving is unblocked and timed
//! until the backlog is empty. The archiver is asleep by then, so a segment switch wakes it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;

use super::fixture::Fixture;
use super::tool::{self, Tool};

/// Rows per statement; about 25 MB of WAL.
const ROWS: u32 = 100_000;
const STATEMENTS: u32 = 40;

/// The archiver tries three times, a second apart, and then sleeps; see `pgarch.c`.
const ASLEEP: Duration = Duration::from_secs(6);

/// Timeout for archiving the backlog.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(600);

/// An unmanaged server that archives with pgBackRest.
pub struct Plain<'a> {
    fixture: &'a Fixture,
    folder: PathBuf,
    processes: u32,
}

impl Plain<'_> {
    /// Starts the server with archiving blocked, and creates the stanza.
    pub fn start(fixture: &Fixture, processes: u32) -> Result<Plain<'_>> {
        let folder = fixture.folder().join("plain");
        let plain = Plain {
            fixture,
            folder,
            processes,
        };
        for name in ["", "repository", "spool", "lock"] {
            let folder = plain.folder.join(name);
            std::fs::create_dir(&folder)?;
            chown_to_postgres(&folder)?;
        }
        let member = fixture.member();
        let mut make = member.host.command_as_postgres(&member.bin.join("initdb"));
        // Use the same segment size as the Matriarch server.
        let size = fixture.segment_bytes()? >> 20;
        make.arg(format!("--wal-segsize={size}"));
        make.args(["-k", "-D"]).arg(plain.data());
        Host::run(make)?;
        let settings = "archive_mode = on\narchive_command = 'false'\nmax_wal_size = '10GB'\n\
                        checkpoint_timeout = '1h'\n";
        std::fs::write(plain.data().join("postgresql.auto.conf"), settings)?;
        Host::run(tool::start_archiving(member, &plain.data()))?;
        std::fs::write(plain.config(), plain.settings())?;
        let mut create = member.host.command_as_postgres(Path::new(tool::PGBACKREST));
        create.arg(format!("--config={}", plain.config().display()));
        create.args(["--stanza=bench", "stanza-create"]);
        Host::run(create)?;
        Ok(plain)
    }

    fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    fn config(&self) -> PathBuf {
        self.folder.join("pgbackrest.conf")
    }

    fn settings(&self) -> String {
        let folder = self.folder.display();
        format!(
            "[global]\nrepo1-path={folder}/repository\nspool-path={folder}/spool\nlock-path={folder}/lock\n\
             log-level-file=off\nlog-level-console=warn\ncompress-type=zst\ncompress-level={}\narchive-async=y\n\
             process-max={}\n[bench]\npg1-path={data}\npg1-socket-path={data}\n",
            tool::LEVEL,
            self.processes,
            data = self.data().display()
        )
    }

    /// Measures pgBackRest's archiving rate, in MB/s.
    pub fn run(&self) -> Result<f64> {
        let config = self.config();
        let set = |command: &str| {
            let set = format!("ALTER SYSTEM SET archive_command = '{command}'");
            self.fixture.psql(&self.data(), &set)?;
            self.fixture.psql(&self.data(), "SELECT pg_reload_conf()")
        };
        set("false")?;
        self.fixture.write(&self.data())?;
        set(&format!(
            "{} --config={} --stanza=bench archive-push %p",
            tool::PGBACKREST,
            config.display()
        ))?;
        let repository = self.folder.join("repository");
        self.fixture
            .until_archived(&self.data(), &self.data(), &repository)
    }

    /// Stops the server. Its files are removed with the cluster.
    pub fn stop(self) -> Result<()> {
        self.fixture.stop(&self.data())
    }
}

impl Fixture {
    /// Measures Matriarch's archiving rate, in MB/s.
    pub fn run_archive(&self) -> Result<f64> {
        let repository = self.repository();
        let allow = |mode: &str| {
            let mut change = std::process::Command::new("chmod");
            change.arg(mode).arg(&repository);
            Host::run(change)
        };
        allow("0")?;
        self.write(&self.socket())?;
        allow("0700")?;
        self.until_archived(&self.socket(), &self.member().data_dir(), &repository)
    }

    fn write(&self, socket: &Path) -> Result<()> {
        let table = "CREATE TABLE IF NOT EXISTS written (number bigint, text text)";
        self.psql(socket, table)?;
        for number in 0..STATEMENTS {
            let from = number * ROWS;
            let rows = format!(
                "INSERT INTO written SELECT it, md5((5 * it)::text) || md5((5 * it + 1)::text) \
                 || md5((5 * it + 2)::text) || md5((5 * it + 3)::text) || md5((5 * it + 4)::text) \
                 FROM generate_series({from}, {}) AS it",
                from + ROWS - 1
            );
            self.psql(socket, &rows)?;
        }
        self.psql(socket, "TRUNCATE written")?;
        std::thread::sleep(ASLEEP);
        Ok(())
    }

    fn until_archived(&self, socket: &Path, data: &Path, repository: &Path) -> Result<f64> {
        let status = data.join("pg_wal/archive_status");
        let waiting = || -> Result<Vec<String>> {
            let entries = std::fs::read_dir(&status)?.flatten();
            let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
            let names = names.filter_map(|name| Some(name.strip_suffix(".ready")?.to_owned()));
            Ok(names.collect())
        };
        let all = waiting()?;
        ensure!(all.len() > 40, "the backlog is too small: {all:?}");
        let began = Instant::now();
        self.psql(socket, "SELECT pg_switch_wal()")?;
        while !waiting()?.is_empty() {
            ensure!(
                began.elapsed() < ARCHIVE_TIMEOUT,
                "{:?} are still not archived",
                waiting()?
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        let took = began.elapsed().as_secs_f64();
        let mut list = std::process::Command::new("find");
        let stored = Host::run({
            list.arg(repository).args(["-type", "f", "-size", "+100k"]);
            list
        })?;
        for name in &all {
            ensure!(stored.contains(name), "{name} is not in the repository");
        }
        let bytes = all.len() as u64 * self.segment_bytes()?;
        Ok((bytes >> 20) as f64 / took)
    }

    /// Measures both tools in alternating order.
    pub fn compare_archives(&self, rounds: usize, processes: u32) -> Result<[(Tool, Vec<f64>); 2]> {
        let plain = Plain::start(self, processes)?;
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            for turn in 0..2 {
                match (round + turn) % 2 {
                    0 => ours.push(self.run_archive()?),
                    _ => theirs.push(plain.run()?),
                }
            }
            eprintln!("archive, round {round}: {ours:?}, {theirs:?} MB/s");
        }
        plain.stop()?;
        Ok([(Tool::Matriarch, ours), (Tool::PgBackRest, theirs)])
    }
}
