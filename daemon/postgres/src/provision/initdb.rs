//! Creates the data directory of a new cluster.
//!
//! The result is complete only once it contains `standby.signal` and the marker is removed, so an
//! interrupted directory is never started. The superuser's password is passed in a file with mode
//! 0600, never as an argument.

use std::collections::BTreeMap;

use crate::datadir::control_data::RECOVERY_PARAMETERS;
use crate::datadir::state::DataDirKind;
use crate::marker::Marker;
use crate::{DataDir, Error, Postgres, Tools, durable_file, limits};

/// What initdb derives from the locale and the time zone. Only these are kept from the data of a
/// bootstrap command, whose other parameters may have been written for another host.
const LOCALE_PARAMETERS: [&str; 7] = [
    "datestyle",
    "default_text_search_config",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "log_timezone",
    "timezone",
];

impl Postgres {
    /// Initializes the empty data directory and returns its system identifier.
    pub async fn initdb(&self) -> Result<u64, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let problems = self.config().disallowed_parameters(&Default::default());
        if !problems.is_empty() {
            return Err(Error::Parameters { problems });
        }
        if self.data_dir_kind().await? != DataDirKind::Empty
            && !self.state_dir().has_marker(Marker::Initdb)
        {
            return Err(Error::NotEmpty);
        }
        self.tools().cancel().await?;
        if !self.resumes_bootstrap_restore()? {
            self.state_dir().set_marker(Marker::Initdb, "")?;
            self.data().empty_for_initdb()?;
        }
        let bootstrap = &self.options().bootstrap;
        if !bootstrap.restore.is_empty() {
            self.bootstrap_from_backup().await?;
        } else if !bootstrap.command.is_empty() {
            self.bootstrap_by_command().await?;
            self.data()
                .import_initdb_choices(|name| LOCALE_PARAMETERS.contains(&name))?;
        } else {
            self.tools().run_initdb().await?;
            self.data().import_initdb_choices(|_| true)?;
        }
        self.data().block_starts();
        self.data()
            .include_manual_start_conf(&self.options().data_dir)?;
        // A restore records the recovery parameters itself, at the end of the restored WAL.
        if bootstrap.restore.is_empty() {
            self.record_parameters().await?;
        }
        self.data().write_standby_signal()?;
        durable_file::sync(&self.options().data_dir)?;
        let control = self.control().read().await?;
        self.mark_bootstrapped()?;
        self.state_dir().clear_marker(Marker::Initdb)?;
        Ok(control.system_identifier)
    }

    /// Recovery refuses to start with values below those that initdb recorded (such as
    /// `max_connections = 50`), so record the lower ones with a single-user run. That is safe here
    /// because the directory has never been used.
    async fn record_parameters(&self) -> Result<(), Error> {
        let control = self.control().read().await?;
        let wanted = self.config().current_parameters();
        let needs_lowering = control.recovery_parameters.iter().any(|(name, recorded)| {
            wanted
                .get(*name)
                .and_then(|value| value.parse::<u32>().ok())
                .is_some_and(|configured| configured < *recorded)
        });
        if needs_lowering {
            self.tools().record_parameters(&wanted).await
        } else {
            Ok(())
        }
    }
}

impl Tools {
    async fn run_initdb(&self) -> Result<(), Error> {
        let password_file = self.state_dir.join("initdb-password");
        let args = self.initdb_arguments(&password_file)?;
        let result = self.run("initdb", args, Some(limits::INITDB)).await;
        durable_file::remove(&password_file)?;
        result.map(drop)
    }

    fn initdb_arguments(&self, password_file: &std::path::Path) -> Result<Vec<String>, Error> {
        let options = &self.options;
        let mut args = vec![
            format!("--pgdata={}", options.data_dir.display()),
            format!("--username={}", options.superuser),
            format!("--wal-segsize={}", options.wal_segment_mb),
            format!("--locale={}", options.locale),
            format!("--encoding={}", options.encoding),
            "--data-checksums".to_owned(),
            // These go into PGDATA's own pg_hba.conf, which clusterd never uses. They are strict in
            // case an operator starts the directory manually.
            "--auth-local=peer".to_owned(),
            "--auth-host=scram-sha-256".to_owned(),
        ];
        if let Some(wal_dir) = &options.wal_dir {
            args.push(format!("--waldir={}", wal_dir.display()));
        }
        if let Some(password) = &options.superuser_password {
            let line = format!("{}\n", password.expose());
            durable_file::write(password_file, line.as_bytes(), self.owner)?;
            args.push(format!("--pwfile={}", password_file.display()));
        }
        args.extend(options.bootstrap.initdb_options.iter().cloned());
        Ok(args)
    }

    /// Runs `postgres --single` without input: it recovers if necessary, records the parameters and
    /// exits.
    async fn record_parameters(&self, parameters: &BTreeMap<String, String>) -> Result<(), Error> {
        let mut args = vec!["-D".to_owned(), self.options.data_dir.display().to_string()];
        for (name, _) in RECOVERY_PARAMETERS {
            if let Some(value) = parameters.get(name) {
                args.extend(["-c".to_owned(), format!("{name}={value}")]);
            }
        }
        args.extend(["-c", "wal_level=replica", "-c", "wal_log_hints=on"].map(str::to_owned));
        self.run_single_user(args).await
    }
}

impl DataDir {
    /// Removes the leftovers of an interrupted initdb. This deletes no foreign data, because the
    /// marker is only ever set for an empty directory.
    fn empty_for_initdb(&self) -> Result<(), Error> {
        let options = &self.options;
        for directory in std::iter::once(&options.data_dir).chain(&options.wal_dir) {
            crate::datadir::swap::empty_directory(directory)?;
            crate::datadir::mounts::remove_if_empty(directory)?;
            durable_file::make_directory(directory, self.owner)?;
        }
        Ok(())
    }

    /// See `write_manual_start_conf`.
    pub(crate) fn include_manual_start_conf(&self, data: &std::path::Path) -> Result<(), Error> {
        let path = data.join("postgresql.conf");
        let mut text = durable_file::read(&path)?.unwrap_or_default();
        text += &format!(
            "include_if_exists = '{}'\n",
            crate::conf::config_files::MANUAL_START_CONF
        );
        durable_file::write(&path, text.as_bytes(), self.owner)
    }
}
