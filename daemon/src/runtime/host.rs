//! Describes this host's configuration for comparison with the others, and checks its commands and
//! systemd units.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::sites::state::FileSettings;
use cluster_host::{Secret, process, system};
use cluster_postgres::Postgres;
use nix::unistd::{AccessFlags, access, getpid};
use ring::hmac;

use super::subsystems::Subsystems;
use crate::config::{Config, GuardStarter};
use crate::features::adoption::{boot_problems, unregister_clusters};
use crate::sys::secret::ClusterSecret;
use crate::sys::tasks::{auxiliary, blocking};
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a unit is not enabled. An adoption enables them only after the daemon has started.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

type Items = BTreeMap<String, BTreeSet<u16>>;

/// Publishes the description before the member's first report, and keeps it and the checks current.
pub(super) fn start(subsystems: &Subsystems<'_>, secret: &ClusterSecret) {
    let (config, findings) = (subsystems.config.clone(), Arc::clone(&subsystems.findings));
    let (configured, units) = (configured_items(&config, secret), own_units(&config));
    findings.edit_host(|host| host.items.clone_from(&configured));
    let file = config.postgres.as_ref().map(|postgres| {
        let roles = [&*postgres.replication.name, &*postgres.rewind.name];
        FileSettings::new(&postgres.hba_lines, &postgres.parameters, roles)
    });
    findings.edit_host(|host| host.file = file);
    findings.require_check(Code::Commands, CHECK_INTERVAL);
    let postgres = subsystems
        .server
        .as_ref()
        .map(|(postgres, _, _)| postgres.clone());
    let (secret, shared) = (secret.clone(), config.shared.clone());
    let durable = subsystems.durable.clone();
    let check = Arc::new(move || {
        let mut items = configured_items(&config, &secret);
        items.extend(postgres.iter().flat_map(library_items));
        findings.set_check(Code::Commands, check_commands(&config, &mut items));
        let imported_rules = postgres
            .as_ref()
            .and_then(|postgres| postgres.config().imported_rule_checksums());
        findings.edit_host(|host| (host.items, host.imported_rules) = (items, imported_rules));
        findings.set_check(Code::UnfinishedRotation, check_rotation(&config));
        // Until a takeover is complete, its rollback needs the cluster.
        let owned = data_dir(&config).filter(|_| durable.get().incarnation.is_some());
        let registered = owned.and_then(|it| unregister_clusters(Path::new("/"), it));
        findings.set_check(Code::DebianCluster, registered);
        let boot = check_boot(&config, &units);
        let would_boot = boot.as_ref().and_then(CheckResult::problem).is_none();
        findings.set_check(Code::SystemdUnits, boot);
        would_boot
    });
    subsystems.io_runtime.spawn(auxiliary(
        "host checks",
        (check, shared),
        |(check, shared)| async move {
            let (mut tick, mut would_boot) = (interval(CHECK_INTERVAL), true);
            loop {
                tokio::select! {
                    _ = tick.tick() => {}
                    () = tokio::time::sleep(RETRY_INTERVAL), if !would_boot => {}
                    () = shared.changed() => {}
                }
                let check = Arc::clone(&check);
                would_boot = blocking(move || check()).await;
            }
        },
    ));
}

fn data_dir(config: &Config) -> Option<&Path> {
    Some(&config.postgres.as_ref()?.data_dir)
}

fn library_items(postgres: &Postgres) -> Items {
    let libraries = postgres.config().own_libraries().into_iter();
    let item = |library| {
        let name = Path::new(&library).file_stem().unwrap_or_default();
        (
            format!("preload_libraries.{}", name.display()),
            BTreeSet::new(),
        )
    };
    libraries.map(item).collect()
}

fn check_rotation(config: &Config) -> Option<CheckResult> {
    let command = config.shared.unfinished()?;
    Some(CheckResult::failed(
        "the old value may still be valid, and the members' files may differ",
        format!("unless it is still running, run `{command}`"),
    ))
}

fn check_boot(config: &Config, units: &[String]) -> Option<CheckResult> {
    let found = boot_problems(Path::new("/"), units, data_dir(config)).into_iter();
    let (problems, fixes): (Vec<_>, Vec<_>) =
        found.map(|found| (found.description, found.fix)).unzip();
    let remedy = format!("on {}, run as root: {}", config.name, fixes.join("; "));
    let applies = !units.is_empty() || !problems.is_empty();
    applies.then(|| CheckResult::of(&problems, &remedy))
}

/// The units that must start at boot. A daemon that was started by hand is in the unit of sshd or cron.
fn own_units(config: &Config) -> Vec<String> {
    let unit = process::service(getpid().as_raw()).ok().flatten();
    let mut units = Vec::from_iter(unit.filter(|unit| unit.starts_with("clusterd")));
    if units == ["clusterd.service"]
        && config.postgres.is_some()
        && config.guard.started_by == GuardStarter::Service
    {
        units.push("clusterd-guard.service".to_owned());
    }
    units
}

fn configured_items(config: &Config, secret: &ClusterSecret) -> Items {
    let keys = secret.derive_all("host comparison");
    let mut items = Items::new();
    let mut add = |item: &str, values: &[String]| {
        items.insert(item.to_owned(), fingerprints(&keys, item, values));
    };
    let exposed = |secret: &Secret| secret.expose().trim().to_owned();
    // A callback's program and arguments often name the host or its network interface.
    for kind in config.callbacks.keys() {
        add(&format!("callbacks.{}", kind.as_str()), &[]);
    }
    for (name, command) in &config.external_commands {
        if let Some(command) = command {
            add(name, &spellings(config, command));
        }
    }
    for hook in &config.webhooks {
        let key = hook.key.as_ref().map(exposed).unwrap_or_default();
        let value = format!("{} {} {key}", hook.url, hook.min_severity.as_str());
        add(
            &format!("webhooks.{}", hook.name),
            &spellings(config, &value),
        );
    }
    if let Some(pooler) = &config.pgbouncer {
        let mut addresses = pooler.addresses.clone();
        addresses.sort();
        let password = pooler.password.as_ref().map(exposed).unwrap_or_default();
        let value = format!("{} {} {password}", addresses.join(","), pooler.user);
        add("pgbouncer", &spellings(config, &value));
    }
    let security = &config.security;
    if security.admin_token.is_some() {
        let tokens = config.shared.comparable_tokens();
        let tokens = tokens.iter().chain(&security.alternate_admin_token);
        add("security.admin_token", &Vec::from_iter(tokens.map(exposed)));
    }
    if let Some(postgres) = config
        .postgres
        .as_ref()
        .filter(|postgres| !postgres.hba_lines.is_empty())
    {
        add(
            "postgres.hba",
            &spellings(config, &postgres.hba_lines.join(" ")),
        );
    }
    if config.upstream_repository.is_some() {
        add("standby_cluster.repository", &[]);
    }
    items
}

/// The value, and the value without this member's own directories and names.
fn spellings(config: &Config, value: &str) -> [String; 2] {
    let value = value.split_whitespace().collect::<Vec<_>>().join(" ");
    let directories = config
        .postgres
        .iter()
        .map(|postgres| &postgres.data_dir)
        .chain([&config.state_dir]);
    let address = config
        .advertise
        .peer
        .rsplit_once(':')
        .map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
    let own = directories
        .map(|path| path.display().to_string())
        .chain(address)
        .chain([system::host_name(), config.name.to_string()]);
    [
        own.fold(value.clone(), |text, own| text.replace(&own, "")),
        value,
    ]
}

/// The values may be secrets. A guess can be tested only with the cluster secret, and even then 16
/// bits match too many guesses to identify one. During a rotation, members share one of the keys.
fn fingerprints(keys: &[[u8; 32]], item: &str, values: &[String]) -> BTreeSet<u16> {
    let mut all = BTreeSet::new();
    for key in keys
        .iter()
        .map(|key| hmac::Key::new(hmac::HMAC_SHA256, key))
    {
        for value in values {
            let tag = hmac::sign(&key, format!("{item}={value}").as_bytes());
            all.extend(tag.as_ref().first_chunk().copied().map(u16::from_be_bytes));
        }
    }
    all
}

/// `None` if no command is configured. The first word of a shell command need not be a program, so
/// one that is found in `PATH` becomes an item, which the other hosts then need too.
fn check_commands(config: &Config, items: &mut Items) -> Option<CheckResult> {
    let mut programs = Vec::new();
    for (kind, callback) in &config.callbacks {
        programs.extend(
            callback
                .command
                .first()
                .map(|program| (kind.as_str(), program.as_str())),
        );
    }
    let search = std::env::var_os("PATH").unwrap_or_default();
    for (name, command) in &config.external_commands {
        let word = command
            .iter()
            .flat_map(|command| command.split_whitespace())
            .next();
        let is_literal = |word: &&str| {
            word.chars()
                .all(|c| c.is_alphanumeric() || "/._-".contains(c))
        };
        match word.filter(is_literal) {
            Some(word) if word.starts_with('/') => programs.push((name, word)),
            Some(word)
                if std::env::split_paths(&search)
                    .any(|path| executable(&path.join(word)).is_ok()) =>
            {
                items.insert(format!("{name}.program ({word})"), BTreeSet::new());
            }
            Some(_) | None => {}
        }
    }
    let problems = programs.iter().filter_map(|(name, program)| {
        Some(format!(
            "{name} cannot run: {}",
            runnable(Path::new(program)).err()?
        ))
    });
    let remedy = format!(
        "install the program on {}, and make it executable for PostgreSQL's user",
        config.name
    );
    (!programs.is_empty()).then(|| CheckResult::of(&Vec::from_iter(problems), &remedy))
}

fn executable(path: &Path) -> Result<(), String> {
    access(path, AccessFlags::X_OK).map_err(|error| format!("{}: {}", path.display(), error.desc()))
}

/// Also checks the interpreter of a script.
fn runnable(path: &Path) -> Result<(), String> {
    executable(path)?;
    let mut start = Vec::new();
    File::open(path)
        .and_then(|file| file.take(256).read_to_end(&mut start))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    let start = String::from_utf8_lossy(&start);
    let interpreter = start
        .strip_prefix("#!")
        .and_then(|line| line.trim_start().split([' ', '\t', '\n']).next());
    interpreter.map_or(Ok(()), |interpreter| executable(Path::new(interpreter)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn fingerprints_agree_only_with_a_shared_key_and_value() {
        let of = |keys: &[[u8; 32]], value: &str| fingerprints(keys, "token", &[value.to_owned()]);
        let (old, new) = ([1; 32], [2; 32]);
        assert!(!of(&[old], "a").is_disjoint(&of(&[new, old], "a")));
        assert!(of(&[old], "a").is_disjoint(&of(&[old], "b")));
        assert!(of(&[old], "a").is_disjoint(&of(&[new], "a")));
    }

    #[test]
    fn a_script_needs_its_permission_and_its_interpreter() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hook");
        assert!(runnable(&path).is_err());
        for (text, mode, works) in [
            ("#! /bin/sh -e\n", 0o755, true),
            ("#!/bin/sh\n", 0o644, false),
            ("#!/bin/sh\r\n", 0o755, false),
            ("#!/missing\n", 0o755, false),
        ] {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(runnable(&path).is_ok(), works, "{text:?}");
        }
    }
}
