//! Validates `[callbacks]`.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use cluster_core::MemberKind;
use cluster_core::features::notifications::callback::Kind;

use super::super::CallbackCommand;
use super::Validator;
use crate::config::file_tables::CallbackTable;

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
        table: Option<&BTreeMap<String, CallbackTable>>,
        kind: MemberKind,
    ) -> BTreeMap<Kind, CallbackCommand> {
        let Some(table) = table else {
            return BTreeMap::new();
        };
        if kind == MemberKind::Witness {
            self.problem(
                "callbacks",
                "a witness has no PostgreSQL and runs no callbacks (remove this table)",
            );
        }
        let kinds = Kind::ALL.map(|kind| (kind.as_str(), kind));
        let mut commands = BTreeMap::new();
        for (name, callback) in table {
            let kind = self.keyword("callbacks", name, &kinds);
            commands.insert(kind, self.callback(name, kind, callback));
        }
        commands
    }

    fn callback(&mut self, name: &str, kind: Kind, table: &CallbackTable) -> CallbackCommand {
        let key = format!("callbacks.{name}.command");
        if table.command.is_empty() {
            self.problem(
                &key,
                "empty (expected a list: the executable, then its arguments)",
            );
        }
        self.command(&key, &table.command);
        let (default, longest) = match kind {
            Kind::BeforeStop | Kind::PrePromote => (DEFAULT_BLOCKING_LIMIT, MAX_BLOCKING_LIMIT),
            _ => (DEFAULT_TIME_LIMIT, MAX_TIME_LIMIT),
        };
        let key = format!("callbacks.{name}.time_limit");
        CallbackCommand {
            command: table.command.clone(),
            time_limit: match &table.time_limit {
                None => default,
                Some(text) => self.duration_in(&key, text, Duration::from_secs(1)..=longest),
            },
        }
    }

    /// Checks the executable of a command, which may be empty.
    pub(super) fn command(&mut self, key: &str, command: &[String]) {
        if let Some(program) = command.first().map(Path::new)
            && self.absolute(key, program)
            && let Some(problem) = executable_problem(program)
        {
            self.problem(key, problem);
        }
    }
}

/// Returns why `path` must not be run, if anything. A world-writable executable would give every
/// user the privileges of the PostgreSQL user.
fn executable_problem(path: &Path) -> Option<String> {
    let shown = path.display();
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
