//! Whether this member's server would start with its current configuration.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use cluster_host::error_chain;
use tokio::time::Instant;

use crate::conf::config_files::unmanaged_auto_conf;
use crate::durable_file::blocking;
use crate::{ConfigFiles, ConfigInputs, Error, Postgres, limits, sql};

use super::host;
use super::start_check::StartCheck;

/// `postgres` is run at least this often, for changes that the fingerprint does not cover.
const MAX_AGE: Duration = Duration::from_secs(300);
/// These change with any package of dpkg or RPM, which may be that of a time zone or a locale.
const PACKAGE_DATABASES: [&str; 2] = ["/var/lib/dpkg/status", "/var/lib/rpm/rpmdb.sqlite"];

/// The configuration that last passed. Testing it again costs only a few `stat` calls.
#[derive(Debug, Default)]
pub struct LastPassed(Option<(String, Instant)>);

impl Postgres {
    /// PostgreSQL's own objection to the current configuration, if it has one.
    ///
    /// # Errors
    /// The check could not be completed.
    pub async fn config_problem(&self) -> Result<Option<String>, Error> {
        let config = self.config().clone();
        let check = blocking(move || config.start_check(&config.inputs())).await??;
        let _lock = self.inner.validating.lock().await;
        check.config_problem().await
    }

    /// Why a restart of the running server would fail or lock clients out, if it would.
    ///
    /// # Errors
    /// The check could not be completed.
    pub async fn restart_problem(&self, last: &mut LastPassed) -> Result<Option<String>, Error> {
        let postgres = self.clone();
        let inspected = blocking(move || {
            let options = postgres.options();
            let problem = host::data_directory_problem(&options.data_dir, postgres.owner().uid)
                .or_else(|| host::unwritable("socket directory", &options.socket_dir));
            if let Some(problem) = problem {
                return Err(problem);
            }
            let check = postgres
                .config()
                .start_check(&postgres.config().inputs())
                .map_err(|error| error_chain(&error))?;
            Ok((
                fingerprint(&check) + &postgres.config().hba(&postgres.config().inputs()),
                check,
            ))
        });
        let (fingerprint, check) = match inspected.await? {
            Ok(inspected) => inspected,
            Err(problem) => return Ok(Some(problem)),
        };
        if matches!(&last.0, Some((passed, at)) if *passed == fingerprint && at.elapsed() < MAX_AGE)
        {
            return Ok(None);
        }
        last.0 = None;
        let guard = self.inner.validating.lock().await;
        if let Some(problem) = check.start_problem().await? {
            return Ok(Some(problem));
        }
        drop(guard);
        let rows = self
            .sessions()
            .query(limits::STATEMENT, sql::HBA_PROBLEMS, &[])
            .await?;
        if let Some(row) = rows.first() {
            let (line, error): (i32, String) = (row.get("line_number"), row.get("error"));
            return Ok(Some(format!("pg_hba.conf line {line}: {error}")));
        }
        last.0 = Some((fingerprint, Instant::now()));
        Ok(None)
    }
}

impl ConfigFiles {
    /// What would prevent a start with `inputs`. A problem that exists already must not block other
    /// changes, and is left out. The caller holds the `validating` lock.
    pub(super) async fn new_start_problem(
        &self,
        inputs: &ConfigInputs,
    ) -> Result<Option<String>, Error> {
        // Without data, the first start is the test.
        if self.state_dir.any_marker().is_some() || !self.data.join("global/pg_control").exists() {
            return Ok(None);
        }
        let Some(problem) = self.start_check(inputs)?.config_problem().await? else {
            return Ok(None);
        };
        let existing = self.start_check(&self.inputs())?.config_problem().await?;
        Ok((existing.as_ref() != Some(&problem)).then_some(problem))
    }

    pub(crate) fn start_check(&self, inputs: &ConfigInputs) -> Result<StartCheck, Error> {
        let options = &self.options;
        let mut parameters = self.user_parameters(inputs);
        // Built-in TLS turns `ssl` on, and with it the user's `ssl_ca_file` and similar parameters.
        for (name, value) in self.builtin_ssl_parameters(inputs) {
            parameters.insert(name.to_owned(), value);
        }
        Ok(StartCheck {
            bin_dir: self.binaries.dir(),
            major: self.binaries.major(),
            os_user: options.os_user.clone(),
            data_dir: options.data_dir.clone(),
            scratch: self.state_dir.join("start-check"),
            parameters,
            auto_conf: unmanaged_auto_conf(&options.data_dir)?,
        })
    }
}

/// Changes with the configuration, and with the files that it is known to depend on.
fn fingerprint(check: &StartCheck) -> String {
    let installed = ["postgres", "../lib", "../lib/postgresql"];
    let mut paths: Vec<PathBuf> = installed.map(|name| check.bin_dir.join(name)).into();
    paths.extend(PACKAGE_DATABASES.map(PathBuf::from));
    paths.extend(check.tls_files().into_iter().map(|(_, path)| path));
    let effective = check.effective();
    let lists = [
        "shared_preload_libraries",
        "dynamic_library_path",
        "log_directory",
    ];
    for list in lists.iter().filter_map(|name| effective.get(*name)) {
        for item in list.split([',', ':']) {
            let path = check.data_dir.join(item.trim_matches([' ', '"']));
            paths.extend([path.with_extension("so"), path]);
        }
    }
    let version = |path: &PathBuf| {
        let file = path.metadata().ok()?;
        Some((file.ino(), file.ctime(), file.ctime_nsec()))
    };
    format!(
        "{check:?} {:?}",
        paths.iter().map(version).collect::<Vec<_>>()
    )
}
