//! Validates `[callbacks]`.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use cluster_core::model::MemberKind;

use super::super::CallbackConfig;
use super::super::file::{CallbackTable, CallbacksTable};
use super::Validator;

/// Long enough to move a virtual IP or update DNS, short enough to notice a hung callback within a
/// minute.
const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(60);
/// The default for blocking callbacks, which delay a switchover.
const DEFAULT_BLOCKING_LIMIT: Duration = Duration::from_secs(10);
/// The switchover step that a blocking callback delays has 30 s, and needs some of that for other
/// work.
const MAX_BLOCKING_LIMIT: Duration = Duration::from_secs(20);
/// A callback that needs longer should start a background job and exit.
const MAX_TIME_LIMIT: Duration = Duration::from_secs(3600);

impl Validator<'_> {
    pub(super) fn callbacks(
        &mut self,
        table: Option<&CallbacksTable>,
        kind: MemberKind,
    ) -> BTreeMap<&'static str, CallbackConfig> {
        let Some(table) = table else {
            return BTreeMap::new();
        };
        if kind == MemberKind::Witness {
            self.problem(
                "callbacks",
                "a witness has no PostgreSQL and runs no callbacks (remove this table)",
            );
        }
        let background = (DEFAULT_TIME_LIMIT, MAX_TIME_LIMIT);
        let blocking = (DEFAULT_BLOCKING_LIMIT, MAX_BLOCKING_LIMIT);
        let named = [
            ("on_start", &table.on_start, background),
            ("on_stop", &table.on_stop, background),
            ("on_restart", &table.on_restart, background),
            ("on_role_change", &table.on_role_change, background),
            ("on_reload", &table.on_reload, background),
            ("post_activate", &table.post_activate, background),
            ("before_stop", &table.before_stop, blocking),
            ("pre_promote", &table.pre_promote, blocking),
            ("on_handoff", &table.on_handoff, background),
        ];
        let mut commands = BTreeMap::new();
        for (name, callback, limits) in named {
            if let Some(callback) = callback {
                commands.insert(name, self.callback(name, callback, limits));
            }
        }
        commands
    }

    fn callback(
        &mut self,
        name: &str,
        table: &CallbackTable,
        (default, longest): (Duration, Duration),
    ) -> CallbackConfig {
        let key = format!("callbacks.{name}.command");
        match table.command.first() {
            None => self.problem(
                &key,
                "empty (expected a list: the executable, then its arguments)",
            ),
            Some(program) => {
                if let Some(problem) = executable_problem(Path::new(program)) {
                    self.problem(&key, problem);
                }
            }
        }
        let key = format!("callbacks.{name}.time_limit");
        let time_limit = match &table.time_limit {
            None => default,
            Some(text) => self.duration(&key, text),
        };
        let shortest = Duration::from_secs(1);
        if table.time_limit.is_some() && !(shortest..=longest).contains(&time_limit) {
            let seconds = longest.as_secs();
            self.problem(&key, format!("out of range (1s to {seconds}s)"));
        }
        CallbackConfig {
            command: table.command.clone(),
            time_limit,
        }
    }
}

/// Returns why `path` must not be run, if anything. A world-writable executable would give every
/// user the privileges of the PostgreSQL user.
pub(super) fn executable_problem(path: &Path) -> Option<String> {
    let shown = path.display();
    if !path.is_absolute() {
        return Some(format!("`{shown}` is relative (use an absolute path)"));
    }
    let metadata = match std::fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) => return Some(format!("could not stat {shown}: {error}")),
    };
    let mode = metadata.permissions().mode();
    if !metadata.is_file() || mode & 0o111 == 0 {
        return Some(format!("{shown} is not an executable file (run chmod +x)"));
    }
    (mode & 0o002 != 0).then(|| format!("{shown} is writable by all users (run chmod o-w)"))
}
