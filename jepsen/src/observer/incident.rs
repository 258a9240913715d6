//! Saves the cluster's state at the moment of a violation.

use std::process::Command;

use anyhow::Result;
use cluster_tests::Cluster;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::logs::tail;

use crate::history::Folder;

const LOG_LINES: usize = 60;

/// Writes the files `incident-N.txt`.
pub struct Incidents<'a> {
    folder: &'a Folder,
    count: usize,
}

impl<'a> Incidents<'a> {
    /// Numbers the files in `folder` from 1.
    pub fn new(folder: &'a Folder) -> Self {
        Self { folder, count: 0 }
    }

    /// Saves the status, processes and latest log lines. Returns a line that points to the file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&mut self, cluster: &Cluster) -> Result<String> {
        let mut date = Command::new("date");
        date.args(["--utc", "+%FT%T.%3NZ"]);
        let time = Host::run(date)?;
        let mut hosts = String::new();
        for member in &cluster.members {
            let titles: Vec<String> = member
                .postgres_processes()
                .into_iter()
                .map(|(_, title)| title)
                .collect();
            let server_log = member.state_dir().join("postgres/postgresql.log");
            for (title, text) in [
                ("processes", titles.join("\n")),
                ("clusterd", tail(&member.log(), LOG_LINES)),
                ("PostgreSQL", tail(&server_log, LOG_LINES)),
            ] {
                hosts.push_str(&format!("\n=== {}: {title}\n{text}\n", member.name));
            }
        }
        self.count += 1;
        let name = format!("incident-{}.txt", self.count);
        let (status, views) = (cluster.status()?, cluster.describe());
        self.folder.write(
            &name,
            &format!("{time}{status}\n=== GET /patroni\n{views}\n{hosts}"),
        )?;
        Ok(format!(
            "state at {}: {}",
            time.trim(),
            self.folder.path().join(name).display()
        ))
    }
}
