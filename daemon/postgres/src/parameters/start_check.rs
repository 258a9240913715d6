//! Tests a configuration by running `postgres` on a scratch directory that has only a control file.
//!
//! The real data directory is only read, so a server may be running in it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_host::installation::VERSION_FILE;
use cluster_host::pid_file::PID_FILE;
use cluster_host::user::Owner;

use crate::conf::conf_file;
use crate::durable_file::{self, blocking};
use crate::logging::cause_in_stderr;
use crate::{Error, Major, tool};

use super::host;

/// Time limit of one run of `postgres`.
const LIMIT: Duration = Duration::from_secs(10);
/// The first version with `postgres -C shared_memory_size`.
const REPORTS_MEMORY: Major = Major(15);
const CONTROL_FILE: &str = "global/pg_control";

/// Keeps the output readable, and the run away from the real server's resources.
const ISOLATED: &[&str] = &[
    "--listen_addresses=",
    "--unix_socket_directories=.",
    "--logging_collector=off",
    "--log_destination=stderr",
    "--log_min_messages=warning",
    "--log_line_prefix=",
];
/// Keeps a run that allocates shared memory small.
const SMALL: &[&str] = &[
    "--shared_buffers=1MB",
    "--huge_pages=off",
    "--max_locks_per_transaction=10",
    "--wal_buffers=64kB",
];

/// A configuration to test. Each method returns the problem it finds; an error means "unknown".
#[derive(Clone, Debug)]
pub struct StartCheck {
    /// Directory of the `postgres` binary.
    pub bin_dir: PathBuf,
    /// Its major version.
    pub major: Major,
    /// The user that runs it.
    pub os_user: String,
    /// The real data directory.
    pub data_dir: PathBuf,
    /// A directory for the exclusive use of this check.
    pub scratch: PathBuf,
    /// Contents of `postgresql.conf`, by lowercase name.
    pub parameters: BTreeMap<String, String>,
    /// Contents of `postgresql.auto.conf`.
    pub auto_conf: String,
}

/// Standard output of a successful run, or the cause of a failed one.
type Outcome = Result<String, String>;

impl StartCheck {
    /// Tests names and values one by one. Needs no data directory.
    pub async fn value_problem(&self) -> Result<Option<String>, Error> {
        Ok(self.run(&["-C", "port"], None).await?.err())
    }

    /// Also tests combinations of values, preloaded libraries, TLS files and the log directory.
    pub async fn config_problem(&self) -> Result<Option<String>, Error> {
        Ok(self.load().await?.err())
    }

    /// Also tests that the host has enough memory.
    pub async fn start_problem(&self) -> Result<Option<String>, Error> {
        Ok(match self.load().await? {
            Ok(megabytes) => megabytes
                .trim()
                .parse()
                .ok()
                .and_then(|megabytes| host::memory_problem(megabytes, &self.effective())),
            Err(problem) => Some(problem),
        })
    }

    /// Tests lines of `pg_hba.conf`, independently of the parameters.
    pub async fn hba_problem(&self, lines: &[String]) -> Result<Option<String>, Error> {
        let plain = StartCheck {
            parameters: BTreeMap::new(),
            auto_conf: String::new(),
            ..self.clone()
        };
        // The postmaster loads the rules, and then always fails because there is no WAL.
        let cause = plain.run(SMALL, Some(lines.join("\n"))).await?.err();
        Ok(cause.filter(|cause| cause.contains("pg_hba.conf")))
    }

    pub(super) fn effective(&self) -> BTreeMap<String, String> {
        let mut all = self.parameters.clone();
        all.extend(conf_file::parse(&self.auto_conf));
        all
    }

    /// The TLS files by parameter. Relative names refer to the real data directory.
    pub(super) fn tls_files(&self) -> Vec<(&'static str, PathBuf)> {
        let effective = self.effective();
        let defaults = [
            ("ssl_cert_file", "server.crt"),
            ("ssl_key_file", "server.key"),
            ("ssl_ca_file", ""),
            ("ssl_crl_file", ""),
            ("ssl_crl_dir", ""),
            ("ssl_dh_params_file", ""),
        ];
        let file = |(name, default)| {
            let value = effective.get(name).map_or(default, String::as_str);
            (!value.is_empty()).then(|| (name, self.data_dir.join(value)))
        };
        defaults.into_iter().filter_map(file).collect()
    }

    /// Runs the postmaster's initialization. The output is the shared memory size in MB, if known.
    async fn load(&self) -> Result<Outcome, Error> {
        let (data_dir, effective) = (self.data_dir.clone(), self.effective());
        if let Some(problem) =
            blocking(move || host::log_directory_problem(&data_dir, &effective)).await?
        {
            return Ok(Err(problem));
        }
        if self.major >= REPORTS_MEMORY {
            return self
                .run(&["-C", "shared_memory_size"], Some(String::new()))
                .await;
        }
        // Without any socket, the postmaster exits after the same steps and before it forks.
        let arguments = [SMALL, &["--unix_socket_directories="]].concat();
        Ok(match self.run(&arguments, Some(String::new())).await? {
            Err(cause) if cause.contains("no socket created") => Ok(String::new()),
            outcome => outcome,
        })
    }

    /// With `hba`, the scratch directory also gets the files that a postmaster needs.
    async fn run(&self, arguments: &[&str], hba: Option<String>) -> Result<Outcome, Error> {
        let check = self.clone();
        let owner = blocking(move || check.write_scratch(hba)).await??;
        let program = self.bin_dir.join("postgres");
        let mut command = tool::command(&program, owner);
        command
            .arg("-D")
            .arg(&self.scratch)
            .args(ISOLATED)
            .args(arguments);
        for (name, path) in self.tls_files() {
            command.arg(format!("--{name}={}", path.display()));
        }
        let tool = program.display().to_string();
        let Ok(output) = tokio::time::timeout(LIMIT, command.output()).await else {
            return Err(Error::ToolTimedOut { tool, limit: LIMIT });
        };
        Ok(match output {
            Err(error) => Err(format!("could not run {tool}: {error}")),
            Ok(output) if output.status.success() => {
                Ok(String::from_utf8_lossy(&output.stdout).into_owned())
            }
            Ok(output) => Err(cause_in_stderr(&String::from_utf8_lossy(&output.stderr))
                .unwrap_or_else(|| format!("{tool} failed with {}", output.status))
                .replace(&format!("{}/", self.scratch.display()), "")),
        })
    }

    fn write_scratch(&self, hba: Option<String>) -> Result<Owner, Error> {
        let owner = Owner::look_up(&self.os_user)?;
        let write = |name: &str, content: &[u8]| {
            durable_file::replace(&self.scratch.join(name), content, owner)
        };
        for name in ["", "global", "pg_notify", "pg_dynshmem"] {
            durable_file::make_directory(&self.scratch.join(name), owner)?;
        }
        write(
            "postgresql.conf",
            conf_file::render(&self.parameters).as_bytes(),
        )?;
        write("postgresql.auto.conf", self.auto_conf.as_bytes())?;
        if let Some(hba) = hba {
            write(
                "pg_hba.conf",
                format!("local all all reject\n{hba}\n").as_bytes(),
            )?;
            for name in [VERSION_FILE, CONTROL_FILE] {
                write(name, &read(&self.data_dir.join(name))?)?;
            }
            // Left behind if an earlier run was killed.
            durable_file::remove(&self.scratch.join(PID_FILE))?;
        }
        Ok(owner)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(Error::file("read", path))
}
