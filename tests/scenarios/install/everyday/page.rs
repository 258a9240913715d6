//! Runs the commands of one section in order, and reads the verdict after each.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::Runbook;
use cluster_tests::debian::Machine;
use cluster_tests::status::Status;

/// Answers the questions. Without a terminal, psql reads a password from stdin. The hosts cannot
/// reach a mirror, and have the packages in apt's cache.
const SHELL: &str = r#"exec 2>&1; cd /root; export DEBIAN_FRONTEND=noninteractive
clusterctl() { setsid -w timeout 150 clusterctl --yes "$@"; }
apt() { [ "$1" = update ] || apt-get -qqy --no-install-recommends "$@"; }
"#;

/// Fails unless these are all the sections of the page.
pub(super) fn require_sections(titles: impl Iterator<Item = &'static str>) -> Result<()> {
    let page = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/guides/everyday.md"
    ))?;
    let found: BTreeSet<&str> = page
        .lines()
        .filter_map(|it| it.strip_prefix("## "))
        .collect();
    let tested: BTreeSet<&str> = titles.collect();
    ensure!(found == tested, "the page has the sections {found:#?}");
    Ok(())
}

/// Runs a command in root's shell, and returns all its output.
pub(super) fn shell(host: &Machine, command: &str) -> Result<String> {
    let (now, started) = (jiff::Timestamp::now(), Instant::now());
    println!("{now:.0} {}$ {command}", host.name());
    std::fs::write(host.root().join("root/prelude"), SHELL)?;
    let output = host.sh(&format!(". /root/prelude; {command}"))?;
    println!("{output}({:.1?})", started.elapsed());
    Ok(output)
}

pub(super) struct Section {
    pub(super) text: Runbook,
    /// The position of the next command. A task that is repeated on each host sets it back.
    pub(super) position: usize,
    unhealthy: Vec<String>,
}

impl Section {
    pub(super) fn read(title: &str) -> Result<Self> {
        Ok(Self {
            text: Runbook::read("guides/everyday.md")?.section(title)?,
            position: 0,
            unhealthy: Vec::new(),
        })
    }

    /// Takes the next command, which must contain `part`.
    pub(super) fn take(&mut self, part: &str) -> Result<String> {
        let next = self.text.examples()?.into_iter().nth(self.position);
        let next = next.with_context(|| format!("the section ends before `{part}`"))?;
        super::require_text(&next.command, part).context("the page has changed")?;
        self.position += 1;
        Ok(next.command)
    }

    /// Runs the next command, right after which the cluster must be HEALTHY.
    pub(super) fn run(&mut self, host: &Machine, part: &str) -> Result<String> {
        let command = self.take(part)?;
        self.run_command(host, &command)
    }

    /// Like [`Self::run`], for a command that prompts. `input` is a format for printf.
    pub(super) fn answer(&mut self, host: &Machine, part: &str, input: &str) -> Result<String> {
        let command = self.take(part)?;
        self.run_command(host, &format!("printf '{input}' | {command}"))
    }

    /// Runs the next command while a member is down, or on a host that is not a member.
    pub(super) fn run_unchecked(&mut self, host: &Machine, part: &str) -> Result<String> {
        shell(host, &self.take(part)?)
    }

    fn run_command(&mut self, host: &Machine, command: &str) -> Result<String> {
        let output = shell(host, command)?;
        let status = Status::read(host)?;
        if !status.is_healthy() {
            let problems = Vec::from_iter(status.problems());
            self.unhealthy
                .push(format!("after `{command}`: {status}: {problems:?}"));
        }
        Ok(output)
    }

    pub(super) fn require_finished(&self) -> Result<()> {
        let left = self.text.examples()?.split_off(self.position);
        ensure!(left.is_empty(), "commands were not run: {left:#?}");
        Ok(())
    }

    pub(super) fn require_stayed_healthy(&self) -> Result<()> {
        ensure!(self.unhealthy.is_empty(), "{}", self.unhealthy.join("\n"));
        Ok(())
    }
}
