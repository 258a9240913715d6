//! A copy of the client programs on a host, which run as transient systemd units.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};

use super::attempts::{self, Attempt};
use crate::debian::Machine;

macro_rules! sources {
    ($($file:literal),*) => { [$(($file, include_str!(concat!("programs/", $file)))),*] };
}
pub(super) use sources;

const SOURCES: [(&str, &str); 7] = sources!(
    "HikariClient.java",
    "asyncpg_client.py",
    "attempts.py",
    "node_client.js",
    "prober.py",
    "psycopg_client.py",
    "query.py"
);

const AUTHORITY: &str = "/srv/ca.crt";

/// Gives node-postgres on `host` the CA of the cluster of `member`, as `clusterctl dsn` advises.
pub fn trust(host: &Machine, member: &Machine) -> Result<()> {
    let bundle = crate::debian::admin::ctl(member, "tls ca")?;
    fs::write(host.root().join(&AUTHORITY[1..]), bundle).context("write the CA")
}

/// The programs, their logs and the name of their table.
#[derive(Debug)]
pub struct Installation {
    host: Machine,
    /// Names the table, the directory and the units, so that several copies can run at once.
    pub name: String,
    password: String,
}

impl Installation {
    pub fn create(host: &Machine, password: &str) -> Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        let installation = Self {
            host: host.clone(),
            name: format!("clients_{}", NUMBER.fetch_add(1, Ordering::SeqCst)),
            password: password.trim().to_owned(),
        };
        installation.add(&SOURCES)?;
        Ok(installation)
    }

    /// Writes files, given by their relative path and their text.
    pub fn add(&self, files: &[(&str, &str)]) -> Result<()> {
        for (file, text) in files {
            let path = self.path(file);
            fs::create_dir_all(path.with_file_name("")).context("create the clients' directory")?;
            fs::write(path, text).with_context(|| format!("write {file}"))?;
        }
        Ok(())
    }

    /// Runs a client to its end, and returns its output.
    pub fn run(&self, command: &str) -> Result<String> {
        let login = self.login();
        self.host.sh(&format!("{login} timeout 60 {command}"))
    }

    /// Runs one statement, and returns a line for each row.
    pub fn query(&self, target: &str, sql: &str) -> Result<String> {
        let name = &self.name;
        let (target, sql) = (quote(target.trim()), quote(sql));
        self.run(&format!("python3 /srv/{name}/query.py {target} {sql}"))
    }

    /// Starts `command` under the name `program`.
    pub fn start(&self, program: &str, command: &str, target: &str) -> Result<()> {
        let (name, login, target) = (&self.name, self.login(), quote(target.trim()));
        let files = format!("/srv/{name}/{program}");
        self.host.sh(&format!(
            "systemd-run --quiet --collect --unit={name}-{program} --working-directory=/srv/{name} \
             -p StandardOutput=append:{files}.log -p StandardError=append:{files}.stderr \
             -p 'ExecStopPost=touch {files}.exited' --expand-environment=no \
             env {login} NODE_PATH=/opt/node/lib/node_modules TABLE={name} TARGET={target} {command}"
        ))?;
        Ok(())
    }

    /// Stops every program.
    pub fn stop(&self) -> Result<()> {
        let stop = format!("systemctl stop '{}-*'", self.name);
        self.host.sh(&stop).map(drop)
    }

    /// The attempts that a program has ended so far.
    pub fn attempts(&self, program: &str) -> Result<Vec<Attempt>> {
        attempts::parse(&self.read(&format!("{program}.log")))
    }

    /// Fails if a program has exited, which must not pass for a hang.
    pub fn ensure_running(&self, program: &str) -> Result<()> {
        ensure!(
            !self.path(&format!("{program}.exited")).exists(),
            "the {program} client exited: {}",
            self.read(&format!("{program}.stderr"))
        );
        Ok(())
    }

    fn login(&self) -> String {
        let password = quote(&self.password);
        format!("PGUSER=app PGDATABASE=app PGPASSWORD={password} NODE_EXTRA_CA_CERTS={AUTHORITY}")
    }

    /// A file does not exist until its program has started.
    pub fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(file)).unwrap_or_default()).into_owned()
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.host.root().join("srv").join(&self.name).join(file)
    }
}

/// Makes `text` one word for the shell.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
