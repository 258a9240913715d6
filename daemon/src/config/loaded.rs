//! Finds the changed keys that a reload cannot apply, by comparing with the previous process.

use std::path::Path;

use serde_json::json;

use super::load_record::{LoadRecord, salted};
use super::{Config, read};
use crate::sys::reexec::ReloadOutcome;

/// The keys that are read only at certain times, and how to apply a change.
const FIXED_KEYS: &[(&[&str], &str)] = &[
    (
        &["guard", "postgres.data_dir", "postgres.os_user"],
        "restart the guard, which stops PostgreSQL",
    ),
    (
        &[
            "postgres.bin_dir",
            "postgres.listen",
            "postgres.port",
            "postgres.socket_dir",
            "postgres.socket_group",
        ],
        "restart PostgreSQL",
    ),
    (&["preset", "settings"], "use `clusterctl settings set`"),
];

/// What a change of a value needs.
#[derive(Clone, Copy)]
enum Needs {
    /// The step of [`FIXED_KEYS`].
    Step(&'static str),
    /// `ALTER ROLE`, because the password is set only at bootstrap.
    AlterRole,
    /// A new environment, which a re-executed process does not get.
    DaemonRestart,
}

/// The values that a reload cannot apply, by key.
pub struct FixedValues(Vec<(String, String, Needs)>);

impl FixedValues {
    /// Call this before dropping privileges. `path` is the one from which `config` was loaded.
    pub fn read(config: &Config, path: &Path) -> FixedValues {
        let (file, mut values) = (json!(config.effective), Vec::new());
        for (keys, step) in FIXED_KEYS {
            for key in *keys {
                let value = key.split('.').fold(&file, |table, part| &table[part]);
                values.push(((*key).to_owned(), value.to_string(), Needs::Step(step)));
            }
        }
        if let Some(postgres) = &config.postgres {
            let app = postgres.app.as_ref().map(|app| &app.owner.password);
            for (role, password) in [
                ("superuser", postgres.superuser_password.as_ref()),
                ("app", app),
            ] {
                let key = format!("postgres.{role}_password");
                values.extend(password.map(|it| (key, it.expose().to_owned(), Needs::AlterRole)));
            }
        }
        for (key, secret) in &config.shadowed_secrets {
            values.push((
                key.clone(),
                secret.expose().to_owned(),
                Needs::DaemonRestart,
            ));
        }
        if let Some(path) = read::environment_file(path) {
            // The file is optional.
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let lines = text.lines().map(str::trim);
            let lines = lines.filter(|line| {
                !line.starts_with(['#', ';']) && !line.starts_with("CLUSTERD_TAKE_OVER=")
            });
            values.push((
                path.display().to_string(),
                lines.collect(),
                Needs::DaemonRestart,
            ));
        }
        FixedValues(values)
    }

    /// The record of this process. `previous` is that of the one it has replaced in a reload.
    pub fn compare(self, previous: Option<&LoadRecord>) -> LoadRecord {
        let mut record = LoadRecord {
            id: rand::random(),
            salt: previous.map_or_else(rand::random, |previous| previous.salt),
            ..LoadRecord::default()
        };

        let ReloadOutcome { unapplied, notes } = &mut record.outcome;
        for (key, value, needs) in self.0 {
            let mut digest = salted(record.salt, &value);
            let before = previous.map(|it| it.digests.get(&key).cloned().unwrap_or_default());
            if let Some(before) = before.filter(|before| *before != digest) {
                match needs {
                    Needs::Step(step) => notes.push(format!("to apply `{key}`, {step}")),
                    Needs::AlterRole => {
                        unapplied.push(format!("{key} is set only at bootstrap (use ALTER ROLE)"))
                    }
                    Needs::DaemonRestart => {
                        unapplied.push(format!("{key} differs from the daemon's environment, which changes only when clusterd is restarted"));
                        // Every reload fails until then.
                        digest = before;
                    }
                }
            }
            record.digests.insert(key, digest);
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_environment_fails_every_reload_until_a_restart() {
        let load = |value: &str, previous: Option<&LoadRecord>| {
            FixedValues(vec![(
                "token".to_owned(),
                value.to_owned(),
                Needs::DaemonRestart,
            )])
            .compare(previous)
        };
        let mut record = load("old", None);
        for (value, is_applied) in [("old", true), ("new", false), ("new", false), ("old", true)] {
            record = load(value, Some(&record));
            assert_eq!(record.outcome.describe("a").is_ok(), is_applied);
        }
        assert!(load("new", None).outcome.unapplied.is_empty());
    }
}
