//! Describes the benchmark machine and updates sections of `docs/internals/benchmarks.md`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::orphans;
use crate::programs;

/// Describes the CPU, kernel, load and PostgreSQL version. `runs` lists what ran on the machine.
pub fn machine(runs: &str, major: Option<u32>) -> String {
    let server = programs::postgres_bin(major)
        .ok()
        .and_then(|bin| {
            let mut command = Command::new(bin.join("postgres"));
            orphans::output(command.arg("--version")).ok()
        })
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default();
    machine_with_server(runs, &server)
}

/// Like [`machine`], for a PostgreSQL version that is not installed on the machine itself.
pub fn machine_with_server(runs: &str, server: &str) -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let cpu = read("/proc/cpuinfo");
    let model = cpu
        .lines()
        .find_map(|line| {
            line.strip_prefix("model name")?
                .split_once(':')
                .map(|(_, name)| name)
        })
        .unwrap_or("unknown CPU")
        .trim()
        .to_owned();
    let date = Command::new("date").args(["-u", "+%Y-%m-%d"]).output();
    let date = date.map(|out| String::from_utf8_lossy(&out.stdout).trim().to_owned());
    let kernel = read("/proc/sys/kernel/osrelease");
    let kernel: String = kernel
        .trim()
        .chars()
        .take_while(|c| c.is_ascii_digit() || *c == '.')
        .collect();
    format!(
        "{cores} cores ({model}), Linux {kernel}, {runs} on it, load average at the end {}, {server}, {}",
        load().join(" "),
        date.unwrap_or_default()
    )
}

/// The 1, 5 and 15 minute load averages.
fn load() -> Vec<String> {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').take(3).map(str::to_owned).collect()
}

fn page() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/internals/benchmarks.md")
}

/// Writes a chart to the file `name` next to the page.
pub fn write_chart(name: &str, svg: &str) -> Result<()> {
    std::fs::write(page().with_file_name(name), svg).with_context(|| format!("write {name}"))
}

/// Writes a section, replacing the one with the same `heading` (`## …` and a newline).
pub fn write_section(heading: &str, section: &str) -> Result<()> {
    let file = page();
    let old = std::fs::read_to_string(&file).unwrap_or_else(|_| "# Benchmarks\n".to_owned());
    let mut sections: Vec<String> = Vec::new();
    for (number, part) in old.split("\n## ").enumerate() {
        sections.push(if number == 0 {
            part.to_owned()
        } else {
            format!("## {part}")
        });
    }
    let is_same = |existing: &String| format!("{existing}\n").starts_with(heading);
    match sections.iter().position(is_same) {
        Some(index) => sections[index] = section.to_owned(),
        None => sections.push(section.to_owned()),
    }
    let sections: Vec<&str> = sections.iter().map(|section| section.trim_end()).collect();
    std::fs::write(&file, format!("{}\n", sections.join("\n\n")))
        .context("write docs/internals/benchmarks.md")
}
