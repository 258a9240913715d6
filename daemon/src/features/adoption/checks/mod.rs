//! Assesses a server for takeover: what is imported, what is replaced, warnings and blockers. Pure
//! functions that report all findings at once.

mod reach;
pub(super) mod standby;

use std::path::Path;

use cluster_postgres::{ExistingParameter, Imported, PostgresOptions, ServerFacts};

use super::autostart::Autostart;
use crate::config::Config;
use cluster_core::base::durability::Mode;
use cluster_core::features::settings::{access, parameters};

/// A problem that blocks the takeover, and its fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// What is wrong.
    pub problem: String,
    /// How to fix it.
    pub fix: String,
}

/// The result of assessing a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The configuration that is carried over.
    pub imported: Imported,
    /// Parameters that clusterd will manage, as name and old value.
    pub replaced: Vec<(String, String)>,
    /// Parameters that our config file overrides, as name, old value and new value.
    pub overridden: Vec<(String, String, String)>,
    /// What the operator should know beforehand.
    pub warnings: Vec<String>,
    /// The problems that block the takeover.
    pub blockers: Vec<Blocker>,
}

/// The inputs of an assessment.
#[derive(Debug)]
pub struct AssessmentInput<'a> {
    /// This member's config.
    pub config: &'a Config,
    /// Its `[postgres]` table.
    pub postgres: &'a PostgresOptions,
    /// The old server.
    pub facts: &'a ServerFacts,
    /// Its port.
    pub port: u16,
    /// The major version of the configured binaries.
    pub binaries_major: u32,
    /// Anything that would start the old server automatically.
    pub autostarts: &'a [Autostart],
}

/// Runs all checks.
pub fn assess(input: &AssessmentInput<'_>) -> Findings {
    let mut findings = Findings::default();
    parameters(input, &mut findings);
    let hba_file = input.facts.hba_file.display().to_string();
    findings.imported.hba = importable(&hba_file, &input.facts.hba, &mut findings.blockers);
    findings.imported.ident =
        importable("pg_ident.conf", &input.facts.ident, &mut findings.blockers);
    reach::check(input, &mut findings);
    check_archiving(input, &mut findings);
    check_version_and_superuser(input, &mut findings.blockers);
    match &input.facts.standby {
        Some(standby) => {
            standby::assess(input, standby, &mut findings);
        }
        None => {
            check_recovery_settings(input, &mut findings.blockers);
            collect_warnings(input, &mut findings.warnings);
        }
    }
    for autostart in input.autostarts {
        findings.blockers.push(Blocker {
            problem: autostart.description.clone(),
            fix: autostart.fix.clone(),
        });
    }
    findings
}

pub(super) fn add_blocker(
    refused: &mut Vec<Blocker>,
    what: impl Into<String>,
    fix: impl Into<String>,
) {
    refused.push(Blocker {
        problem: what.into(),
        fix: fix.into(),
    });
}

/// Whether the server presents the self-signed placeholder certificate of Debian's packages.
fn uses_snakeoil(facts: &ServerFacts) -> bool {
    let mut parameters = facts.parameters.iter();
    parameters
        .any(|old| old.name == "ssl_cert_file" && old.value.ends_with("/ssl-cert-snakeoil.pem"))
}

fn parameters(input: &AssessmentInput<'_>, findings: &mut Findings) {
    // Imported, the placeholder would keep every member from using the built-in CA.
    let replaces_ssl =
        input.config.security.builtin_tls == Some(true) && uses_snakeoil(input.facts);
    let is_ssl = |name: &str| ["ssl", "ssl_cert_file", "ssl_key_file"].contains(&name);
    for old @ ExistingParameter { name, value, .. } in &input.facts.parameters {
        let own = input.postgres.parameters.get(name);
        let name = name.to_ascii_lowercase();
        match own {
            // Patroni writes every recovery target with an empty value.
            _ if name.starts_with("recovery_target") && value.is_empty() => {}
            _ if parameters::managed(&name).is_some() => {
                findings.replaced.push((name, value.clone()));
            }
            None if replaces_ssl && is_ssl(&name) => findings.replaced.push((name, value.clone())),
            // Debian's directory for it exists only after `pg_ctlcluster` has started the server.
            None if name == "stats_temp_directory" && value.ends_with(".pg_stat_tmp") => {
                findings.replaced.push((name, value.clone()));
            }
            _ if old.is_from_alter_system()
                && (own.is_none() || parameters::weakens_durability(&name, value))
                && let Some(problem) = parameters::problem(&name, value) =>
            {
                add_blocker(
                    &mut findings.blockers,
                    format!("ALTER SYSTEM sets {name} = {value}: {problem}"),
                    format!(
                        "run ALTER SYSTEM RESET {name} on the old server and reload; if it needs a \
                         value, set an allowed one in [postgres.parameters]"
                    ),
                );
            }
            Some(own) if own != value && old.is_from_alter_system() => {
                let problem = parameters::problem(&name, value)
                    .map(|problem| format!(". The value in effect, {value}, is unsafe: {problem}"));
                findings.warnings.push(format!(
                    "ALTER SYSTEM sets {name}, so the value in this member's config file has no \
                     effect; to use that value, run ALTER SYSTEM RESET {name} on the old server{}",
                    problem.unwrap_or_default()
                ));
            }
            Some(own) if own != value => {
                findings.overridden.push((name, value.clone(), own.clone()))
            }
            None if let Some(problem) = parameters::problem(&name, value) => add_blocker(
                &mut findings.blockers,
                format!("the old server sets {name} = {value}: {problem}"),
                format!(
                    "change it on the old server and reload, or set {name} in \
                     [postgres.parameters]"
                ),
            ),
            // An empty value is imported too; it can be meaningful for an extension's parameter.
            Some(_) | None => drop(findings.imported.parameters.insert(name, value.clone())),
        }
    }
}

/// Checks that WAL archiving will continue. The old `archive_command` is not imported, because
/// imported parameters reach the other members over the network.
fn check_archiving(input: &AssessmentInput<'_>, findings: &mut Findings) {
    let is_set = |name: &str, idle: &[&str]| {
        let mut parameters = input.facts.parameters.iter();
        parameters.any(|old| old.name == name && !idle.contains(&old.value.trim()))
    };
    let no_op = [
        "",
        ":",
        "true",
        "/bin/true",
        "/usr/bin/true",
        "exit 0",
        "cd .",
    ];
    let archives = is_set("archive_mode", &["off"])
        && (is_set("archive_command", &no_op) || is_set("archive_library", &[""]));
    if !archives || input.config.has_external_archiver {
        return;
    }
    let advice = "set archive_command and restore_command in [postgres.parameters] on every member";
    if input.config.backup.is_some() {
        findings.warnings.push(format!("WAL will be archived only to the [backup] repository; to keep the old archiver too, {advice}"));
    } else {
        add_blocker(
            &mut findings.blockers,
            "the old server archives WAL, and archiving would stop",
            format!("{advice}, or configure [backup]"),
        );
    }
}

/// Returns the lines that can be copied verbatim. References to other files and continuation lines
/// block the takeover.
fn importable(file: &str, lines: &[String], refused: &mut Vec<Blocker>) -> Vec<String> {
    let (with_references, plain): (Vec<&String>, Vec<&String>) =
        lines.iter().partition(|line| access::refers_to_file(line));
    for line in with_references {
        add_blocker(
            refused,
            format!("{file}: `{line}` refers to another file, which would not be found"),
            "copy that file's entries into this one, and reload the old server",
        );
    }
    if let Some(line) = plain.iter().find(|line| line.ends_with('\\')) {
        add_blocker(
            refused,
            format!("{file}: `{line}` continues on the next line"),
            "write it as one line, and reload the old server",
        );
    }
    plain.into_iter().cloned().collect()
}

fn check_version_and_superuser(input: &AssessmentInput<'_>, refused: &mut Vec<Blocker>) {
    let AssessmentInput {
        facts, postgres, ..
    } = input;
    if facts.major() != input.binaries_major {
        add_blocker(
            refused,
            format!(
                "the old server is version {}, but the binaries in {} have major version {}",
                facts.version,
                postgres.bin_dir.display(),
                input.binaries_major
            ),
            "set postgres.bin_dir to the binaries of the old server's major version, and \
             upgrade later",
        );
    }
    if facts.major() < 13 {
        add_blocker(
            refused,
            format!("version {} is older than 13", facts.version),
            "upgrade it with pg_upgrade first",
        );
    }
    if !facts.is_superuser {
        add_blocker(
            refused,
            format!("role `{}` is not a superuser", postgres.superuser),
            "set postgres.superuser to a superuser role",
        );
    }
}

fn check_recovery_settings(input: &AssessmentInput<'_>, refused: &mut Vec<Blocker>) {
    let facts = input.facts;
    if facts.wal_level == "minimal" {
        add_blocker(
            refused,
            "wal_level = minimal prevents starting in recovery, which clusterd does at every \
             start",
            "run ALTER SYSTEM SET wal_level = 'replica'; and restart the server at a \
             convenient time",
        );
    }
    // A standby's WAL is written with the primary's setting.
    if !facts.has_checksums && !facts.has_wal_log_hints && !facts.is_in_recovery {
        add_blocker(
            refused,
            "neither data checksums nor wal_log_hints are enabled: after a failover, the \
             server would need a full clone instead of pg_rewind",
            "run ALTER SYSTEM SET wal_log_hints = on; and restart the server at a convenient \
             time (or stop it and enable checksums with pg_checksums, which is in postgres.bin_dir)",
        );
    }
    for target in &facts.recovery_targets {
        let name = target.split(' ').next().unwrap_or_default();
        add_blocker(
            refused,
            format!(
                "{target} is set: recovery would stop at that target and lose later \
                 transactions"
            ),
            format!(
                "run ALTER SYSTEM RESET {name}; or remove it from {}; no restart is needed",
                facts.config_file.display()
            ),
        );
    }
}

fn collect_warnings(input: &AssessmentInput<'_>, warnings: &mut Vec<String>) {
    let AssessmentInput {
        facts,
        postgres,
        config,
        port,
        ..
    } = input;
    let value = |name: &str| {
        let found = facts.parameters.iter().find(|old| old.name == name);
        found
            .map(|old| old.value.as_str())
            .filter(|v| !v.is_empty())
    };
    if *port != postgres.port {
        warnings.push(format!(
            "the server listens on port {port} and will move to port {} (postgres.port); \
             update the clients",
            postgres.port
        ));
    }
    if facts.prepared > 0 {
        warnings.push(format!(
            "{} prepared transactions are open; they are preserved, and hold back rewind and \
             vacuum until they are committed or rolled back",
            facts.prepared
        ));
    }
    if facts.major() < 15 {
        warnings
            .push("on this major version, the restart resets the cumulative statistics".to_owned());
    }
    if let Some(names) = value("synchronous_standby_names") {
        let settings = &config.settings;
        let consequence = match settings.mode {
            Mode::Async => {
                "commits will not wait for any standby (settings.mode = \"async\")".to_owned()
            }
            Mode::Sync | Mode::Strict => format!(
                "settings.mode = \"{}\" selects the synchronous standbys as soon as standbys \
                 are streaming (sync_standbys = {})",
                settings.mode.as_str(),
                settings.k
            ),
        };
        warnings.push(format!(
            "synchronous_standby_names = '{names}' will be replaced: {consequence}"
        ));
    }
    for standby in &facts.standbys {
        warnings.push(format!(
            "standby `{standby}` streams from this server: if it is on a member's host, take \
             it over too to keep its data; otherwise clusterd will not \
             manage it"
        ));
    }
    for slot in facts.slots.iter().filter(|slot| !slot.is_logical) {
        warnings.push(format!(
            "slot `{}` is kept and retains WAL; members use their own slots, so drop it once \
             it is unused",
            slot.name
        ));
    }
    if !facts.tablespaces.is_empty() {
        warnings.push(
            "each tablespace needs an empty directory at the same path on every other member"
                .to_owned(),
        );
    }
    if let Some(libraries) = value("shared_preload_libraries") {
        warnings.push(format!(
            "shared_preload_libraries = '{libraries}' must be installed on every member"
        ));
    }
    let replaces_ssl = config.security.builtin_tls == Some(true) && uses_snakeoil(facts);
    for parameter in &facts.parameters {
        if replaces_ssl && ["ssl_cert_file", "ssl_key_file"].contains(&parameter.name.as_str()) {
            continue;
        }
        if is_absolute_path_parameter(parameter) && parameters::managed(&parameter.name).is_none() {
            warnings.push(format!(
                "{} = '{}' must exist on every member",
                parameter.name, parameter.value
            ));
        }
    }
    for name in [&postgres.replication.name, &postgres.rewind.name] {
        if facts.roles.iter().any(|role| role.name == *name) {
            warnings.push(format!(
                "role `{name}` already exists; it will get the password and attributes from \
                 this config file"
            ));
        }
    }
    let databases = config
        .members
        .iter()
        .filter(|member| member.kind == cluster_core::MemberKind::Database);
    if databases.count() > 1 {
        warnings.push(
            "the other members attach after the restart; there is no standby until the first \
             clone or existing standby is ready"
                .to_owned(),
        );
    }
}

fn is_absolute_path_parameter(parameter: &ExistingParameter) -> bool {
    (parameter.name.ends_with("_file") || parameter.name == "log_directory")
        && Path::new(&parameter.value).is_absolute()
}

#[cfg(test)]
mod tests;
