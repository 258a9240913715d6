//! The output directory of a run: histories, faults and verdicts.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Edn, Event};

/// The output directory of a run.
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// Creates the directory.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn create(path: &Path) -> Result<Self> {
        fs::create_dir_all(path)
            .with_context(|| format!("could not create directory {}", path.display()))?;
        Ok(Self(path.to_owned()))
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Writes `history-NAME.edn` for each workload (for elle-cli), `nemesis.edn` and `full.edn`.
    /// The last merges all events, tagged with their workload and with unique process numbers.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write_histories(
        &self,
        histories: &[(String, Vec<Event>)],
        nemesis: &[Event],
    ) -> Result<()> {
        let mut all: Vec<Event> = nemesis.to_vec();
        let mut first = 0;
        for (name, events) in histories {
            self.write(&format!("history-{name}.edn"), &lines(events))?;
            let mut next = first;
            for event in events {
                let mut event = event.clone();
                if let super::Process::Client(number) = &mut event.process {
                    *number += first;
                    next = next.max(*number + 1);
                }
                event
                    .extra
                    .push(("workload".to_owned(), Edn::keyword(name)));
                all.push(event);
            }
            first = next;
        }
        all.sort_by_key(|event| event.time);
        self.write("nemesis.edn", &lines(nemesis))?;
        self.write("full.edn", &lines(&all))
    }

    /// Writes a file in the directory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.0.join(name);
        fs::write(&path, text).with_context(|| format!("could not write {}", path.display()))
    }
}

fn lines(events: &[Event]) -> String {
    let lines = events.iter().enumerate();
    lines
        .map(|(index, event)| event.line(index) + "\n")
        .collect()
}
