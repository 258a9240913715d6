//! Runs a series of steps on one cluster, so that each feature meets what the others leave behind.
//!
//! The cluster has backups, and an application that writes during the steps. After each step, the
//! verdict must be HEALTHY, and every member must have every row that was ever acknowledged.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use crate::clients::sql::Login;
use crate::clients::writer::{self, clock, require_no_overlap};
use crate::{Cluster, ClusterBuilder, History, WAIT_TIMEOUT, Writers, wait_until};

/// The application's role and database.
const APP: &str = "app";
const SHOW_SETTINGS: [&str; 4] = ["settings", "show", "-o", "yaml"];

/// One test on a running cluster.
///
/// It may leave members stopped, settings changed, and objects in the schema `public` of the
/// database `postgres`. It must undo any other change that would disturb a later step.
#[derive(Clone, Copy)]
pub struct Step {
    /// The name of its function.
    pub name: &'static str,
    /// The test.
    pub run: fn(&mut Cluster) -> Result<()>,
    /// Whether the application writes during the step, or only before and after it.
    pub has_load: bool,
}

impl Step {
    /// For a step that discards commits on purpose, or that needs to control all WAL.
    pub const fn without_load(mut self) -> Step {
        self.has_load = false;
        self
    }
}

/// Runs the steps in order. After a failure, the remaining steps continue on a new cluster.
pub fn run(builder: &ClusterBuilder, steps: &[Step]) -> Result<()> {
    let (mut current, mut failures) = (None, Vec::new());
    for step in steps {
        let mut journey = match current.take() {
            Some(journey) => journey,
            None => Journey::start(builder.clone()).context("start the cluster")?,
        };
        let began = Instant::now();
        let result = catch_unwind(AssertUnwindSafe(|| journey.step(step)));
        let (name, seconds) = (step.name, began.elapsed().as_secs());
        match result.unwrap_or_else(|_| Err(anyhow!("it panicked"))) {
            Ok(()) => {
                eprintln!("step {name} passed in {seconds} s");
                current = Some(journey);
            }
            Err(error) => {
                eprintln!("step {name} FAILED after {seconds} s: {error:#}");
                failures.push(name);
            }
        }
    }
    current.map_or(Ok(()), |journey| journey.cluster.finish())?;
    ensure!(
        failures.is_empty(),
        "these steps failed; `--only STEP` runs one alone: {failures:#?}"
    );
    Ok(())
}

struct Journey {
    cluster: Cluster,
    /// The settings with which every step begins.
    settings: String,
    /// The application's rows from all steps.
    acknowledged: History,
    writers_started: u32,
}

impl Journey {
    fn start(builder: ClusterBuilder) -> Result<Journey> {
        let cluster = builder.start()?;
        cluster.enable_backups()?;
        cluster.wait_healthy()?;
        let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
        cluster.sql_in(primary, APP, &format!("SET ROLE {APP}; {}", writer::TABLE))?;
        Ok(Journey {
            settings: cluster.ctl(&SHOW_SETTINGS)?,
            cluster,
            acknowledged: History::default(),
            writers_started: 0,
        })
    }

    fn step(&mut self, step: &Step) -> Result<()> {
        let mut application = self.start_application();
        if step.has_load {
            (step.run)(&mut self.cluster)?;
        } else {
            self.stop_application(application)?;
            (step.run)(&mut self.cluster)?;
            application = self.start_application();
        }
        for member in &mut self.cluster.members {
            // A daemon that exited by itself stays down, and fails the step.
            if member.daemon.is_none() {
                member.start()?;
            }
        }
        self.cluster.wait_healthy().context("after the step")?;
        self.reset().context("undo the step's changes")?;
        self.stop_application(application)?;
        // A later step must not find this one's messages.
        self.cluster.rotate_logs(step.name)
    }

    fn reset(&mut self) -> Result<()> {
        let cluster = &self.cluster;
        if cluster.ctl(&SHOW_SETTINGS)? != self.settings {
            let file = cluster.folder.join("initial-settings.yaml");
            std::fs::write(&file, &self.settings)?;
            let file = file.to_string_lossy();
            cluster.ctl(&["settings", "apply", "--replace", &file, "--yes"])?;
            cluster.ctl(&["restart", "--pending", "--yes"])?;
            // The revision has changed.
            self.settings = cluster.ctl(&SHOW_SETTINGS)?;
        }
        let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
        cluster.wait_healthy()?;
        cluster.sql(primary, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")?;
        Ok(())
    }

    fn login(&self) -> Login {
        Login {
            user: APP.to_owned(),
            database: APP.to_owned(),
            ..self.cluster.login()
        }
    }

    fn start_application(&mut self) -> Writers {
        self.writers_started += 1;
        let mut options = self.cluster.writer_options(1);
        options.login = self.login();
        options.first = self.writers_started;
        options.pause = Duration::from_millis(50);
        options.retry_delay = Duration::from_millis(200);
        self.cluster.writers(&options)
    }

    /// Waits for one more commit, and then requires every acknowledged row on every member.
    fn stop_application(&mut self, application: Writers) -> Result<()> {
        let since = clock();
        wait_until("a commit of the application", WAIT_TIMEOUT, || {
            application
                .newest_after(since)
                .ok_or_else(|| "none".to_owned())
        })?;
        self.acknowledged.merge(application.stop());
        require_no_overlap(&self.acknowledged)?;
        let cluster = &self.cluster;
        cluster.wait_replayed(cluster.wait_primary(WAIT_TIMEOUT)?, WAIT_TIMEOUT)?;
        for member in 0..cluster.database_count() {
            let missing = cluster.missing_for(&self.login(), member, &self.acknowledged)?;
            ensure!(
                missing.is_empty(),
                "{} lacks {} acknowledged rows, such as {:?}",
                cluster.members[member].name,
                missing.len(),
                missing.first()
            );
        }
        Ok(())
    }
}
