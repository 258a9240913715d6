//! One round: each operation once for each tool, with a check of its result.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::signal;
use nix::sys::signal::Signal;

use super::Operation::{self, Delta, Fetch, Full, Incremental, Push, Restore};
use super::commands::Commands;
use super::fixture::{Fixture, data_files, empty_directory};
use super::floor::{Floor, Mark};
use super::report::Report;
use super::{Arguments, Tool, meter};

/// PostgreSQL's `FirstNormalObjectId`. Catalogs can change whenever a session reads them.
const FIRST_USER_FILE: u32 = 16384;
const SUMMARY: &str = "SELECT count(*), sum(version) FROM tenant0.orders";

struct Round<'a> {
    fixture: &'a Fixture,
    arguments: &'a Arguments,
    commands: Commands<'a>,
    report: &'a mut Report,
    /// The data directory that is restored.
    copy: PathBuf,
}

/// Runs a round on empty repositories.
pub fn run(fixture: &Fixture, arguments: &Arguments, report: &mut Report) -> Result<()> {
    let mut round = Round {
        fixture,
        arguments,
        commands: Commands::prepare(fixture, arguments)?,
        report,
        copy: fixture.copies().join("data"),
    };
    empty_directory(&fixture.copies())?;
    if arguments.selects_any(&[Full, Incremental, Restore, Delta]) {
        round.full_floors()?;
        for (turn, &tool) in arguments.tool.iter().enumerate() {
            let before_change = round.back_up_and_restore(tool)?;
            if let Some(mark) = before_change.filter(|_| turn + 1 == arguments.tool.len()) {
                round.incremental_floors(mark)?;
            }
            empty_directory(&fixture.copies())?;
        }
    }
    if arguments.selects_any(&[Push, Fetch]) {
        round.transfer_wal()?;
    }
    Ok(())
}

impl Round<'_> {
    fn measure(&mut self, operation: Operation, tool: Tool, command: Command) -> Result<()> {
        let cost = meter::measure(self.fixture, tool, || Host::run(command).map(drop))?;
        self.report.add(self.fixture.store, operation, tool, cost);
        Ok(())
    }

    fn add_floor(&mut self, operation: Operation, time: Duration) {
        self.report.add_floor(self.fixture.store, operation, time);
    }

    fn full_floors(&mut self) -> Result<()> {
        self.fixture.sql("CHECKPOINT")?;
        let floor = Floor::full(self.fixture, self.arguments)?;
        self.add_floor(Full, floor.stored_in);
        if self.arguments.selects_any(&[Restore, Delta]) {
            self.add_floor(Restore, floor.restore(&self.copy)?);
            self.compare_copy()?;
            empty_directory(&self.fixture.copies())?;
        }
        floor.remove()
    }

    /// Repeats the work of a tool's turn, on the copy that it has left.
    fn incremental_floors(&mut self, before_change: Mark) -> Result<()> {
        let floor = Floor::incremental(self.fixture, self.arguments, before_change)?;
        self.add_floor(Incremental, floor.stored_in);
        if self.arguments.selects_any(&[Delta]) {
            self.add_floor(Delta, floor.delta(&self.copy)?);
        }
        floor.remove()
    }

    fn wal_floors(&mut self, segments: &[String]) -> Result<()> {
        let floor = Floor::push(self.fixture, self.arguments, segments)?;
        self.add_floor(Push, floor.stored_in);
        if self.arguments.selects_any(&[Fetch]) {
            self.add_floor(Fetch, floor.fetch(&self.fixture.copies())?);
            self.compare_segments(segments)?;
        }
        floor.remove()
    }

    /// Returns the state before the change, if there was one.
    fn back_up_and_restore(&mut self, tool: Tool) -> Result<Option<Mark>> {
        let arguments = self.arguments;
        let summary = self.back_up(Full, tool)?;
        if arguments.selects_any(&[Restore, Delta]) {
            self.restore(Restore, tool)?;
            if !arguments.selects_any(&[Delta]) {
                self.check_server(&summary)?;
            }
        }
        if !arguments.selects_any(&[Incremental, Delta]) {
            return Ok(None);
        }
        let before_change = Mark::now(self.fixture)?;
        self.change()?;
        let summary = self.back_up(Incremental, tool)?;
        if arguments.selects_any(&[Delta]) {
            self.restore(Delta, tool)?;
            self.check_server(&summary)?;
        }
        Ok(Some(before_change))
    }

    /// Returns the result of [`SUMMARY`] in the backup.
    fn back_up(&mut self, operation: Operation, tool: Tool) -> Result<String> {
        let fixture = self.fixture;
        let summary = fixture.sql(SUMMARY)?;
        fixture.sql("CHECKPOINT")?;
        fixture.cluster.wait_archived()?;
        self.measure(
            operation,
            tool,
            self.commands.backup(tool, operation == Full)?,
        )?;
        fixture.cluster.wait_archived()?;
        Ok(summary)
    }

    /// Updates the newest 1 % of the orders and one in 2,000 of the others, and adds 1 % of events.
    fn change(&self) -> Result<()> {
        let (all, recent) = (self.fixture.orders, self.fixture.orders / 100);
        let statements = format!(
            "UPDATE orders SET version = version + 1 WHERE id BETWEEN {all} - {recent} AND {all}; \
             UPDATE orders SET version = version + 1 WHERE id = ANY (ARRAY(SELECT generate_series(1, {all}, 2000))); \
             INSERT INTO events SELECT id, {all} + id, now(), payload FROM events LIMIT {recent}"
        );
        let mut tenants = self.fixture.tenants.iter();
        tenants.try_for_each(|tenant| {
            self.fixture
                .sql(&format!("SET search_path = {tenant}; {statements}"))
                .map(drop)
        })
    }

    fn restore(&mut self, operation: Operation, tool: Tool) -> Result<()> {
        self.measure(
            operation,
            tool,
            self.commands.restore(tool, &self.copy, operation == Delta),
        )?;
        self.compare_copy()
    }

    /// Compares every file of the tables and indexes with the idle server's.
    fn compare_copy(&self) -> Result<()> {
        let data = self.fixture.member().data_dir();
        for file in data_files(&data)? {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let number = name
                .split(['_', '.'])
                .next()
                .and_then(|number| number.parse().ok());
            if number >= Some(FIRST_USER_FILE) {
                require_equal(&data.join(&file), &self.copy.join(&file))?;
            }
        }
        Ok(())
    }

    /// Starts the copy and queries it.
    fn check_server(&self, expected: &str) -> Result<()> {
        let (fixture, copy) = (self.fixture, self.copy.display());
        let pg_ctl = format!("{}/pg_ctl -D {copy}", fixture.member().bin.display());
        Host::run(self.commands.shell(&format!(
            "{pg_ctl} start -t 600 -l {copy}.log -o '-k {copy} -c listen_addresses= -c archive_mode=off -c fsync=off' \
             || {{ cat {copy}.log; exit 1; }}"
        )))?;
        let found = fixture.sql_at(&self.copy, SUMMARY)?;
        ensure!(
            found == expected,
            "the copy has {found} instead of {expected}"
        );
        Host::run(self.commands.shell(&format!("{pg_ctl} stop -m immediate"))).map(drop)
    }

    /// Takes the place of PostgreSQL's archiver, so that both tools get the same segments.
    fn transfer_wal(&mut self) -> Result<()> {
        let (fixture, arguments) = (self.fixture, self.arguments);
        let data = fixture.member().data_dir();
        let archiver = fixture.member().postgres_process("archiver")?;
        fixture.cluster.wait_archived()?;
        signal(archiver, Signal::SIGSTOP)?;
        let segments = self.write_backlog()?;
        self.report.wal_megabytes = segments.len() as u64 * arguments.segment;
        self.wal_floors(&segments)?;
        for (turn, &tool) in arguments.tool.iter().enumerate() {
            if turn > 0 {
                Host::run(self.for_each(&segments, &data, "mv $status.done $status.ready"))?;
            }
            let push = self
                .commands
                .archive_command(tool)?
                .replace("%p", "pg_wal/%f");
            let push = format!("{push}; mv $status.ready $status.done");
            self.measure(Push, tool, self.for_each(&segments, &data, &push))?;
            if arguments.selects_any(&[Fetch]) {
                self.fetch(tool, &segments)?;
            }
        }
        signal(archiver, Signal::SIGCONT)?;
        // Matriarch's archive may lack the backlog, but the next round has a new one.
        fixture.sql("DROP TABLE backlog").map(drop)
    }

    /// Returns the first segments that wait for the archiver, the same number in every round.
    fn write_backlog(&self) -> Result<Vec<String>> {
        let fixture = self.fixture;
        let count = (fixture.size / 2).min(512).div_ceil(self.arguments.segment);
        fixture.sql("CREATE TABLE backlog (LIKE tenant0.events)")?;
        loop {
            let ready = fixture.sql(&format!(
                "TRUNCATE backlog; INSERT INTO backlog SELECT * FROM tenant0.events LIMIT 50000; \
                 SELECT left(name, 24) FROM pg_ls_archive_statusdir() WHERE name ~ '^.{{24}}.ready' ORDER BY 1 LIMIT {count}"
            ))?;
            if ready.lines().count() as u64 == count {
                return Ok(ready.lines().map(str::to_owned).collect());
            }
        }
    }

    fn fetch(&mut self, tool: Tool, segments: &[String]) -> Result<()> {
        let data = self.fixture.member().data_dir();
        // pgBackRest identifies the archive by the control file.
        let mut prepare = self
            .commands
            .shell("mkdir -p $2/global $2/pg_wal; cp $1/global/pg_control $2/global");
        let into = self.fixture.scratch().join(format!("{tool:?}"));
        prepare.arg(&data).arg(&into);
        Host::run(prepare)?;
        let copies = self.fixture.copies();
        let fetch = format!(
            "{}; mv %p {}/%f",
            self.commands.restore_command(tool, &into),
            copies.display()
        );
        let fetch = fetch.replace("%p", "pg_wal/RECOVERYXLOG");
        self.measure(Fetch, tool, self.for_each(segments, &into, &fetch))?;
        self.compare_segments(segments)
    }

    /// Compares the fetched segments with the server's, and removes them.
    fn compare_segments(&self, segments: &[String]) -> Result<()> {
        let (data, copies) = (self.fixture.member().data_dir(), self.fixture.copies());
        for segment in segments {
            require_equal(&data.join("pg_wal").join(segment), &copies.join(segment))?;
        }
        empty_directory(&copies)
    }

    /// A command that runs `script` in a data directory for one segment, `%f`, after the other.
    fn for_each(&self, segments: &[String], data: &Path, script: &str) -> Command {
        let mut shell = self.commands.shell(r#"for step; do eval "$step"; done"#);
        let script = format!("status=pg_wal/archive_status/%f; {script}");
        shell.args(segments.iter().map(|segment| script.replace("%f", segment)));
        shell.current_dir(data);
        shell
    }
}

fn require_equal(original: &Path, copy: &Path) -> Result<()> {
    const CHUNK: u64 = 256 << 10;
    let open = |path: &Path| File::open(path).with_context(|| format!("open {}", path.display()));
    let mut sides = [(open(original)?, Vec::new()), (open(copy)?, Vec::new())];
    loop {
        for (file, bytes) in &mut sides {
            bytes.clear();
            file.take(CHUNK).read_to_end(bytes)?;
        }
        let [(_, expected), (_, found)] = &sides;
        ensure!(
            found == expected,
            "{} differs from {}",
            copy.display(),
            original.display()
        );
        if found.is_empty() {
            return Ok(());
        }
    }
}
