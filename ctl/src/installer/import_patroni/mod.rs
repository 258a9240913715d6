//! `import-patroni`: converts a member's Patroni configuration and lists what could not be
//! converted.

mod host;
mod input;
mod source;
mod translate;
mod yaml;

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use cluster_core::MemberName;
use cluster_core::base::address::Address;

use super::args::ImportPatroni;
use crate::exit::{CliError, ExitKind};
use crate::output::Report;
pub use host::Host;
use translate::{DEFAULT_GRPC_PORT, Target, translate};
pub use translate::{FOLDER, MemberSpec, Translated, normalize_name};

/// Converts the configuration and writes the result to a new directory. Changes nothing else.
///
/// # Errors
/// A file cannot be read, the directory already exists, or the resulting configuration would be
/// invalid.
pub fn run(args: &ImportPatroni) -> Result<Report, CliError> {
    let host = Host::current().map_err(|error| io_error(Path::new("."), &error))?;
    run_on(args, &host)
}

/// Like [`run`], with the environment and the PostgreSQL installations of `host`.
///
/// # Errors
/// See [`run`].
pub fn run_on(args: &ImportPatroni, host: &Host) -> Result<Report, CliError> {
    let mut problems = Vec::new();
    let file = read(&args.file, &mut problems);
    let dynamic = args
        .dynamic
        .as_deref()
        .map(|path| read(path, &mut problems));
    let members = parse_members(&args.members, &mut problems);
    if args.folder.exists() {
        problems.push(format!(
            "--folder: {} already exists; specify a new directory",
            args.folder.display()
        ));
    }
    fail_on_problems(&problems)?;
    let translated = translate(file, dynamic, Target::File(&members), host);
    fail_on_problems(&translated.problems)?;
    write(&args.folder, &translated)?;
    Ok(report(&args.folder, &translated))
}

/// Converts the configuration of a running Patroni for `init` or `join`. `dynamic` is the output of
/// `patronictl show-config`. The result may have problems.
pub(crate) fn for_adoption(file: Option<&Path>, dynamic: &str, host: &Host) -> Translated {
    let mut problems = Vec::new();
    let file = file.map(|path| read(path, &mut problems));
    let dynamic = match yaml::parse(dynamic) {
        Ok(yaml::Node::Map(entries)) => entries,
        Ok(_) | Err(_) => {
            problems.push("`patronictl show-config` printed no configuration".to_owned());
            yaml::Entries::new()
        }
    };
    let mut result = translate(
        file.unwrap_or_default(),
        Some(dynamic),
        Target::Adoption,
        host,
    );
    result.problems.splice(..0, problems);
    result
}

fn fail_on_problems(problems: &[String]) -> Result<(), CliError> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(CliError::new(ExitKind::Usage, problems.join("\n")))
}

fn read(path: &Path, problems: &mut Vec<String>) -> yaml::Entries {
    input::read(path).unwrap_or_else(|error| {
        problems.push(error.to_string());
        yaml::Entries::new()
    })
}

/// Parses `--members`: `NAME=HOST`, `NAME=HOST:PORT`, `NAME=HOST:witness` or
/// `NAME=HOST:PORT:witness`.
pub fn parse_members(specs: &[String], problems: &mut Vec<String>) -> Vec<MemberSpec> {
    let mut members: Vec<MemberSpec> = Vec::new();
    for spec in specs {
        let Some((name, host)) = spec.split_once('=') else {
            problems.push(format!("--members: `{spec}` is not NAME=HOST"));
            continue;
        };
        let name: MemberName = match normalize_name(name).parse() {
            Ok(name) => name,
            Err(error) => {
                problems.push(format!("--members: `{name}`: {error}"));
                continue;
            }
        };
        let (host, is_witness) = match host.strip_suffix(":witness") {
            Some(host) => (host, true),
            None => (host, false),
        };
        if host.is_empty() || members.iter().any(|member| member.name == name) {
            problems.push(format!(
                "--members: `{spec}` has no host or is listed twice"
            ));
            continue;
        }
        let peer = match Address::with_default_port(host, DEFAULT_GRPC_PORT) {
            Ok(address) => address,
            Err(error) => {
                problems.push(format!("--members: {error}"));
                continue;
            }
        };
        members.push(MemberSpec {
            name,
            peer,
            is_witness,
        });
    }
    members
}

fn write(folder: &Path, translated: &Translated) -> Result<(), CliError> {
    let created = clusterd_guard::links::pin(folder).and_then(|to| fs::create_dir(to.path()));
    created.map_err(|error| io_error(folder, &error))?;
    write_file(folder, "clusterd.toml", &config(translated))?;
    for (name, secret) in &translated.secrets {
        write_file(folder, name, &format!("{secret}\n"))?;
    }
    write_file(folder, "not-carried-over.txt", &manual_steps(translated))
}

/// Every file is private, because access rules and parameters can contain passwords too.
fn write_file(folder: &Path, name: &str, text: &str) -> Result<(), CliError> {
    let path = folder.join(name);
    let pinned = clusterd_guard::links::pin(&path).map_err(|error| io_error(&path, &error))?;
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(pinned.path())
        .map_err(|error| io_error(&path, &error))?;
    file.write_all(text.as_bytes())
        .map_err(|error| io_error(&path, &error))
}

fn io_error(path: &Path, error: &std::io::Error) -> CliError {
    CliError::new(ExitKind::Unexpected, format!("{}: {error}", path.display()))
}

/// Returns the contents of `clusterd.toml`.
pub fn config(translated: &Translated) -> String {
    format!(
        "# Generated by `clusterctl import-patroni`. All keys are described in \
         config/clusterd.toml.\n# Check it with: clusterd --config {FOLDER}/clusterd.toml \
         --check-config\n\n{}",
        toml::to_string(&translated.config).unwrap_or_default()
    )
}

/// Returns the list of unconverted settings and the commands to run manually.
pub fn manual_steps(translated: &Translated) -> String {
    let mut text = String::from("Not carried over:\n");
    for (key_path, advice) in &translated.unconverted {
        let _ = writeln!(text, "  {key_path}: {advice}");
    }
    if translated.unconverted.is_empty() {
        text.push_str("  nothing\n");
    }
    if !translated.commands.is_empty() {
        text.push_str("Run after the cluster has formed:\n");
        for command in &translated.commands {
            let _ = writeln!(text, "  {command}");
        }
    }
    text
}

fn report(folder: &Path, translated: &Translated) -> Report {
    let mut human = format!("Written: {}\n", folder.display());
    for name in translated.secrets.keys() {
        let _ = writeln!(human, "  copy {name} (mode 0600) to {FOLDER}/{name}");
    }
    let _ = writeln!(
        human,
        "  copy clusterd.toml (mode 0600) to {FOLDER}/clusterd.toml, next to cluster-secret and \
         admin-token; generate those two once for all members\n  (head -c 32 /dev/urandom | \
         base64)\n{}Migration guide: docs/guides/migration.md",
        manual_steps(translated)
    );
    human.push('\n');
    let mut rows = vec![vec!["place".to_owned(), "what".to_owned()]];
    let lines = translated.unconverted.iter();
    rows.extend(lines.map(|(key_path, advice)| vec![key_path.clone(), advice.clone()]));
    let unconverted: Vec<serde_json::Value> = translated
        .unconverted
        .iter()
        .map(|(key_path, advice)| serde_json::json!({"place": key_path, "what": advice}))
        .collect();
    Report {
        human,
        data: serde_json::json!({
            "folder": folder.display().to_string(),
            "secrets": translated.secrets.keys().collect::<Vec<_>>(),
            "not_carried_over": unconverted,
            "commands": translated.commands,
        }),
        rows,
    }
}
