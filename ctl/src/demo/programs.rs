//! Finds the binaries that the demo runs, and the user that runs PostgreSQL.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clusterd_guard::privileges::Account;
use nix::unistd::Uid;

use super::args::Demo;
use crate::exit::{CliError, ExitKind};
use crate::host::args::HostArgs;
use crate::host::{Postgres, systemd};

/// What the demo needs from this host.
pub struct Programs {
    pub client: PathBuf,
    pub daemon: PathBuf,
    pub guard: PathBuf,
    /// Set only if the cluster has a repository.
    pub backup: Option<PathBuf>,
    /// The directory of PostgreSQL's binaries.
    pub bin_dir: PathBuf,
    /// PostgreSQL's user: the current one, or `postgres` instead of root.
    pub account: Account,
}

impl Programs {
    pub fn find(args: &Demo) -> Result<Self, CliError> {
        let host = HostArgs {
            zone: None,
            name: None,
            address: None,
            bin_dir: args.bin_dir.clone(),
            data_dir: None,
            dry_run: false,
            timeout: Duration::ZERO,
        };
        let bin_dir = Postgres::find(&host, None)?.bin_dir;
        let account = if Uid::effective().is_root() {
            Account::by_name("postgres")
        } else {
            Account::current()
        };
        let account = account.map_err(|error| {
            let text = format!("{error}; run the demo as an ordinary user of this host");
            CliError::new(ExitKind::Refused, text)
        })?;
        let client = std::env::current_exe().map_err(CliError::unexpected)?;
        let find = |name: &str| locate(&client, name);
        Ok(Self {
            daemon: find("clusterd")?,
            guard: find("clusterd-guard")?,
            backup: args.backup.then(|| find("clusterd-backup")).transpose()?,
            client,
            bin_dir,
            account,
        })
    }

    /// PostgreSQL runs `clusterd-backup`, but cannot reach one in root's home directory. In that
    /// case, copies it into `directory` and returns the copy.
    pub fn copy_unreachable_backup(&mut self, directory: &Path) -> Result<Option<PathBuf>> {
        let Some(backup) = self.backup.as_mut().filter(|_| Uid::effective().is_root()) else {
            return Ok(None);
        };
        // Running it is no test: setpriv still has root's capabilities when it executes a program.
        if systemd::permits(&self.account.name, "-x", backup)? {
            return Ok(None);
        }
        let copy = directory.join("clusterd-backup");
        std::fs::copy(backup.as_path(), &copy)
            .with_context(|| format!("could not copy {}", backup.display()))?;
        backup.clone_from(&copy);
        Ok(Some(copy))
    }
}

/// Finds one of our binaries next to `client`, or else in `PATH`.
fn locate(client: &Path, name: &str) -> Result<PathBuf, CliError> {
    let search = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&search).map(|directory| directory.join(name));
    let mut candidates = std::iter::once(client.with_file_name(name)).chain(in_path);
    let found = candidates.find(|path| path.is_absolute() && path.is_file());
    found.ok_or_else(|| {
        let text = format!(
            "{name} is neither next to {} nor in PATH; install the package matriarch",
            client.display()
        );
        CliError::new(ExitKind::Refused, text)
    })
}
