//! Incremental backups after 1 % of the rows changed, beside pgBackRest with bundling and block incremental.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::measure::benchmarks;
use cluster_tests::wait_until;

use super::Arguments;
use super::fixture::{Fixture, size_of};
use super::tool::Tool;

const TOOLS: [Tool; 2] = [Tool::Matriarch, Tool::PgBackRest];
const DIGEST: &str = "SELECT count(*), sum(hashtext(text)::int8 # number) FROM filler";

/// One backup.
#[derive(Clone, Copy, Debug)]
struct Sample {
    seconds: f64,
    /// Growth of the repository, without the WAL archive.
    megabytes: f64,
}

/// Returns the heading and the text of the report.
pub fn compare(fixture: &Fixture, arguments: &Arguments) -> Result<(String, String)> {
    let repository = fixture.folder().join("repository");
    fixture.prepare(Tool::PgBackRest, &repository, arguments)?;
    fixture
        .cluster
        .ctl(&["settings", "set", "incrementals=100", "--yes"])?;
    let rows: usize = fixture
        .cluster
        .sql(0, "SELECT (max(number) + 1)::text FROM filler")?
        .concat()
        .parse()?;
    let heading = format!("## Incremental backups, `--size {}`\n", arguments.size);
    let mut text = format!(
        "{heading}\n| backup | Matriarch, MB | pgBackRest, MB | ratio | Matriarch, s | pgBackRest, s | ratio |\n\
         |---|--:|--:|--:|--:|--:|--:|\n"
    );
    let mut turn = 0;
    for (name, rounds) in [
        ("full, once", 1),
        ("adjacent", arguments.rounds),
        ("scattered", arguments.rounds),
    ] {
        let mut samples = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            let first = rows * (2 * round + 1) / (2 * rounds + 1);
            match name {
                "adjacent" => update(
                    fixture,
                    &format!("number >= {first} AND number < {}", first + rows / 100),
                )?,
                "scattered" => update(fixture, &format!("number % 100 = {}", round * 37 % 100))?,
                _ => {}
            }
            for index in [turn % 2, (turn + 1) % 2] {
                let sample = measure(fixture, TOOLS[index], turn == 0, &repository, arguments)?;
                eprintln!("{name}, round {round}: {}: {sample:?}", TOOLS[index].name());
                samples[index].push(sample);
            }
            turn += 1;
        }
        let (size, time) = (
            cells(&samples, |sample| sample.megabytes),
            cells(&samples, |sample| sample.seconds),
        );
        writeln!(text, "| {name} | {size} | {time} |")?;
    }
    writeln!(
        text,
        "\n{} MB of data, median of {} rounds, {} pgBackRest processes. Peak memory of `clusterd`: {} MiB.\n\nMachine: {}.",
        fixture.bytes >> 20,
        arguments.rounds,
        arguments.processes,
        fixture.peak_memory()? >> 20,
        benchmarks::machine("the server and one tool at a time", None)
    )?;
    settle(fixture)?;
    let copy = fixture.cluster.restore("copy", &["--latest"])?;
    let (restored, original) = (
        copy.sql(DIGEST)?.concat(),
        fixture.query(&fixture.socket(), DIGEST)?,
    );
    copy.remove()?;
    ensure!(
        restored == original.trim(),
        "the chain restores to {restored}, expected {original}"
    );
    Ok((heading, text))
}

/// The new values are as long and as compressible as the old ones.
fn update(fixture: &Fixture, condition: &str) -> Result<()> {
    fixture.psql(
        &fixture.socket(),
        &format!("UPDATE filler SET text = reverse(text) WHERE {condition}"),
    )
}

/// Keeps the work caused by the update out of either tool's time.
fn settle(fixture: &Fixture) -> Result<()> {
    fixture.psql(&fixture.socket(), "CHECKPOINT")?;
    wait_until("the archiver", Duration::from_secs(1800), || {
        fixture
            .cluster
            .wait_archived()
            .map_err(|error| error.to_string())
    })
}

fn measure(
    fixture: &Fixture,
    tool: Tool,
    is_full: bool,
    repository: &Path,
    arguments: &Arguments,
) -> Result<Sample> {
    settle(fixture)?;
    let stored = if tool == Tool::Matriarch {
        fixture.repository()
    } else {
        repository.to_owned()
    };
    let before = if is_full { 0 } else { size_of(&stored, tool)? };
    let began = Instant::now();
    if tool == Tool::Matriarch {
        let output = fixture.cluster.ctl(&["backup", "create"])?;
        ensure!(output.contains("(since ") != is_full, "{output}");
    } else {
        let mut command = fixture.pgbackrest(repository, &fixture.member().data_dir(), arguments);
        command.arg(format!("--pg1-socket-path={}", fixture.socket().display()));
        // Version 2.45 has block incremental as a beta feature.
        command.env("PGBACKREST_BETA", "y");
        command.args([
            "--start-fast",
            "--no-archive-check",
            "--repo1-bundle",
            "--repo1-block",
        ]);
        command.args([
            if is_full {
                "--type=full"
            } else {
                "--type=incr"
            },
            "backup",
        ]);
        Host::run(command)?;
    }
    let seconds = began.elapsed().as_secs_f64();
    let megabytes = (size_of(&stored, tool)? - before) as f64 / f64::from(1 << 20);
    Ok(Sample { seconds, megabytes })
}

/// Both medians and their ratio.
fn cells(samples: &[Vec<Sample>; 2], value: fn(&Sample) -> f64) -> String {
    let [ours, theirs] = samples.each_ref().map(|samples| {
        let mut values: Vec<f64> = samples.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    });
    format!("{ours:.2} | {theirs:.2} | {:.2}", ours / theirs)
}
