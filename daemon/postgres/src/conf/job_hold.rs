//! Keeps the job schedulers of a restored database from starting jobs.

use std::collections::BTreeMap;

use cluster_core::features::settings::libraries::listed;

use crate::{ConfigFiles, ConfigInputs};

/// The library of each scheduler, and the parameter and value that stop it.
const SCHEDULERS: [(&str, &str, &str); 3] = [
    ("pg_cron", "cron.launch_active_jobs", "off"),
    ("pg_partman_bgw", "pg_partman_bgw.dbname", ""),
    ("timescaledb", "timescaledb.max_background_workers", "0"),
];

/// Whether the library is preloaded, by its name or by a path.
fn preloads(parameters: &BTreeMap<String, String>, library: &str) -> bool {
    let mut files = listed(parameters)
        .into_iter()
        .filter_map(|it| it.rsplit('/').next());
    files.any(|file| file.trim_end_matches(".so") == library)
}

pub(super) fn hold_jobs(parameters: &mut BTreeMap<String, String>) {
    for (library, name, value) in SCHEDULERS {
        if preloads(parameters, library) {
            parameters.insert(name.to_owned(), value.to_owned());
        }
    }
}

impl ConfigFiles {
    /// The schedulers that a server with these inputs preloads, or will once they are installed.
    pub fn schedulers(&self, inputs: &ConfigInputs) -> Vec<&'static str> {
        let wanted = self.wanted_parameters(inputs);
        let libraries = SCHEDULERS.into_iter().map(|(library, ..)| library);
        libraries
            .filter(|it| preloads(&wanted, it) || preloads(&inputs.parameters, it))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_preloaded_schedulers_are_stopped_whatever_the_user_has_set() {
        let pairs = [
            (
                "shared_preload_libraries",
                "auto_explain, $libdir/pg_cron.so",
            ),
            ("cron.launch_active_jobs", "on"),
        ];
        let mut parameters =
            BTreeMap::from(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        hold_jobs(&mut parameters);
        assert_eq!(parameters["cron.launch_active_jobs"], "off");
        assert_eq!(parameters.len(), 2);
    }
}
