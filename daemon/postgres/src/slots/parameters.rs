//! The two parameters that follow the state of the slots: the limit on retained WAL while the volume is
//! nearly full, and the output plugins that existing slots use.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::base::units;

use crate::{ConfigFiles, Error, Postgres, Tools, limits};

/// The file in the state directory with the values in force.
const FILE: &str = "slot-parameters.json";
const WAL_LIMIT: &str = "max_slot_wal_keep_size";
/// Minor releases since August 2026 have it. An older server rejects a configuration that names it.
pub(crate) const PLUGINS: &str = "output_plugin_libraries";

/// The default and the current value of [`PLUGINS`], if the server has it.
const PLUGIN_LISTS: &str =
    "SELECT boot_val, setting FROM pg_settings WHERE name = 'output_plugin_libraries'";
const PLUGINS_IN_USE: &str =
    "SELECT DISTINCT plugin::text FROM pg_replication_slots WHERE plugin IS NOT NULL";

/// Splits a list of libraries as PostgreSQL does.
fn split_list(list: &str) -> Vec<String> {
    let mut items = vec![String::new()];
    let (mut is_quoted, mut characters) = (false, list.chars().peekable());
    while let Some(character) = characters.next() {
        match character {
            '"' if !is_quoted || characters.next_if_eq(&'"').is_none() => is_quoted = !is_quoted,
            ',' if !is_quoted => items.push(String::new()),
            other => items
                .last_mut()
                .into_iter()
                .for_each(|item| item.push(other)),
        }
    }
    let items = items.iter().map(|item| item.trim().to_owned());
    items.filter(|item| !item.is_empty()).collect()
}

fn join_list(items: &BTreeSet<String>) -> String {
    let quoted = items
        .iter()
        .map(|it| format!("\"{}\"", it.replace('"', "\"\"")));
    quoted.collect::<Vec<_>>().join(", ")
}

/// Whether a value of [`WAL_LIMIT`] is known to allow more than `bytes`.
fn allows_more(value: &str, bytes: u64) -> bool {
    match value.trim().parse::<i64>() {
        Ok(megabytes) => megabytes < 0 || megabytes.unsigned_abs() > bytes >> 20,
        Err(_) => units::bytes(value).is_ok_and(|limit| limit > bytes),
    }
}

impl ConfigFiles {
    /// The values that replace the user's in the generated configuration.
    pub(crate) fn slot_parameters(&self) -> BTreeMap<String, String> {
        self.state_dir.read_json(FILE)
    }

    fn store_slot_parameters(&self, values: &BTreeMap<String, String>) -> Result<(), Error> {
        self.state_dir
            .replace(FILE, &self.state_dir.encode(FILE, values)?)
    }
}

impl Tools {
    /// The default of [`PLUGINS`], if these binaries have that parameter.
    async fn default_plugins(&self) -> Result<Option<Vec<String>>, Error> {
        let described = self.read("postgres", &["--describe-config"]).await?.stdout;
        let mut rows = described.lines().map(|line| line.split('\t'));
        Ok(rows.find_map(|mut row| {
            (row.next() == Some(PLUGINS)).then(|| split_list(row.nth(3).unwrap_or_default()))
        }))
    }
}

impl Postgres {
    /// Sets or removes one of the parameters. Returns whether that changed it.
    async fn set_slot_parameter(&self, name: &str, value: Option<String>) -> Result<bool, Error> {
        let before = self.config().slot_parameters();
        if before.get(name) == value.as_ref() {
            return Ok(false);
        }
        let mut values = before.clone();
        values.remove(name);
        values.extend(value.map(|value| (name.to_owned(), value)));
        self.config().store_slot_parameters(&values)?;
        if let Err(error) = self.edit_config(|_| {}).await {
            self.config().store_slot_parameters(&before)?;
            return Err(error);
        }
        Ok(true)
    }

    /// Limits the WAL that slots retain, unless the user's limit is lower. `None` ends that. Returns
    /// whether the limit has changed.
    ///
    /// # Errors
    /// The configuration could not be written or reloaded.
    pub async fn limit_slot_wal(&self, bytes: Option<u64>) -> Result<bool, Error> {
        let is_lower = |bytes: &u64| {
            let configured = self.config().current_parameters().remove(WAL_LIMIT);
            configured.is_none_or(|value| allows_more(&value, *bytes))
        };
        let value = bytes.filter(is_lower).map(|it| format!("{}MB", it >> 20));
        self.set_slot_parameter(WAL_LIMIT, value).await
    }

    /// Allows these output plugins besides PostgreSQL's own, unless the user has set the list. Returns
    /// the allowed ones, or `None` if any is.
    ///
    /// # Errors
    /// The server does not respond, or its configuration could not be written.
    pub async fn allow_output_plugins(
        &self,
        needed: &BTreeSet<String>,
    ) -> Result<Option<Vec<String>>, Error> {
        let lists = async || {
            let rows = self.sessions().query(limits::STATEMENT, PLUGIN_LISTS, &[]);
            let lists = |row: &tokio_postgres::Row| [0, 1].map(|at| split_list(row.get(at)));
            Ok::<_, Error>(rows.await?.first().map(lists))
        };
        if needed.is_empty() {
            return self.set_slot_parameter(PLUGINS, None).await.map(|_| None);
        }
        let Some([default, current]) = lists().await? else {
            return Ok(None);
        };
        let is_wanted = needed.iter().any(|plugin| !default.contains(plugin))
            && !self.config().current_parameters().contains_key(PLUGINS);
        let value = is_wanted.then(|| join_list(&needed.iter().cloned().chain(default).collect()));
        if self.set_slot_parameter(PLUGINS, value).await? {
            return Ok(lists().await?.map(|[_, current]| current));
        }
        Ok(Some(current))
    }

    /// Removes the list of plugins before a start of binaries that would reject it.
    pub(crate) async fn review_slot_parameters(&self) -> Result<(), Error> {
        let mut values = self.config().slot_parameters();
        if values.remove(PLUGINS).is_none() {
            return Ok(());
        }
        match self.tools().default_plugins().await {
            Ok(Some(_)) => Ok(()),
            Ok(None) | Err(_) => self.config().store_slot_parameters(&values),
        }
    }

    /// The value of [`PLUGINS`] with which `pg_upgrade` accepts this server's slots, if the `new` binaries
    /// have that parameter.
    pub(crate) async fn plugins_for_upgrade(&self, new: &Tools) -> Result<Option<String>, Error> {
        let Some(default) = new.default_plugins().await? else {
            return Ok(None);
        };
        let (sessions, limit) = (self.sessions(), limits::STATEMENT);
        let mut plugins: BTreeSet<String> = default.into_iter().collect();
        for row in sessions.query(limit, PLUGIN_LISTS, &[]).await? {
            plugins.extend(split_list(row.get(1)));
        }
        let in_use = sessions.query(limit, PLUGINS_IN_USE, &[]).await?;
        plugins.extend(in_use.iter().map(|row| row.get::<_, String>(0)));
        Ok(Some(join_list(&plugins)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_any_name() {
        let names = BTreeSet::from(["a,b", "pgoutput", "say \"x\""].map(str::to_owned));
        assert_eq!(split_list(&join_list(&names)), Vec::from_iter(names));
        assert_eq!(split_list(" pgoutput, wal2json"), ["pgoutput", "wal2json"]);
        assert_eq!(split_list(""), [""; 0]);
    }

    #[test]
    fn a_lower_limit_of_the_user_stays_in_force() {
        for (value, expected) in [
            ("-1", true),
            ("2GB", true),
            ("2048", true),
            ("512MB", false),
        ] {
            assert_eq!(allows_more(value, 1 << 30), expected, "{value}");
        }
    }
}
