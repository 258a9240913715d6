//! Starts the new version on an empty database, and restores the schema as `pg_upgrade` does.
//!
//! `pg_upgrade --check` does not try the restore, which is where an upgrade otherwise fails, and
//! which takes most of its time.

use std::path::PathBuf;
use std::time::Duration;

use cluster_core::features::settings::access;
use cluster_core::features::upgrade::state::UpgradeFindings;
use cluster_host::clock::millis;
use tokio::time::{Instant, sleep};

use super::check::{Contents, QUERY_LIMIT, listing, repeated};
use super::{NO_WORKERS, refusal, text};
use crate::datadir::slot::DataDirSlot;
use crate::session::{Session, superuser_options};
use crate::{Error, Postgres, Tools, durable_file, limits};

/// The scratch server has only a socket in a private directory, so any port will do.
const PORT: u16 = 50432;
/// `-b` is the mode in which `pg_upgrade` runs a server.
const SERVER_OPTIONS: [&str; 3] = ["-b", "--fsync=off", NO_WORKERS];
/// `pg_dump` fails if a table or an index is dropped while it runs. Repeating one dump costs less than
/// repeating the rehearsal, and succeeds more often if there are many databases.
const DUMP_ATTEMPTS: u32 = 3;
const AVAILABLE: &str = "SELECT default_version FROM pg_available_extensions WHERE name = $1";

impl Postgres {
    pub(super) fn rehearsal_path(&self) -> PathBuf {
        DataDirSlot::Rehearsal.path_for(&self.options().data_dir)
    }

    /// The arguments with which a client program logs in to this member's server.
    pub(super) fn login_arguments(&self) -> Vec<String> {
        let options = self.options();
        vec![
            format!("--host={}", options.socket_dir.display()),
            format!("--port={}", options.port),
            format!("--username={}", options.superuser),
        ]
    }

    pub(super) fn session_options(&self) -> String {
        superuser_options(self.major(), Duration::ZERO)
    }

    pub(super) async fn rehearse(
        &self,
        new: &Tools,
        contents: &Contents,
        is_source: bool,
        findings: &mut UpgradeFindings,
    ) -> Result<(), Error> {
        let scratch = self.rehearsal_path();
        self.init_like_current(new, &scratch).await?;
        let mut checked_in = Duration::ZERO;
        if is_source {
            let (began, port) = (Instant::now(), self.options().port);
            let options = [
                "--check".to_owned(),
                format!("--old-port={port}"),
                format!("--new-port={}", if port == PORT { PORT + 1 } else { PORT }),
                format!("--socketdir={}", self.upgrade_dir().display()),
            ];
            self.run_pg_upgrade(new, &scratch, &options).await?;
            checked_in = began.elapsed();
        }
        let mut args = vec!["-D".to_owned(), text(&scratch), format!("--port={PORT}")];
        args.extend(SERVER_OPTIONS.map(str::to_owned));
        let server = new.run_program("postgres-rehearsal", new.program("postgres"), args, None);
        let work = async {
            let session = self.connect_to_scratch().await?;
            let outdated = check_extensions(&session, contents).await?;
            drop(session);
            if is_source {
                let what = "afterwards, run ALTER EXTENSION ... UPDATE for";
                findings.notes.extend(listing(what, &outdated));
                let began = Instant::now();
                self.restore_schema(new, &contents.databases).await?;
                findings.rehearsal_ms = Some(millis(checked_in + began.elapsed()));
            }
            Ok(())
        };
        tokio::select! {
            ended = server => ended.and_then(|_| Err(refusal("the new version's server stopped"))),
            result = work => result,
        }
    }

    /// Tests this member's own files, parameters and access rules with the new version.
    pub(super) async fn rehearse_start(
        &self,
        new: &Tools,
        obsolete: &[String],
    ) -> Result<(), Error> {
        let (data, scratch) = (self.data().clone(), self.rehearsal_path());
        self.stop_private_server(&scratch).await?;
        let inputs = self.config().inputs();
        let mut check = self.config().start_check(&inputs)?;
        (check.bin_dir, check.major) = (new.binaries.dir(), new.binaries.major());
        (check.data_dir, check.scratch) = (scratch.clone(), self.upgrade_dir().join("s"));
        check.parameters.retain(|name, _| !obsolete.contains(name));
        durable_file::blocking(move || data.carry_over(&scratch)).await??;
        let rules = self.config().hba(&inputs);
        let rules = rules.lines().filter(|line| !access::refers_to_file(line));
        let rules: Vec<String> = rules.map(str::to_owned).collect();
        let problem = check
            .config_problem()
            .await?
            .or(check.hba_problem(&rules).await?);
        problem.map_or(Ok(()), |why| {
            Err(refusal(format!("the new version would not start: {why}")))
        })
    }

    async fn connect_to_scratch(&self) -> Result<Session, Error> {
        let mut config = tokio_postgres::Config::new();
        config.host_path(self.upgrade_dir()).port(PORT);
        config.user(&self.options().superuser).dbname("template1");
        let began = Instant::now();
        loop {
            match Session::open(&config, limits::LOGIN).await {
                Err(_) if began.elapsed() < QUERY_LIMIT => sleep(Duration::from_millis(50)).await,
                result => return result,
            }
        }
    }

    async fn restore_schema(&self, new: &Tools, databases: &[String]) -> Result<(), Error> {
        let (directory, options) = (self.upgrade_dir(), self.session_options());
        let run = async |program: &str, login: &[String], database: &str, args: &str| {
            let env = [("PGOPTIONS", options.as_str()), ("PGDATABASE", database)];
            let args = args
                .split(' ')
                .map(str::to_owned)
                .chain(login.iter().cloned());
            new.run_in(&directory, &env, program, args.collect()).await
        };
        let old = self.login_arguments();
        let scratch = [
            format!("--host={}", directory.display()),
            format!("--port={PORT}"),
            format!("--username={}", self.options().superuser),
        ];
        let dump =
            "--binary-upgrade --quote-all-identifiers --no-tablespaces --no-sync --file=dump";
        let globals = format!("{dump} --globals-only --no-role-passwords");
        run("pg_dumpall", &old, "template1", &globals).await?;
        run(
            "psql",
            &scratch,
            "template1",
            "-Xq --set=ON_ERROR_STOP=1 --file=dump",
        )
        .await?;
        let schema = format!("{dump} --schema-only --format=custom");
        for database in databases {
            repeated(DUMP_ATTEMPTS, || run("pg_dump", &old, database, &schema)).await?;
            // `initdb` has created two of the databases, which are replaced.
            let target = match database.as_str() {
                "template1" => "--clean --dbname=postgres",
                "postgres" => "--clean --dbname=template1",
                _ => "--dbname=template1",
            };
            let args = format!("--create --exit-on-error --no-tablespaces {target} dump");
            run("pg_restore", &scratch, "template1", &args)
                .await
                .map_err(|error| {
                    refusal(format!(
                        "the schema of database \"{database}\" cannot be restored: {error}; if the \
                         schema was being changed, repeat the check; otherwise, change the object, \
                         or install the latest minor release of the new version"
                    ))
                })?;
        }
        Ok(())
    }
}

/// Checks that the new version has the libraries and extensions. Returns those with a newer version.
async fn check_extensions(session: &Session, contents: &Contents) -> Result<Vec<String>, Error> {
    let (mut missing, mut outdated) = (Vec::new(), Vec::new());
    for (name, version) in &contents.extensions {
        let rows = session.query(QUERY_LIMIT, AVAILABLE, &[name]).await?;
        match rows.first().map(|row| row.get::<_, Option<String>>(0)) {
            None => missing.push(format!("extension {name}")),
            Some(Some(default)) if default != *version => outdated.push(name.clone()),
            Some(_) => {}
        }
    }
    for library in &contents.libraries {
        let load = format!(
            "LOAD {}",
            postgres_protocol::escape::escape_literal(library)
        );
        if let Err(error) = session.batch(QUERY_LIMIT, &load).await {
            missing.push(format!(
                "library {library} ({})",
                cluster_host::error_chain(&error)
            ));
        }
    }
    outdated.dedup();
    listing("install these for the new version", &missing)
        .map_or(Ok(outdated), |why| Err(refusal(why)))
}
