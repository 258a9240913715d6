//! Writes the results of a run, and rechecks recorded histories.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::programs::{binary_path, target_folder};
use cluster_tests::{Baseline, Cluster};
use serde_json::{Value, json};

use crate::arguments::{Arguments, cli_name};
use crate::checker::{Staleness, Verdict, check_history};
use crate::history::{Event, Folder};
use crate::page::Page;
use crate::workload::WorkloadKind;

/// Creates the run's output directory.
///
/// # Errors
/// The directory cannot be created.
pub fn folder(arguments: &Arguments) -> Result<Folder> {
    let mut name = format!(
        "{}{}-{}-{}",
        arguments
            .instead
            .map_or(String::new(), |control| format!("{}-", cli_name(&control))),
        arguments.mode.as_str(),
        cli_name(&arguments.workload),
        arguments.seed
    );
    if arguments.workload == WorkloadKind::Bulk {
        name.push_str(&format!("-{}", cli_name(&arguments.menu)));
    }
    if arguments.production {
        name.push_str("-production");
    }
    if let Some(major) = arguments.major {
        name.push_str(&format!("-pg{major}"));
    }
    let given = arguments.folder.clone();
    Folder::create(&given.unwrap_or_else(|| target_folder().join("chaos").join(name)))
}

/// Returns the versions of the tested software.
///
/// # Errors
/// A version could not be queried.
pub fn versions(cluster: &Cluster, control: Option<Baseline>) -> Result<Value> {
    let primary = cluster.wait_primary(cluster_tests::WAIT_TIMEOUT)?;
    let postgres = cluster.sql(primary, "SELECT version()")?.concat();
    if let Some(control) = control {
        return Ok(json!({ "instead of us": control.version()?, "postgresql": postgres }));
    }
    let program = binary_path("clusterd")?;
    let output = std::process::Command::new(program)
        .arg("--version")
        .output();
    let clusterd =
        String::from_utf8_lossy(&output.context("could not run clusterd --version")?.stdout)
            .trim()
            .to_owned();
    Ok(json!({ "clusterd": clusterd, "postgresql": postgres }))
}

/// Writes `run.json`, `report.txt` and `report.html`.
///
/// # Errors
/// A file cannot be written.
pub fn write(folder: &Folder, page: &Page) -> Result<()> {
    let report = page.report;
    let verdict = |result: &Verdict| {
        json!({
            "property": result.property,
            "holds": result.is_good(),
            "looked_at": result.summary,
            "violations": result.violations.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "allowed": result.allowed.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "unknown": result.unknown,
        })
    };
    let run = json!({
        "seed": page.seed,
        "repeat": report.repeat(),
        "versions": page.versions,
        "is_good": report.is_good(),
        "figures": report.statistics(),
        "verdicts": report.verdicts().iter().map(verdict).collect::<Vec<_>>(),
    });
    folder.write("run.json", &format!("{run:#}\n"))?;
    folder.write("report.txt", &format!("{report}\n"))?;
    folder.write("report.html", &page.html())?;
    eprintln!("histories and verdicts are in {}", folder.path().display());
    Ok(())
}

/// Checks the histories in `folder` against the guarantees of `sync` mode.
pub fn recheck(folder: &Path, bound: Duration) -> ExitCode {
    match check_folder(folder, bound) {
        Ok(verdicts) => {
            verdicts.iter().for_each(|verdict| println!("{verdict}"));
            let is_good = !verdicts.is_empty() && verdicts.iter().all(Verdict::is_good);
            ExitCode::from(u8::from(!is_good))
        }
        Err(error) => {
            eprintln!("harness failure: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn check_folder(folder: &Path, bound: Duration) -> Result<Vec<Verdict>> {
    // Client histories do not record the fault-free periods, so staleness is not rechecked.
    let staleness = Staleness {
        bound,
        fault_free: Vec::new(),
    };
    let mut verdicts = Vec::new();
    let entries =
        fs::read_dir(folder).with_context(|| format!("could not list {}", folder.display()))?;
    for entry in entries {
        let path = entry?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let name = file.strip_prefix("history-");
        let Some(name) = name.and_then(|rest| rest.strip_suffix(".edn")) else {
            continue;
        };
        let text = fs::read_to_string(&path).with_context(|| format!("could not read {file}"))?;
        let events = Event::parse_all(&text).with_context(|| format!("could not parse {file}"))?;
        verdicts.extend(check_history(name, &events, &staleness));
    }
    verdicts.sort_by(|one, other| one.property.cmp(&other.property));
    Ok(verdicts)
}
