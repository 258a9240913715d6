//! An operator's own `archive_command`, with a base backup and a restore that use only PostgreSQL's tools.

use std::fs;

use anyhow::{Context, Result};

use crate::cluster::host::Host;
use crate::cluster::member::chown_to_postgres;
use crate::cluster::restored::Restored;
use crate::wait::wait_until;
use crate::{Cluster, WAIT_TIMEOUT};

const COPY: &str = "plain-backup";

/// Whether the members can read the archive of an own `archive_command`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnArchiver {
    /// They have a `restore_command`.
    Readable,
    /// They have none.
    WriteOnly,
}

impl Cluster {
    /// Lines of `[postgres.parameters]`. The archive is [`Cluster::repository`]. Like the example in
    /// PostgreSQL's manual, the command refuses a file that exists. It needs `%p` to be relative.
    pub(super) fn own_archiver_parameters(&self) -> Result<String> {
        let Some(kind) = self.builder.own_archiver else {
            return Ok(String::new());
        };
        fs::create_dir(self.repository()).context("create the archive")?;
        chown_to_postgres(&self.repository())?;
        let file = format!("{}/%f.gz", self.repository().display());
        let mut lines = format!(
            "archive_command = 'test ! -f {file} && gzip -1 <./%p >{file}$$ && mv {file}$$ {file}'\n"
        );
        if kind == OwnArchiver::Readable {
            lines += &format!("restore_command = '{}'\n", self.own_restore_command());
        }
        Ok(lines)
    }

    fn own_restore_command(&self) -> String {
        format!("gunzip <{}/%f.gz >%p", self.repository().display())
    }

    /// Whether the members have an own `archive_command`.
    pub fn has_own_archiver(&self) -> bool {
        self.builder.own_archiver.is_some()
    }

    /// Runs `pg_basebackup` against the primary.
    pub fn take_plain_backup(&self) -> Result<()> {
        let primary = &self.members[self.wait_primary(WAIT_TIMEOUT)?];
        let socket = self.sql(
            self.wait_primary(WAIT_TIMEOUT)?,
            "SHOW unix_socket_directories",
        )?;
        let home = self.restored_folder("");
        fs::create_dir_all(&home)?;
        chown_to_postgres(&home)?;
        let mut command = primary
            .host
            .command_as_postgres(&primary.bin.join("pg_basebackup"));
        command.args(["--checkpoint=fast", "--no-sync", "--host", &socket.concat()]);
        command.arg("--pgdata").arg(self.restored_folder(COPY));
        Host::run(command).map(drop)
    }

    /// Starts that backup, and waits until it has replayed the archive.
    pub fn restore_plain_backup(&self) -> Result<Restored<'_>> {
        let folder = self.restored_folder(COPY);
        let settings = format!(
            "listen_addresses = ''\nunix_socket_directories = '{}'\nhot_standby = off\n\
             dynamic_shared_memory_type = mmap\nrestore_command = '{}'\n",
            folder.display(),
            self.own_restore_command()
        );
        for (name, text) in [
            ("postgresql.conf", settings.as_str()),
            ("postgresql.auto.conf", ""),
            ("pg_hba.conf", "local all all trust\n"),
            ("recovery.signal", ""),
        ] {
            fs::write(folder.join(name), text)?;
            chown_to_postgres(&folder.join(name))?;
        }
        fs::remove_file(folder.join("standby.signal"))?;
        let mut start = self
            .clients
            .command_as_postgres(&self.members[0].bin.join("pg_ctl"));
        start
            .arg("start")
            .arg("-D")
            .arg(&folder)
            .arg("-l")
            .arg(folder.join("server.log"));
        let copy = self.restored(COPY, Host::run(start)?);
        wait_until("the end of recovery", WAIT_TIMEOUT, || {
            copy.sql("SELECT").map_err(|error| format!("{error:#}"))
        })?;
        Ok(copy)
    }
}
