//! Generates PostgreSQL's configuration files, which the daemon owns and keeps outside PGDATA.
//!
//! Parameters that never change while the server runs go on the command line, where `ALTER SYSTEM`
//! cannot override them. The rest go into a generated `postgresql.conf`. `postgresql.auto.conf`
//! stays in PGDATA and is read after that file, so managed parameters are removed from it before
//! every start.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

pub(crate) use cluster_backup::local::layout::MANUAL_START_CONF;
use cluster_core::MemberName;
use cluster_core::features::replication::state::sync_standbys::members_named;
use cluster_core::features::settings::precedence::Source;
use cluster_core::features::settings::{literal, parameters, resolve};
use cluster_core::features::slots::state::{SPARE_SLOTS, limit_for};
use cluster_host::files::if_exists;
use cluster_host::system;
use clusterd_guard::mutants::{self, Mutant};

use super::conf_file::name_of;
use super::conninfo::{self, PASSFILE};
use crate::datadir::control_data::RecoveryParameters;
use crate::datadir::start_barrier::{HBA_BARRIER, is_hba_barrier};
use crate::datadir::state::AUTO_CONF;
use crate::options::{ConfigInputs, FENCE, Gate};
use crate::{ConfigFiles, DataDir, Error, durable_file, logging};

const CONFIG: &str = "postgresql.conf";
pub(crate) const HBA: &str = "pg_hba.conf";
const IDENT: &str = "pg_ident.conf";
pub(super) const INPUTS: &str = "config-inputs.json";
/// The parameter that delays replay.
pub(crate) const APPLY_DELAY: &str = "recovery_min_apply_delay";
/// Defaults that suit a replicated cluster better than PostgreSQL's. Users may override them.
const DEFAULTS: &[(&str, &str)] = &[
    ("max_replication_slots", "16"),
    ("max_wal_senders", "16"),
    ("password_encryption", "scram-sha-256"),
    // The session of a lost client ends after 35 s instead of two hours, and releases its locks.
    ("tcp_keepalives_count", "5"),
    ("tcp_keepalives_idle", "10"),
    ("tcp_keepalives_interval", "5"),
    ("wal_keep_size", "256MB"),
    ("wal_level", "replica"),
];

/// Defaults for our own WAL receiver. On a primary they would apply to users' subscriptions instead.
const STANDBY_DEFAULTS: &[(&str, &str)] = &[
    ("wal_receiver_status_interval", "1s"),
    ("wal_receiver_timeout", "5s"),
    ("wal_retrieve_retry_interval", "200ms"),
];

/// The minimum of `max_wal_senders` and `max_replication_slots`.
const MIN_REPLICATION_LIMIT: usize = 8;

impl ConfigFiles {
    /// Writes all configuration files from `inputs` and remembers the inputs. Does not reload.
    ///
    /// The files are not fsynced, so a switchover never waits for the disk here. Every start
    /// regenerates them; what must survive a power loss is the member's minimum epoch, which is
    /// stored separately.
    pub fn write(&self, inputs: &ConfigInputs) -> Result<(), Error> {
        let problems = self.disallowed_parameters(inputs);
        if !problems.is_empty() {
            return Err(Error::Parameters { problems });
        }
        let owner = self.owner;
        let options = &self.options;
        durable_file::make_directory(&options.state_dir, owner)?;
        durable_file::make_directory(&options.socket_dir, owner)?;
        let _passfile = options.rotated.writing.lock();
        for (name, text) in self.generated_files(inputs) {
            self.state_dir.replace(name, text.as_bytes())?;
        }
        let json = self.state_dir.encode(INPUTS, inputs)?;
        self.state_dir.replace(INPUTS, &json)?;
        *self.inputs.lock() = inputs.clone();
        Ok(())
    }

    /// Writes the files again, so that the passfile exists for a tool.
    pub(crate) fn write_passfile(&self) -> Result<(), Error> {
        self.write(&self.inputs())
    }

    /// The name and content of each file, in the order of writing.
    fn generated_files(&self, inputs: &ConfigInputs) -> [(&'static str, String); 4] {
        [
            (PASSFILE, conninfo::passfile(&self.options)),
            (IDENT, self.ident(inputs)),
            (HBA, self.hba(inputs)),
            (CONFIG, self.config_text(inputs)),
        ]
    }

    /// Whether the files on disk match what this process would write. The member's config file may
    /// have changed since an earlier process wrote them.
    pub async fn is_current(&self) -> bool {
        let config = self.clone();
        let compared = tokio::task::spawn_blocking(move || {
            let wanted = config.generated_files(&config.inputs());
            wanted.iter().all(|(name, text)| {
                let found = config.state_dir.read(name);
                matches!(found, Ok(Some(found)) if found == *text)
            })
        });
        compared.await.unwrap_or(true)
    }

    /// The name of a file with access rules that is not as it was generated, if there is one.
    ///
    /// # Errors
    /// A file cannot be read.
    pub async fn edited_access_file(&self) -> Result<Option<&'static str>, Error> {
        let config = self.clone();
        durable_file::blocking(move || {
            let inputs = config.inputs();
            for (name, text) in [(HBA, config.hba(&inputs)), (IDENT, config.ident(&inputs))] {
                if config.state_dir.read(name)? != Some(text) {
                    return Ok(Some(name));
                }
            }
            Ok(None)
        })
        .await?
    }

    /// The postmaster's arguments.
    pub(crate) fn server_arguments(&self, minimums: &RecoveryParameters) -> Vec<String> {
        let options = &self.options;
        let mut args = vec!["-D".to_owned(), options.data_dir.display().to_string()];
        for (name, value) in self.fixed_parameters(minimums) {
            args.push("-c".to_owned());
            args.push(format!("{name}={value}"));
        }
        args
    }

    /// Parameters that never change while a server runs.
    fn fixed_parameters(&self, minimums: &RecoveryParameters) -> Vec<(String, String)> {
        let options = &self.options;
        let path = |name: &str| self.state_dir.join(name).display().to_string();
        let mut fixed: Vec<(String, String)> = [
            ("config_file", path(CONFIG)),
            ("hba_file", path(HBA)),
            ("ident_file", path(IDENT)),
            ("listen_addresses", options.listen_addresses.join(",")),
            ("port", options.port.to_string()),
            (
                "unix_socket_directories",
                options.socket_dir.display().to_string(),
            ),
            (
                "unix_socket_permissions",
                format!("0{:o}", options.socket_mode),
            ),
            ("unix_socket_group", options.socket_group.clone()),
            ("cluster_name", options.member.to_string()),
            (
                "restart_after_crash",
                mutants::instead(Mutant::RestartsByItself, "on", "off").to_owned(),
            ),
            ("hot_standby", "on".to_owned()),
            ("wal_log_hints", "on".to_owned()),
            ("data_sync_retry", "off".to_owned()),
            ("fsync", "on".to_owned()),
            ("full_page_writes", "on".to_owned()),
            ("archive_mode", "on".to_owned()),
            ("update_process_title", "on".to_owned()),
            ("recovery_target_timeline", "latest".to_owned()),
            ("recovery_target", String::new()),
            ("recovery_target_lsn", String::new()),
            ("recovery_target_name", String::new()),
            ("recovery_target_time", String::new()),
            ("recovery_target_xid", String::new()),
        ]
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
        if self.copies_logical_slots() {
            // Not in the file: it is an error without `wal_level = logical`, which only a restart
            // can change.
            fixed.push(("sync_replication_slots".to_owned(), "on".to_owned()));
        }
        if self.binaries.major().has_allow_alter_system() {
            fixed.push(("allow_alter_system".to_owned(), "off".to_owned()));
        }
        // Recovery rejects values below the primary's, so run with the higher value. The lower one
        // takes effect when the primary starts without recovery.
        for name in self.lowered_parameters(minimums).keys() {
            fixed.push(((*name).to_owned(), minimums[name].to_string()));
        }
        fixed
    }

    /// Writes the minimum values that recovery requires to a file that PGDATA's own
    /// `postgresql.conf` includes. A start without clusterd then yields a read-only server instead
    /// of an error.
    pub(crate) fn write_manual_start_conf(&self, least: &RecoveryParameters) -> Result<(), Error> {
        let mut text = String::from(
            "# Written by clusterd at every start. clusterd itself does not use this file: it is for\n\
             # a start by hand, which yields a read-only server.\n",
        );
        let wanted = self.current_parameters();
        for (name, least) in least {
            let configured = wanted
                .get(*name)
                .and_then(|value| value.parse().ok())
                .unwrap_or(0);
            let _ = writeln!(text, "{name} = {}", configured.max(*least));
        }
        let path = self.data.join(MANUAL_START_CONF);
        if durable_file::read(&path)?.as_deref() == Some(&text) {
            return Ok(());
        }
        durable_file::write(&path, text.as_bytes(), self.owner)
    }

    /// Our defaults, overridden by the parameters of every source.
    pub(crate) fn wanted_parameters(&self, inputs: &ConfigInputs) -> BTreeMap<String, String> {
        let mut all: BTreeMap<String, String> = DEFAULTS
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        if self.binaries.major().has_client_connection_check() {
            all.insert(
                "client_connection_check_interval".to_owned(),
                "1s".to_owned(),
            );
        }
        if self.options.archive_command.is_some() {
            // Bounds how long WAL in the current segment stays unarchived.
            all.insert("archive_timeout".to_owned(), "60s".to_owned());
        }
        // After a crash the server fsyncs the data directory before it replays WAL. One `syncfs`
        // call avoids syncing file by file, which takes seconds with thousands of files.
        if self.binaries.major().has_recovery_init_sync_method() && system::syncfs_reports_errors()
        {
            all.insert("recovery_init_sync_method".to_owned(), "syncfs".to_owned());
        }
        let imported = self.data.imported().parameters;
        let own = &self.options.parameters;
        let layers = resolve::PARAMETERS.ascending([
            (Source::Imported, &imported),
            (Source::Cluster, &inputs.parameters),
            (Source::File, own),
            (Source::Member, &inputs.member_parameters),
        ]);
        for (name, value) in layers.flatten() {
            let name = name.to_ascii_lowercase();
            // Managed parameters are filtered here too, because a later release may manage more
            // than the one that did the import. Only the member's config file may include other
            // files.
            let is_allowed = !parameters::is_directive(&name) || own.get(&name) == Some(value);
            if parameters::managed(&name).is_none() && is_allowed {
                all.insert(name, value.clone());
            }
        }
        self.combine_libraries(inputs, &imported, &mut all);
        if inputs.holds_jobs {
            super::job_hold::hold_jobs(&mut all);
        }
        if all["wal_level"] == "logical" {
            // Without it, the primary vacuums rows that the logical slots on its standbys still
            // need.
            all.entry("hot_standby_feedback".to_owned())
                .or_insert_with(|| "on".to_owned());
        }
        // `max_wal_senders` does not follow the demand: a primary that restarted with a higher value
        // would stop replay on its standbys.
        let slots = inputs.members.len() + inputs.permanent_slots.len() + SPARE_SLOTS;
        for (name, floor) in [
            ("max_wal_senders", MIN_REPLICATION_LIMIT),
            ("max_replication_slots", slots.max(MIN_REPLICATION_LIMIT)),
        ] {
            if let Some(value) = all.get_mut(name)
                && value
                    .parse::<usize>()
                    .is_ok_and(|configured| configured < floor)
            {
                *value = limit_for(floor).to_string();
            }
        }
        all
    }

    /// The user's parameters, plus those that depend on the server's current role.
    fn parameters_for_role(&self, inputs: &ConfigInputs) -> BTreeMap<String, String> {
        let mut all = self.user_parameters(inputs);
        all.extend(self.slot_parameters());
        let is_open_primary =
            inputs.gate == Gate::Open && inputs.upstream.is_none() && inputs.sync_names != FENCE;
        if !is_open_primary {
            for (name, value) in STANDBY_DEFAULTS {
                all.entry((*name).to_owned())
                    .or_insert_with(|| (*value).to_owned());
            }
        }
        if inputs.gate == Gate::Closed && inputs.upstream.is_none() {
            self.add_subscription_hold(&mut all);
        }
        // The cause of a failed start cannot be read back from syslog.
        if inputs.gate == Gate::Closed
            && let Some(destination) = all.get_mut("log_destination")
            && !logging::includes_file(destination)
        {
            destination.push_str(if destination.trim().is_empty() {
                "stderr"
            } else {
                ",stderr"
            });
        }
        all
    }

    fn config_text(&self, inputs: &ConfigInputs) -> String {
        let mut text = String::from(
            "# Written by clusterd from its applied state; edits are lost.\n\
             # Parameters of users are set with clusterctl or in the member's config file.\n",
        );
        let mut line = |name: &str, value: &str| {
            let _ = writeln!(text, "{name} = {}", literal::quote(value));
        };
        for (name, value) in self.parameters_for_role(inputs) {
            line(&name, &value);
        }
        for (name, value) in self.builtin_ssl_parameters(inputs) {
            line(name, &value);
        }
        if inputs.replays_at_once {
            line(APPLY_DELAY, "0");
            line("max_standby_streaming_delay", "0");
            line("max_standby_archive_delay", "0");
        }
        let conninfo = inputs.upstream.as_ref().map(|up| self.primary_conninfo(up));
        let slot = inputs.upstream.as_ref().and_then(|up| up.slot.clone());
        let conninfo = conninfo.unwrap_or_default();
        let is_archive_only = inputs.upstream.as_ref().is_some_and(|up| up.only_named);
        let (connects_to, named) = if is_archive_only {
            ("", conninfo.as_str())
        } else {
            (conninfo.as_str(), "")
        };
        line("primary_conninfo", connects_to);
        line("clusterd.follows", named);
        line("primary_slot_name", &slot.unwrap_or_default());
        line(
            "restore_command",
            inputs.restore_command.as_deref().unwrap_or_default(),
        );
        // Changing `archive_mode` needs a restart, so archiving is disabled with a command that
        // succeeds and stores nothing. An empty command would retain segments indefinitely.
        line(
            "archive_command",
            inputs
                .archive_command
                .as_deref()
                .or(self.options.archive_command.as_deref())
                .unwrap_or("/bin/true"),
        );
        let is_empty_at_rest = inputs.sync_names == FENCE && mutants::is_on(Mutant::EmptyAtRest);
        let names = if is_empty_at_rest {
            ""
        } else {
            &inputs.sync_names
        };
        line("synchronous_standby_names", names);
        if self.binaries.major().has_failover_slots() {
            line(
                "synchronized_standby_slots",
                &synchronized_standby_slots(inputs),
            );
        }
        // Lets a restarted daemon read back which sync quorum this server was given.
        line("clusterd.rule", &inputs.rule.to_string());
        line("lc_messages", "C");
        text
    }

    /// Describes each configured parameter that is managed by clusterd or is otherwise not allowed.
    pub(crate) fn disallowed_parameters(&self, inputs: &ConfigInputs) -> Vec<String> {
        let own = self.options.parameters.iter();
        own.chain(&inputs.parameters)
            .chain(&inputs.member_parameters)
            .filter_map(|(name, value)| {
                let text = parameters::stored_problem(name, value)?;
                Some(format!("{name}: {text}"))
            })
            .collect()
    }
}

impl DataDir {
    /// Removes managed parameters from `postgresql.auto.conf` and returns their names.
    pub(crate) fn remove_managed_from_auto_conf(&self) -> Result<Vec<String>, Error> {
        self.remove_auto_conf_lines(is_managed_line)
    }

    /// Removes one parameter from `postgresql.auto.conf`. Returns whether it was set.
    pub(crate) fn remove_from_auto_conf(&self, name: &str) -> Result<bool, Error> {
        let removed = self.remove_auto_conf_lines(|line| name_of(line).as_deref() == Some(name))?;
        Ok(!removed.is_empty())
    }

    /// Durably adds [`HBA_BARRIER`], which stays for as long as `standby.signal` is missing.
    pub(crate) fn add_hba_barrier(&self) -> Result<(), Error> {
        let mut content = read_auto_conf(&self.options.data_dir)?;
        if !content.ends_with(b"\n") {
            content.push(b'\n');
        }
        content.extend(HBA_BARRIER.as_bytes());
        self.write(AUTO_CONF, &content)
    }

    pub(crate) fn remove_auto_conf_lines(
        &self,
        should_remove: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, Error> {
        let content = read_auto_conf(&self.options.data_dir)?;
        let should_remove = |line: &str| {
            should_remove(line) && (!is_hba_barrier(line) || self.has_standby_signal())
        };
        let (removed, kept): (Vec<&[u8]>, Vec<&[u8]>) = content
            .split_inclusive(|byte| *byte == b'\n')
            .partition(|line| should_remove(&String::from_utf8_lossy(line)));
        if !removed.is_empty() {
            self.write(AUTO_CONF, &kept.concat())?;
        }
        // Return only names: values may contain secrets, such as a password in a connection string.
        Ok(removed
            .iter()
            .filter_map(|line| name_of(&String::from_utf8_lossy(line)))
            .collect())
    }
}

/// The value of `synchronized_standby_slots`: the slots of the synchronous standbys. Logical
/// consumers cannot pass them, and so are never ahead of the next primary. Empty if there are no
/// synchronous standbys, on a standby, and while clients cannot connect.
fn synchronized_standby_slots(inputs: &ConfigInputs) -> String {
    if inputs.gate == Gate::Closed || inputs.upstream.is_some() {
        return String::new();
    }
    let mut members = members_named(&inputs.sync_names);
    if inputs.sync_names == FENCE {
        members = inputs
            .members
            .iter()
            .map(|address| address.member.clone())
            .collect();
    }
    let names: Vec<String> = members.iter().map(MemberName::slot_name).collect();
    names.join(",")
}

/// Bytes, because ALTER SYSTEM writes values in the encoding of the session's database.
fn read_auto_conf(data_dir: &Path) -> Result<Vec<u8>, Error> {
    let path = data_dir.join(AUTO_CONF);
    let content = if_exists(std::fs::read(&path)).map_err(Error::file("read", &path))?;
    Ok(content.unwrap_or_default())
}

/// `postgresql.auto.conf` as the next start would see it, with its line numbers preserved.
///
/// # Errors
/// The file could not be read.
pub fn unmanaged_auto_conf(data_dir: &Path) -> Result<String, Error> {
    let content = read_auto_conf(data_dir)?;
    let text = String::from_utf8_lossy(&content);
    Ok(text
        .split_inclusive('\n')
        .map(|line| if is_managed_line(line) { "\n" } else { line })
        .collect())
}

fn is_managed_line(line: &str) -> bool {
    name_of(line)
        .is_some_and(|name| parameters::managed(&name).is_some() || parameters::is_directive(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_lines_are_found_whatever_their_form() {
        for line in [
            "fsync=off",
            "  Primary_Conninfo = 'x'",
            "include 'more.conf'",
            "port 1",
        ] {
            assert!(is_managed_line(line), "{line}");
        }
        for line in ["work_mem = '1MB'", "# fsync = off", "", "my.fsync = 1"] {
            assert!(!is_managed_line(line), "{line}");
        }
    }
}
