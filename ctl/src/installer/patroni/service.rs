//! Patroni's systemd service on this host: finds it, runs `patronictl` as it would, and turns it off
//! and on.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::exit::CliError;
use crate::host::{files, process, systemd};

/// Stopping the unit must leave PostgreSQL running. A disabled unit could still be started by a
/// script or as a dependency, which the condition prevents.
const RETIRED: &str =
    "# Matriarch runs PostgreSQL on this host. `clusterctl unmanage` removes this file.
[Unit]
ConditionPathExists=!/
[Service]
ExecStop=
ExecStopPost=
KillMode=process
Restart=no
RuntimeDirectoryPreserve=yes
";

/// How Patroni runs.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Service {
    pub unit: String,
    user: String,
    patronictl: PathBuf,
    /// Its configuration file or directory.
    pub config: Option<PathBuf>,
    /// The variables that it reads, which may include passwords.
    pub environment: BTreeMap<String, String>,
    pub working_dir: PathBuf,
}

/// A row of `patronictl list`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Listed {
    pub member: String,
    role: String,
    pub state: String,
}

impl Listed {
    pub fn is_leader(&self) -> bool {
        self.role.ends_with("Leader")
    }
}

impl Service {
    /// The services whose main process is Patroni.
    pub fn running() -> Result<Vec<Service>, CliError> {
        let shown = systemd::systemctl(&["show", "--property=Id,MainPID", "*.service"])?;
        let services = shown.split("\n\n").filter_map(|unit| {
            let value = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name));
            Service::of(value("Id=")?, &Path::new("/proc").join(value("MainPID=")?))
        });
        Ok(services.collect())
    }

    /// `None` if the process is another program, or has exited.
    fn of(unit: &str, process: &Path) -> Option<Service> {
        let words = |name: &str| -> Option<Vec<String>> {
            let text = cluster_host::files::read_lossy(&process.join(name)).ok()?;
            Some(text.split_terminator('\0').map(str::to_owned).collect())
        };
        let command_line = words("cmdline")?;
        let (program, config) = parse_command_line(&command_line)?;
        let working_dir = fs::read_link(process.join("cwd")).ok()?;
        let variables = words("environ")?;
        let variables = variables.iter().filter_map(|it| it.split_once('='));
        let is_read = |name: &str| {
            name.starts_with("PATRONI") || ["HOME", "PATH", "PYTHONPATH"].contains(&name)
        };
        let variables = variables.filter(|(name, _)| is_read(name));
        Some(Service {
            unit: unit.to_owned(),
            user: cluster_host::user::name_of(fs::metadata(process).ok()?.uid())?,
            patronictl: program.with_file_name("patronictl"),
            config: config.map(|path| working_dir.join(path)),
            environment: variables
                .map(|(a, b)| (a.to_owned(), b.to_owned()))
                .collect(),
            working_dir,
        })
    }

    fn ctl(&self, arguments: &[&str]) -> Result<String, CliError> {
        let mut command = process::command_as(&self.user, &self.patronictl)?;
        // PATH also selects the program that drops root's privileges.
        command.envs(self.environment.iter().filter(|(name, _)| *name != "PATH"));
        command
            .env("LC_ALL", "C.UTF-8")
            .current_dir(&self.working_dir);
        if let Some(config) = &self.config {
            command.arg("-c").arg(config);
        }
        process::run(command.args(arguments))
    }

    /// The dynamic configuration, as YAML.
    pub fn dynamic(&self) -> Result<String, CliError> {
        self.ctl(&["show-config"])
    }

    /// The members that Patroni's configuration store knows now.
    pub fn members(&self) -> Result<Vec<Listed>, CliError> {
        serde_json::from_str(&self.ctl(&["list", "--format", "json"])?)
            .map_err(|error| CliError::unexpected(format!("`patronictl list`: {error}")))
    }

    /// Pauses or resumes all members. Unlike `patronictl pause`, this needs none of them to run.
    pub fn set_paused(&self, is_paused: bool) -> Result<(), CliError> {
        // The cluster has been removed from the store, and the next leader creates it again.
        if self.dynamic()?.is_empty() {
            return Ok(());
        }
        let change = if is_paused {
            "pause=true"
        } else {
            "pause=null"
        };
        self.ctl(&["edit-config", "--force", "--quiet", "--set", change])
            .map(drop)
    }

    fn drop_in(&self) -> PathBuf {
        systemd::local_unit(&format!("{}.d/zz-matriarch.conf", self.unit))
    }

    /// Stops a paused Patroni permanently. PostgreSQL keeps running.
    pub fn retire(&self) -> Result<(), CliError> {
        systemd::install_drop_in(&self.drop_in(), RETIRED)?;
        systemd::systemctl(&["disable", "--now", "--quiet", "--", &self.unit]).map(drop)
    }

    /// Undoes [`Service::retire`].
    pub fn restore(&self) -> Result<(), CliError> {
        files::remove(&self.drop_in())?;
        systemd::systemctl(&["daemon-reload"])?;
        systemd::systemctl(&["enable", "--now", "--quiet", "--", &self.unit]).map(drop)
    }
}

/// The program and the configuration, if this is Patroni's command line.
fn parse_command_line(words: &[String]) -> Option<(&Path, Option<&Path>)> {
    let operands = words.iter().filter(|word| !word.starts_with('-'));
    let mut operands = operands.map(Path::new).peekable();
    let name = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    operands.next_if(|first| name(first).contains("python"));
    let program = operands.next().filter(|it| name(it) == "patroni")?;
    Some((program, operands.next()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patroni_is_recognized_by_its_command_line() {
        for (line, expected) in [
            (
                "/usr/bin/python3 -s /usr/bin/patroni /etc/p.yml",
                Some(Some("/etc/p.yml")),
            ),
            ("python3.11 -m patroni conf", Some(Some("conf"))),
            ("/opt/venv/bin/patroni", Some(None)),
            ("/usr/bin/etcd --name patroni", None),
            ("/usr/bin/python3 /usr/bin/exporter patroni", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let config = parse_command_line(&words).map(|(_, config)| config);
            assert_eq!(config, expected.map(|it| it.map(Path::new)), "{line}");
        }
    }
}
