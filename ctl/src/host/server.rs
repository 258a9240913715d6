//! PostgreSQL clusters on this host that Matriarch does not manage: finds, queries, stops and starts
//! them.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_host::installation::{self, VERSION_FILE, parse_major};
use cluster_host::pid_file::{PID_FILE, PidFile};
use cluster_host::{debian, user};

use super::layout::Layout;
use super::postgres::is_same;
use super::{files, process, refused, systemd};
use crate::exit::CliError;

/// A data directory, or one of Debian's clusters whose data directory may be missing.
#[derive(Clone, Debug)]
pub struct Server {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The major version.
    pub major: u32,
    /// Set if postgresql-common knows the cluster.
    pub debian: Option<DebianCluster>,
    /// The superuser's role. By default it has the name of the data directory's owner.
    pub superuser: Option<String>,
}

/// A cluster in `/etc/postgresql`.
#[derive(Clone, Debug)]
pub struct DebianCluster {
    /// Its name, such as `main`.
    pub name: String,
    /// The directory of its configuration files.
    pub config_dir: PathBuf,
    /// Its configured port.
    pub port: u16,
}

impl Server {
    /// The clusters that postgresql-common knows.
    pub fn debian_clusters() -> Result<Vec<Server>, CliError> {
        Server::configured_in(debian::REGISTERED)
    }

    /// The clusters in `data_dir` that an adoption has unregistered.
    pub fn adopted_clusters(data_dir: &Path) -> Result<Vec<Server>, CliError> {
        let mut found = Server::configured_in(debian::ADOPTED)?;
        found.retain(|server| is_same(&server.data_dir, data_dir));
        Ok(found)
    }

    fn configured_in(config_file: &str) -> Result<Vec<Server>, CliError> {
        let mut found = Vec::new();
        for version_dir in files::list(Path::new("/etc/postgresql"))? {
            let version = file_name(&version_dir);
            let Some(major) = parse_major(&version) else {
                continue;
            };
            for config_dir in files::list(&version_dir)? {
                let file = config_dir.join(config_file);
                if !file.is_file() {
                    continue;
                }
                let name = file_name(&config_dir);
                // It exits with 1 if the parameter is not set.
                let show = |key: &str| -> Result<String, CliError> {
                    let mut tool = process::command("pg_conftool");
                    tool.arg("--short").arg(&file).args(["show", key]);
                    Ok(process::finish(&mut tool)?.stdout.trim_end().to_owned())
                };
                let port = show("port")?.parse().unwrap_or(5432);
                let data_dir = match show("data_directory")?.as_str() {
                    "" => config_dir.clone(),
                    path => Path::new(path).components().collect(),
                };
                let debian = DebianCluster {
                    name,
                    config_dir,
                    port,
                };
                found.push(Server {
                    data_dir,
                    major,
                    debian: Some(debian),
                    superuser: None,
                });
            }
        }
        Ok(found)
    }

    /// The cluster in `data_dir`, if there is one.
    pub fn at(data_dir: &Path) -> Result<Option<Server>, CliError> {
        if !data_dir.is_dir() {
            return Ok(None);
        }
        let version = installation::data_version(data_dir)
            .map_err(|cause| files::error("read", &data_dir.join(VERSION_FILE), cause))?;
        let Some(major) = version.as_deref().and_then(parse_major) else {
            return Ok(None);
        };
        let mut debian = Server::debian_clusters()?.into_iter();
        let known = debian.find(|server| is_same(&server.data_dir, data_dir));
        Ok(Some(known.unwrap_or_else(|| Server {
            data_dir: data_dir.to_owned(),
            major,
            debian: None,
            superuser: None,
        })))
    }

    /// The cluster in `data_dir`, which must exist.
    pub fn require(data_dir: &Path, superuser: Option<&str>) -> Result<Server, CliError> {
        let missing = || refused(format!("{} holds no database", data_dir.display()));
        Ok(Server {
            superuser: superuser.map(str::to_owned),
            ..Server::at(data_dir)?.ok_or_else(missing)?
        })
    }

    /// The clusters in the places where packages put them.
    pub fn all() -> Result<Vec<Server>, CliError> {
        let mut found = Server::debian_clusters()?;
        found.retain(|server| server.data_dir.join(VERSION_FILE).is_file());
        // RHEL's own packages have one version, and no directory for it.
        let mut paths = vec![Layout::RedHat.home().join(Layout::RedHat.data_name())];
        for layout in Layout::ALL {
            let versions = files::list(layout.home())?;
            paths.extend(versions.iter().map(|it| it.join(layout.data_name())));
        }
        for path in paths {
            if !found.iter().any(|known| is_same(&known.data_dir, &path)) {
                found.extend(Server::at(&path)?);
            }
        }
        Ok(found)
    }

    /// The user who owns the data directory.
    pub fn owner(&self) -> Result<String, CliError> {
        let path = &self.data_dir;
        let metadata =
            std::fs::metadata(path).map_err(|cause| files::error("read", path, cause))?;
        match user::name_of(metadata.uid()) {
            Some(name) if metadata.uid() != 0 => Ok(name),
            Some(_) | None => Err(refused(format!(
                "{} must belong to the user who runs PostgreSQL",
                path.display()
            ))),
        }
    }

    /// The running server, if there is one.
    pub fn postmaster(&self) -> Result<Option<PidFile>, CliError> {
        PidFile::of_running(&self.data_dir)
            .map_err(|cause| files::error("read", &self.data_dir.join(PID_FILE), cause))
    }

    /// The port that Debian has configured, or else the one on which the server listens now.
    pub fn port(&self) -> Option<u16> {
        match &self.debian {
            Some(debian) => Some(debian.port),
            None => Some(self.postmaster().ok()??.port),
        }
    }

    /// Runs SQL as the superuser.
    pub fn query(&self, bin_dir: &Path, database: &str, sql: &str) -> Result<String, CliError> {
        process::run(self.psql(bin_dir, database)?.args(["-c", sql]))
    }

    /// `psql` with a connection to `database`, as the superuser.
    pub fn psql(&self, bin_dir: &Path, database: &str) -> Result<Command, CliError> {
        let role = &self.superuser.clone().map_or_else(|| self.owner(), Ok)?;
        let postmaster = self
            .postmaster()?
            .ok_or_else(|| refused(format!("no server runs in {}", self.data_dir.display())))?;
        let mut psql = process::command_as(&self.owner()?, bin_dir.join("psql"))?;
        psql.env("PGCONNECT_TIMEOUT", "10")
            .env("PGOPTIONS", "-c search_path=pg_catalog")
            .args([
                "-X", "-q", "-A", "-t", "-w", "-U", role, "-d", database, "-h",
            ])
            .arg(postmaster.socket_dir.unwrap_or_else(|| "localhost".into()))
            .args(["-p", &postmaster.port.to_string()]);
        Ok(psql)
    }

    /// The systemd unit that runs, or would run, this server.
    pub fn unit(&self) -> Result<Option<String>, CliError> {
        if let Some(postmaster) = self.postmaster()? {
            let service = cluster_host::process::service(postmaster.pid);
            // A server that was started by hand is in the unit of sshd or cron.
            if let Some(unit) = service.map_err(CliError::unexpected)?
                && systemd::property(&unit, "MainPID")? == postmaster.pid.to_string()
            {
                return Ok(Some(unit));
            }
        }
        if let Some(debian) = &self.debian {
            return Ok(Some(format!(
                "postgresql@{}-{}.service",
                self.major, debian.name
            )));
        }
        unit_with_data_dir(&self.data_dir, Some(self.major))
    }

    /// Performs a fast shutdown, unless the server is already stopped.
    pub fn stop(&self, bin_dir: &Path) -> Result<(), CliError> {
        if let Some(unit) = self.unit()? {
            systemd::systemctl(&["stop", "--", &unit])?;
        }
        if self.postmaster()?.is_some() {
            self.pg_ctl(bin_dir, "stop")?;
        }
        Ok(())
    }

    /// Starts or restarts the server in the way that it was started before.
    pub fn restart(&self, bin_dir: &Path) -> Result<(), CliError> {
        match self.unit()? {
            Some(unit) => {
                self.stop(bin_dir)?;
                systemd::systemctl(&["start", "--", &unit])?;
            }
            // `restart` reuses the former options, and also starts a stopped server.
            None if self.data_dir.join("postmaster.opts").is_file() => {
                self.pg_ctl(bin_dir, "restart")?;
            }
            None => self.pg_ctl(bin_dir, "start")?,
        }
        Ok(())
    }

    /// Keeps the server from starting at boot or with a package upgrade. It keeps running.
    pub fn disable_autostart(&self) -> Result<(), CliError> {
        if let Some(debian) = self.debian.as_ref().filter(|it| it.starts_at_boot()) {
            let text = "# Matriarch runs PostgreSQL on this host.\nmanual\n";
            files::write(&debian.config_dir.join("start.conf"), text, 0o644)?;
        }
        if let Some(unit) = self.unit()? {
            systemd::systemctl(&["disable", "--no-reload", "--quiet", "--", &unit])?;
        }
        systemd::systemctl(&["daemon-reload"]).map(drop)
    }

    /// Runs `pg_ctl`, and waits for the result.
    pub fn pg_ctl(&self, bin_dir: &Path, action: &str) -> Result<(), CliError> {
        let mut pg_ctl = process::command_as(&self.owner()?, bin_dir.join("pg_ctl"))?;
        pg_ctl.args([action, "--wait", "--timeout=590", "--mode=fast", "-D"]);
        pg_ctl.arg(&self.data_dir);
        pg_ctl.arg("-l").arg(self.data_dir.join("pg_ctl.log"));
        process::run(&mut pg_ctl).map(drop)
    }
}

impl DebianCluster {
    /// Whether `pg_dropcluster` has removed the configuration files that its server would need.
    pub fn is_dropped(&self) -> bool {
        !["start.conf", "pg_hba.conf"]
            .iter()
            .any(|name| self.config_dir.join(name).exists())
    }

    /// Whether `postgresql.service` starts it. That is the default without a `start.conf`.
    pub fn starts_at_boot(&self) -> bool {
        let text = std::fs::read_to_string(self.config_dir.join("start.conf")).unwrap_or_default();
        let mut words = text.lines().filter_map(|line| line.split('#').next());
        !words.any(|word| ["manual", "disabled"].contains(&word.trim()))
    }
}

/// The service of PGDG's or RHEL's package, if its `PGDATA` is `data_dir`.
pub fn unit_with_data_dir(data_dir: &Path, major: Option<u32>) -> Result<Option<String>, CliError> {
    let versioned = major.map(|major| format!("postgresql-{major}.service"));
    for unit in versioned.into_iter().chain(["postgresql.service".into()]) {
        let environment = systemd::property(&unit, "Environment")?;
        let words = environment.split_whitespace();
        let mut paths = words.filter_map(|word| word.strip_prefix("PGDATA="));
        if paths.any(|path| is_same(Path::new(path), data_dir)) {
            return Ok(Some(unit));
        }
    }
    Ok(None)
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debian_cluster_starts_at_boot_unless_start_conf_prevents_it() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = DebianCluster {
            name: "main".to_owned(),
            config_dir: directory.path().to_owned(),
            port: 5432,
        };
        assert!(cluster.starts_at_boot());
        for (text, starts) in [("#  manual\nauto\n", true), ("manual # mine\r\n", false)] {
            std::fs::write(directory.path().join("start.conf"), text).unwrap();
            assert_eq!(cluster.starts_at_boot(), starts, "{text}");
        }
    }
}
