//! Equivalent command lines for the two tools.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use cluster_tests::cluster::host::Host;

use super::fixture::Fixture;
use super::seaweedfs::{ACCESS_KEY, REGION, SECRET_KEY};
use super::{Arguments, Store, Tool};

/// The compression is Matriarch's. The server archives to Matriarch's repository, so pgBackRest must
/// not wait for a backup's WAL. In 2.45, `repo1-block` needs `beta`.
const PGBACKREST: &str = "[global]
compress-type=zst
compress-level=3
repo1-bundle=y
repo1-block=y
beta=y
archive-async=y
archive-check=n
start-fast=y
expire-auto=n
repo1-retention-full=9
log-level-file=off
";

/// The commands for the current repositories.
pub struct Commands<'a> {
    fixture: &'a Fixture,
    /// The program and its common options.
    pgbackrest: String,
    /// The common options of `clusterd-backup`.
    options: String,
    system_identifier: String,
}

impl<'a> Commands<'a> {
    /// Configures pgBackRest and creates its stanza.
    pub fn prepare(fixture: &'a Fixture, arguments: &Arguments) -> Result<Self> {
        let config = fixture.cluster.folder.join("pgbackrest.conf");
        std::fs::write(&config, pgbackrest_config(fixture, arguments.jobs.max(1)))?;
        let mut options = format!("--repository={}", fixture.location());
        if fixture.store == Store::S3 {
            options += &format!(" --credentials={}", fixture.credentials().display());
        }
        if arguments.jobs > 0 {
            options += &format!(" --jobs={}", arguments.jobs);
        }
        let program = arguments.pgbackrest.display();
        let commands = Self {
            fixture,
            pgbackrest: format!("{program} --config={} --stanza=bench", config.display()),
            options,
            system_identifier: fixture.sql("SELECT system_identifier FROM pg_control_system()")?,
        };
        if arguments.tool.contains(&Tool::PgBackRest) {
            Host::run(commands.shell(&format!("{} stanza-create", commands.pgbackrest)))?;
        }
        Ok(commands)
    }

    pub fn backup(&self, tool: Tool, is_full: bool) -> Result<Command> {
        let (flag, kind) = if is_full {
            ("--full", "full")
        } else {
            ("--incremental", "incr")
        };
        match tool {
            Tool::Matriarch => self
                .fixture
                .cluster
                .ctl_command(&["backup", "create", flag]),
            Tool::PgBackRest => {
                Ok(self.shell(&format!("{} backup --type={kind}", self.pgbackrest)))
            }
        }
    }

    /// Restores the latest backup without starting the server.
    pub fn restore(&self, tool: Tool, into: &Path, is_delta: bool) -> Command {
        let (path, delta) = (into.display(), if is_delta { "--delta" } else { "" });
        self.shell(&match tool {
            Tool::Matriarch if is_delta => {
                format!("{} --into={path} --delta --yes", self.matriarch("restore"))
            }
            Tool::Matriarch => format!("{} --into={path}", self.matriarch("restore")),
            Tool::PgBackRest => format!(
                "{} restore --pg1-path={path} {delta} --recovery-option='restore_command={}'",
                self.pgbackrest,
                self.restore_command(Tool::Matriarch, into)
            ),
        })
    }

    pub fn archive_command(&self, tool: Tool) -> Result<String> {
        match tool {
            Tool::Matriarch => self.fixture.sql("SHOW archive_command"),
            Tool::PgBackRest => Ok(format!("{} archive-push %p", self.pgbackrest)),
        }
    }

    pub fn restore_command(&self, tool: Tool, data: &Path) -> String {
        match tool {
            Tool::Matriarch => format!(
                "{} --database={} --ahead %f %p",
                self.matriarch("fetch"),
                self.system_identifier
            ),
            Tool::PgBackRest => format!(
                "{} --pg1-path={} archive-get %f %p",
                self.pgbackrest,
                data.display()
            ),
        }
    }

    pub fn shell(&self, script: &str) -> Command {
        let mut shell = self.fixture.command(Path::new("sh"));
        shell.args(["-ec", script, "sh"]);
        shell
    }

    fn matriarch(&self, verb: &str) -> String {
        format!(
            "{} {verb} {}",
            self.fixture.cluster.backup_program().display(),
            self.options
        )
    }
}

fn pgbackrest_config(fixture: &Fixture, processes: u32) -> String {
    let repository = match fixture.store {
        Store::Directory => format!(
            "repo1-path={}",
            fixture.directory(Tool::PgBackRest).display()
        ),
        Store::S3 => format!(
            "repo1-type=s3\nrepo1-path=/bench\nrepo1-s3-uri-style=path\nrepo1-s3-region={REGION}\n\
             repo1-s3-key={ACCESS_KEY}\nrepo1-s3-key-secret={SECRET_KEY}\n\
             repo1-s3-bucket={}\nrepo1-s3-endpoint={}\nrepo1-storage-ca-file={}",
            fixture.bucket(Tool::PgBackRest),
            fixture.cluster.clients.address,
            fixture.ca_file().display()
        ),
    };
    format!(
        "{PGBACKREST}{repository}\nprocess-max={processes}\nlock-path={scratch}\nspool-path={scratch}\n\
         [bench]\npg1-path={}\npg1-socket-path={}\n",
        fixture.member().data_dir().display(),
        fixture.socket().display(),
        scratch = fixture.scratch().display()
    )
}
