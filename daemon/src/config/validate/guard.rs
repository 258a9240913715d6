//! Validates `[guard]`.

use std::path::Path;

use super::Validator;
use crate::config::file::GuardTable;
use crate::config::{CgroupConfig, GuardConfig, GuardStarter};

impl Validator<'_> {
    pub(super) fn guard(&mut self, table: &GuardTable, state_dir: &Path) -> GuardConfig {
        let starters = [
            ("daemon", GuardStarter::Daemon),
            ("service", GuardStarter::Service),
        ];
        let started_by = self.keyword("guard.started_by", &table.started_by, &starters);
        if let Some(binary) = &table.binary {
            self.readable("guard.binary", binary);
        }
        if let Some(socket) = &table.socket {
            self.absolute("guard.socket", socket);
        }
        let cgroup = match table.cgroup.as_str() {
            "auto" => CgroupConfig::Auto,
            "none" => CgroupConfig::None,
            path => {
                if !Path::new(path).join("cgroup.procs").exists() {
                    let text = format!(
                        "{path} is not a cgroup v2 directory (expected auto, none or a path)"
                    );
                    self.problem("guard.cgroup", text);
                }
                CgroupConfig::Below(path.into())
            }
        };
        if table.realtime_priority > 99 {
            self.problem(
                "guard.realtime_priority",
                "out of range (1 to 99, or 0 to disable real-time scheduling)",
            );
        }
        if let Some(device) = &table.watchdog
            && !device.exists()
        {
            self.problem(
                "guard.watchdog",
                format!("{} does not exist", device.display()),
            );
        }
        let watchdog_timeout = self.duration("guard.watchdog_timeout", &table.watchdog_timeout);
        if watchdog_timeout.subsec_nanos() != 0 {
            self.problem(
                "guard.watchdog_timeout",
                "must be a whole number of seconds",
            );
        }
        GuardConfig {
            started_by,
            binary: table.binary.clone(),
            socket: table
                .socket
                .clone()
                .unwrap_or_else(|| state_dir.join("guard.sock")),
            cgroup,
            realtime_priority: table.realtime_priority,
            watchdog: table.watchdog.clone(),
            watchdog_timeout,
        }
    }
}
