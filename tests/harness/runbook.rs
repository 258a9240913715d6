//! Runs the commands of a documentation page as they are written there.
//!
//! A command is a line of an indented code block, or a code span. A test names each command by its
//! exact text, so it fails when the page changes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::cluster::host::Host;

/// A documentation page, or one section of it.
#[derive(Debug)]
pub struct Runbook {
    page: String,
    text: String,
    placeholders: Vec<(String, String)>,
    used: RefCell<BTreeSet<String>>,
}

/// A command that a page shows after `$ `, and the output below it.
#[derive(Debug)]
pub struct Example {
    /// The command, without the `$ `.
    pub command: String,
    shown: Vec<String>,
}

impl Example {
    const QUESTION: &str = "Continue? [y/N]";
    /// Parts of the output that come and go, besides words with a digit.
    const VARYING: [&str; 2] = ["Raft leader", "replayed all WAL"];
    const TIME_UNITS: [&str; 3] = ["ms", "s", "min"];

    /// Whether the page shows that the command asks for confirmation.
    pub fn asks(&self) -> bool {
        self.shown.iter().any(|line| line.contains(Self::QUESTION))
    }

    /// Fails unless, for each line that the page shows, a line of `output` has its stable words in
    /// the same order.
    pub fn require_output(&self, output: &str) -> Result<()> {
        let words = |line: &str| -> Vec<String> {
            let words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            words
                .filter(|word| !word.is_empty() && !Self::TIME_UNITS.contains(word))
                .filter(|word| !word.contains(|c: char| c.is_ascii_digit()))
                .map(str::to_owned)
                .collect()
        };
        for line in &self.shown {
            // The answer is typed, not printed.
            let printed = line.replace("[y/N] y", "[y/N]");
            let stable = Self::VARYING
                .iter()
                .fold(printed, |text, part| text.replace(part, ""));
            let expected = words(&stable);
            let matches = |line: &str| {
                let mut found = words(line).into_iter();
                expected.iter().all(|word| found.any(|it| it == *word))
            };
            ensure!(
                output.lines().any(matches),
                "`{}` did not print `{line}`:\n{output}",
                self.command
            );
        }
        Ok(())
    }
}

impl Runbook {
    /// Reads a page. Its path is relative to `docs`.
    pub fn read(page: &str) -> Result<Runbook> {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        let text = std::fs::read_to_string(docs.join(page));
        Ok(Runbook {
            page: page.to_owned(),
            text: text.with_context(|| format!("read docs/{page}"))?,
            placeholders: Vec::new(),
            used: RefCell::default(),
        })
    }

    /// Keeps only the text from the heading `## TITLE` to the next heading of that level.
    pub fn section(mut self, title: &str) -> Result<Runbook> {
        let parts = self.text.split_once(&format!("\n## {title}\n"));
        let (_, rest) = parts.with_context(|| format!("{} has no section {title}", self.page))?;
        let section = rest.split("\n## ").next().unwrap_or(rest).to_owned();
        self.text = section;
        Ok(self)
    }

    /// Substitutes `value` for `placeholder` from now on. It replaces an earlier value.
    pub fn set(&mut self, placeholder: &str, value: &str) {
        self.placeholders.retain(|(known, _)| known != placeholder);
        self.placeholders
            .push((placeholder.to_owned(), value.to_owned()));
    }

    /// Fails unless the page contains `text`, such as a symptom that the test has provoked.
    pub fn require_text(&self, text: &str) -> Result<()> {
        ensure!(self.text.contains(text), "{} lacks `{text}`", self.page);
        Ok(())
    }

    /// The words of a command after the program name, with the placeholders replaced. The command
    /// counts as executed.
    pub fn arguments(&self, command: &str) -> Result<Vec<String>> {
        ensure!(
            self.commands().any(|known| known == command),
            "{} does not contain the command `{command}`",
            self.page
        );
        self.used.borrow_mut().insert(command.to_owned());
        let words = command.split(' ').skip(1);
        Ok(words.map(|word| self.substitute(word)).collect())
    }

    /// Runs a `clusterctl` or `clusterd-backup` command of the page on the clients' host of a
    /// cluster, and returns its output. `extra` is appended, for example `--yes` for a prompt.
    pub fn run(&self, cluster: &Cluster, command: &str, extra: &[&str]) -> Result<String> {
        let arguments = self.arguments(command)?;
        let mut process = match command.split(' ').next() {
            Some("clusterctl") => cluster.ctl_command(&[])?,
            Some("clusterd-backup") => {
                let program = cluster.backup_program();
                cluster.clients.command_as_postgres(&program)
            }
            _ => bail!("cannot run `{command}` on the clients' host"),
        };
        process.args(arguments).args(extra);
        Host::run(process).with_context(|| format!("{}: `{command}`", self.page))
    }

    /// The code block that starts with the line `first`, up to the next blank line, without its
    /// indentation and with the placeholders replaced.
    pub fn block(&self, first: &str) -> Result<String> {
        let lines = self.text.lines().map(str::trim);
        let lines = lines.skip_while(|line| *line != first);
        let lines: Vec<&str> = lines.take_while(|line| !line.is_empty()).collect();
        ensure!(!lines.is_empty(), "{} has no block `{first}`", self.page);
        Ok(self.substitute(&lines.join("\n")) + "\n")
    }

    /// The commands of the code blocks, in order. Fails if a block does not begin with `$ `.
    pub fn examples(&self) -> Result<Vec<Example>> {
        let mut examples: Vec<Example> = Vec::new();
        let mut is_output = false;
        for line in self.text.lines().filter(|line| !line.is_empty()) {
            ensure!(!line.contains("```"), "{} has a fenced block", self.page);
            let Some(code) = line.strip_prefix("    ") else {
                is_output = false;
                continue;
            };
            match (code.strip_prefix("$ "), examples.last_mut()) {
                (Some(command), _) => examples.push(Example {
                    command: self.substitute(command),
                    shown: Vec::new(),
                }),
                (None, Some(example)) if is_output => example.shown.push(code.to_owned()),
                (None, _) => bail!("{}: `{code}` is not marked as a command", self.page),
            }
            is_output = true;
        }
        Ok(examples)
    }

    /// Fails if a `clusterctl` or `clusterd` command of the page was neither executed nor listed in
    /// `except`. The beginning of an executed command counts as a reference to it.
    pub fn require_all_executed(&self, except: &[&str]) -> Result<()> {
        let used = self.used.borrow();
        let programs = ["clusterctl ", "clusterd ", "clusterd-backup "];
        let missing: BTreeSet<&str> = self
            .commands()
            .filter(|command| programs.iter().any(|name| command.starts_with(name)))
            .filter(|command| !except.contains(command))
            .filter(|command| !used.iter().any(|used| used.starts_with(command)))
            .collect();
        ensure!(
            missing.is_empty(),
            "{} has commands that were not executed: {missing:?}",
            self.page
        );
        Ok(())
    }

    fn commands(&self) -> impl Iterator<Item = &str> {
        self.text.lines().flat_map(|line| {
            let block = line.starts_with("    ").then(|| line.trim());
            let block = block.map(|text| text.trim_prefix("$ "));
            block.into_iter().chain(line.split('`').skip(1).step_by(2))
        })
    }

    fn substitute(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (placeholder, value) in &self.placeholders {
            text = text.replace(placeholder, value);
        }
        text
    }
}
