//! Combines the libraries that the settings preload with this host's own.
//!
//! One that is not installed is left out, so that the server starts. The check of the databases'
//! dependencies reports it.

use std::collections::BTreeMap;

use cluster_core::features::settings::libraries::{PARAMETER, combine, is_plain, listed, split};
use cluster_core::features::settings::pending::PendingRestart;
use cluster_core::features::settings::precedence::Source;
use cluster_core::features::settings::resolve::LIBRARIES;
use cluster_host::installation::has_library;

use crate::options::ConfigInputs;
use crate::{ConfigFiles, Error, Postgres, limits};

/// The list that the server started with, unless `ALTER SYSTEM` overrides ours.
const LOADED: &str = "SELECT setting FROM pg_settings WHERE name = 'shared_preload_libraries' \
    AND coalesce(sourcefile, '') NOT LIKE '%/postgresql.auto.conf'";

impl ConfigInputs {
    /// The libraries that the settings give this member, if they have a list.
    pub(crate) fn libraries(&self) -> Option<Vec<&str>> {
        let list = LIBRARIES.pick([
            (Source::Member, self.member_parameters.get(PARAMETER)),
            (Source::Cluster, self.parameters.get(PARAMETER)),
        ]);
        Some(split(list?))
    }
}

impl ConfigFiles {
    fn lacks_library(&self, name: &str) -> bool {
        is_plain(name) && has_library(&self.binaries.dir(), name) == Some(false)
    }

    /// The libraries of the settings that a server which starts now would be without.
    pub fn omitted_libraries(&self) -> Vec<String> {
        let inputs = self.inputs();
        let parameters = self.user_parameters(&inputs);
        let used = parameters.get(PARAMETER).map(|list| split(list));
        let wanted = inputs.libraries().unwrap_or_default().into_iter();
        let omitted = wanted.filter(|name| !used.iter().flatten().any(|it| it == name));
        omitted.map(str::to_owned).collect()
    }

    /// Replaces the list in `all`, which are the merged parameters.
    pub(super) fn combine_libraries(
        &self,
        inputs: &ConfigInputs,
        imported: &BTreeMap<String, String>,
        all: &mut BTreeMap<String, String>,
    ) {
        let Some(mut shared) = inputs.libraries() else {
            return;
        };
        if !all.contains_key("dynamic_library_path") {
            shared.retain(|name| !self.lacks_library(name));
        }
        let own = LIBRARIES.pick([
            (Source::File, self.options.parameters.get(PARAMETER)),
            (Source::Imported, imported.get(PARAMETER)),
        ]);
        let own = own.map_or("", String::as_str);
        // By default, pg_cron's jobs log in over TCP, for which they have no password.
        if shared.contains(&"pg_cron") && !own.contains("pg_cron") && !all.contains_key("cron.host")
        {
            all.entry("cron.use_background_workers".to_owned())
                .or_insert_with(|| "on".to_owned());
        }
        all.insert(PARAMETER.to_owned(), combine(own, &shared));
    }

    /// Describes each library that `inputs` add and this host lacks.
    pub(crate) fn library_problems(&self, inputs: &ConfigInputs) -> Vec<String> {
        let current = self.inputs();
        let known = [
            listed(&current.parameters),
            listed(&current.member_parameters),
        ]
        .concat();
        let wanted = inputs.libraries().unwrap_or_default().into_iter();
        wanted
            .filter(|name| !known.contains(name) && self.lacks_library(name))
            .map(|name| format!("{PARAMETER}: {name} is not in PostgreSQL's library directory (install its package on every host)"))
            .collect()
    }
}

impl Postgres {
    /// The restart for a library that was installed after the start, of which PostgreSQL is unaware.
    pub(super) async fn pending_libraries(
        &self,
        wanted: &BTreeMap<String, String>,
    ) -> Result<Option<PendingRestart>, Error> {
        let is_setting = self.config().inputs().libraries().is_some();
        let Some(to) = wanted.get(PARAMETER).filter(|_| is_setting) else {
            return Ok(None);
        };
        let rows = self
            .sessions()
            .query(limits::STATEMENT, LOADED, &[])
            .await?;
        let loaded: Option<String> = rows.first().map(|row| row.get(0));
        let lacks_one = |from: &String| split(to).iter().any(|name| !split(from).contains(name));
        Ok(loaded.filter(lacks_one).map(|from| PendingRestart {
            name: PARAMETER.to_owned(),
            from,
            to: to.clone(),
            is_held: false,
        }))
    }
}
