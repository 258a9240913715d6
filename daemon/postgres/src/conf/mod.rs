//! Generates, validates and reloads PostgreSQL's configuration files.

pub(crate) mod access_rules;
pub(crate) mod builtin_tls;
pub(crate) mod conf_file;
pub(crate) mod config_files;
pub(crate) mod conninfo;
pub(crate) mod hba;
pub(crate) mod hba_order;
pub(crate) mod import;
mod job_hold;
mod libraries;
pub(crate) mod pending_restart;
pub(crate) mod recovery_parameters;
pub(crate) mod reload;
pub(crate) mod start_trials;
mod subscription_hold;

use std::sync::Arc;

use cluster_core::cluster::view::ConfiguredUpstream;
use parking_lot::Mutex;

use crate::options::Gate;
use crate::{
    Binaries, ConfigInputs, DataDir, Databases, Owner, PostgresOptions, ServerLog, StateDir,
    Upstream,
};

/// Generates the configuration files, and remembers what the server accepted.
#[derive(Clone)]
pub struct ConfigFiles {
    pub(crate) options: Arc<PostgresOptions>,
    pub(crate) binaries: Binaries,
    owner: Owner,
    pub(crate) state_dir: StateDir,
    pub(crate) databases: Databases,
    pub(crate) data: DataDir,
    log: ServerLog,
    inputs: Arc<Mutex<ConfigInputs>>,
    /// Which parameters the server did and did not start with.
    trials: Arc<Mutex<start_trials::StartTrials>>,
    /// Which access rules the server accepted and rejected.
    access: Arc<Mutex<access_rules::AccessValidation>>,
    /// Whether the last `pg_hba.conf` for clients had a rule that trusts other hosts.
    exposure: Arc<Mutex<hba::Exposure>>,
}

impl ConfigFiles {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        owner: Owner,
        state_dir: &StateDir,
        databases: &Databases,
        data: &DataDir,
        log: &ServerLog,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            owner,
            state_dir: state_dir.clone(),
            databases: databases.clone(),
            data: data.clone(),
            log: log.clone(),
            inputs: Arc::new(Mutex::new(state_dir.read_json(config_files::INPUTS))),
            trials: Arc::new(Mutex::new(state_dir.read_json(start_trials::FILE))),
            access: Arc::new(Mutex::new(state_dir.read_json(access_rules::FILE))),
            exposure: Arc::default(),
        }
    }

    /// The inputs from which the configuration files were last written.
    pub fn inputs(&self) -> ConfigInputs {
        self.inputs.lock().clone()
    }

    /// The upstream in the configuration files, if any.
    pub fn configured_upstream(&self) -> Option<ConfiguredUpstream> {
        let inputs = self.inputs.lock();
        inputs.upstream.as_ref().map(Upstream::configured)
    }

    /// Whether the configuration that was last written rejects clients.
    pub fn is_closed_to_clients(&self) -> bool {
        self.inputs.lock().gate == Gate::Closed
    }
}

#[cfg(test)]
mod fuzz;
