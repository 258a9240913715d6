//! The systemd units, and what their sandbox permits.

use std::path::{Path, PathBuf};

use super::{files, process, refused};
use crate::exit::CliError;

/// The daemon's unit.
pub const DAEMON: &str = "clusterd.service";
/// The guard's unit.
pub const GUARD: &str = "clusterd-guard.service";

/// The endpoint's PgBouncer.
pub const POOLER: &str = "clusterd-pooler.service";
/// The endpoint's keepalived.
pub const VIP: &str = "clusterd-vip.service";
/// An application host's PgBouncer.
pub const ATTACH: &str = "clusterd-attach.service";

macro_rules! shipped {
    ($name:literal) => {
        ($name, include_str!(concat!("../../../config/", $name)))
    };
}

/// The units of a member's host. The first two run PostgreSQL and its tools.
const UNITS: [(&str, &str); 7] = [
    shipped!("clusterd.service"),
    shipped!("clusterd-guard.service"),
    shipped!("clusterd-endpoint.socket"),
    shipped!("clusterd-endpoint@.service"),
    shipped!("clusterd-pooler.service"),
    shipped!("clusterd-vip.service"),
    shipped!("clusterd-vip@.service"),
];
const BINARIES: [&str; 4] = [
    "clusterd",
    "clusterd-guard",
    "clusterd-backup",
    "clusterctl",
];
const LOCAL_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];
/// Hidden by `ProtectHome=yes`.
const HIDDEN: [&str; 3] = ["/home", "/root", "/run/user"];
/// Read-only because of `ProtectSystem=full`.
const READ_ONLY: [&str; 4] = ["/usr", "/etc", "/boot", "/efi"];
/// May be emptied at boot.
const VOLATILE: [&str; 3] = ["/tmp", "/run", "/dev/shm"];

/// Runs `systemctl`, which must succeed.
pub fn systemctl(arguments: &[&str]) -> Result<String, CliError> {
    process::run(process::command("systemctl").args(arguments))
}

/// Reloads the daemon. `systemctl` does not print why that failed, so the error quotes the log.
pub fn reload_daemon() -> Result<(), CliError> {
    systemctl(&["reload", DAEMON])
        .map(drop)
        .map_err(|mut error| {
            error.message = format!("{}\n{}", error.message, journal());
            error
        })
}

/// A property of a unit. An unknown unit has the default values.
pub fn property(unit: &str, name: &str) -> Result<String, CliError> {
    systemctl(&["show", "--value", "--property", name, "--", unit])
}

/// Whether the unit is running.
pub fn is_active(unit: &str) -> Result<bool, CliError> {
    let state = property(unit, "ActiveState")?;
    Ok(state == "active" || state == "reloading")
}

/// Whether the unit starts at boot.
pub fn is_enabled(unit: &str) -> Result<bool, CliError> {
    Ok(property(unit, "UnitFileState")? == "enabled")
}

/// A drop-in for `unit` that lasts until the next boot.
pub fn runtime_drop_in(unit: &str) -> PathBuf {
    PathBuf::from(format!("/run/systemd/system/{unit}.d/clusterctl-init.conf"))
}

/// The end of the services' log, for an error message.
pub fn journal() -> String {
    journal_of(&[DAEMON, GUARD], 15)
}

/// The end of the log of these units.
pub fn journal_of(units: &[&str], lines: usize) -> String {
    let mut command = process::command("journalctl");
    command.args([
        "--no-pager",
        "--quiet",
        "--output=cat",
        &format!("--lines={lines}"),
    ]);
    command.args(units.iter().map(|unit| format!("--unit={unit}")));
    process::run(&mut command).unwrap_or_else(|error| error.message)
}

/// The directory of the binaries that the units run: the package's, or else that of this process.
pub fn binary_dir() -> Result<PathBuf, CliError> {
    if is_packaged(DAEMON) {
        return Ok(PathBuf::from("/usr/bin"));
    }
    let own = std::env::current_exe().map_err(CliError::unexpected)?;
    Ok(own.parent().unwrap_or(Path::new("/")).to_owned())
}

/// Checks that the units can run the binaries in `directory`, as `user` if there is one.
pub fn check_binaries(directory: &Path, user: Option<&str>) -> Result<(), CliError> {
    let shown = directory.display();
    let refuse = |problem: String| {
        refused(format!(
            "{problem}. Copy the binaries, and repeat the command with /usr/local/bin/clusterctl:\n  \
             cd '{shown}' && install -m 0755 {} /usr/local/bin/",
            BINARIES.join(" ")
        ))
    };
    if let Some(problem) = binary_dir_problem(directory) {
        return Err(refuse(problem));
    }
    for name in BINARIES {
        let path = directory.join(name);
        if !path.is_file() {
            return Err(refused(format!(
                "{} is missing; install all of {} in one directory",
                path.display(),
                BINARIES.join(", ")
            )));
        }
        if let Some(user) = user
            && !permits(user, "-x", &path)?
        {
            let problem = format!("user {user} cannot execute {}", path.display());
            return Err(refuse(problem));
        }
    }
    Ok(())
}

/// Whether `test OPERATOR PATH` succeeds for `user`.
pub fn permits(user: &str, operator: &str, path: &Path) -> Result<bool, CliError> {
    let mut test = process::command_as(user, "test")?;
    Ok(process::finish(test.arg(operator).arg(path))?.is_success)
}

/// Why the units cannot read `path`.
pub fn read_problem(path: &Path) -> Option<String> {
    let (shown, root) = (path.display(), below(path, &HIDDEN)?);
    Some(format!(
        "the systemd units hide {root} (ProtectHome), so they cannot use {shown}"
    ))
}

/// Why the units cannot write below `path`.
pub fn write_problem(path: &Path) -> Option<String> {
    read_problem(path).or_else(|| {
        let (shown, root) = (path.display(), below(path, &READ_ONLY)?);
        Some(format!(
            "the systemd units make {root} read-only (ProtectSystem), so they cannot use {shown}"
        ))
    })
}

/// The path and text of each unit that neither a package nor an operator has installed.
pub fn missing_units(binary_dir: &Path) -> Vec<(PathBuf, String)> {
    let units = UNITS.into_iter().filter(|(name, _)| !is_packaged(name));
    units
        .map(|(name, text)| (local_unit(name), unit(text, binary_dir)))
        .filter(|(path, _)| path.symlink_metadata().is_err())
        .collect()
}

/// The path of a unit that is not from a package.
pub fn local_unit(name: &str) -> PathBuf {
    Path::new(LOCAL_UNITS).join(name)
}

/// Writes the unit of an application host, which runs as `user`.
pub fn install_attach_unit(binary_dir: &Path, user: &str) -> Result<(), CliError> {
    let text = unit(shipped!("clusterd-attach.service").1, binary_dir);
    install_drop_in(
        &local_unit(ATTACH),
        &text.replace("User=postgres", &format!("User={user}")),
    )
}

/// Writes a drop-in and has systemd read it.
pub fn install_drop_in(path: &Path, text: &str) -> Result<(), CliError> {
    files::write(path, text, 0o644)?;
    systemctl(&["daemon-reload"]).map(drop)
}

fn unit(text: &str, binary_dir: &Path) -> String {
    let prefix = format!("{}/cluster", binary_dir.display());
    text.replace("/usr/bin/cluster", &prefix)
}

fn is_packaged(unit: &str) -> bool {
    let mut directories = PACKAGED_UNITS.iter();
    directories.any(|directory| Path::new(directory).join(unit).is_file())
}

/// Why the units cannot run binaries in this directory.
pub fn binary_dir_problem(directory: &Path) -> Option<String> {
    let shown = directory.display().to_string();
    if let Some(problem) = read_problem(directory) {
        return Some(problem);
    }
    if let Some(root) = below(directory, &VOLATILE) {
        return Some(format!("the binaries in {root} may not survive a reboot"));
    }
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+~".contains(c);
    let special = shown.chars().find(|c| !is_plain(*c))?;
    Some(format!("{special:?} in {shown} cannot be used in a unit"))
}

/// The root that contains `path`, after links are resolved as far as the path exists.
fn below(path: &Path, roots: &[&'static str]) -> Option<&'static str> {
    let real = path.ancestors().find_map(|it| it.canonicalize().ok());
    let contains = |root: &&'static str| {
        path.starts_with(root) || real.as_ref().is_some_and(|real| real.starts_with(root))
    };
    roots.iter().copied().find(contains)
}

/// The variables in `clusterd.env`, after those of `unit`, which is a unit's property `Environment`.
///
/// # Errors
/// The file could not be read.
pub fn daemon_environment(unit: &str) -> Result<Vec<(String, String)>, CliError> {
    let file = files::read(&super::config_path("clusterd.env"))?.unwrap_or_default();
    let assignments = unit
        .split(' ')
        .chain(file.lines())
        .filter_map(|it| it.split_once('='));
    let variable = |(name, value): (&str, &str)| {
        (
            name.trim().to_owned(),
            value.trim().trim_matches(['"', '\'']).to_owned(),
        )
    };
    Ok(assignments.map(variable).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_name_the_directory_of_the_binaries() {
        for (name, text) in &UNITS[..2] {
            let text = unit(text, Path::new("/opt/matriarch/bin"));
            let start = "\nExecStart=/opt/matriarch/bin/clusterd";
            assert!(text.contains(start), "{name}");
            assert!(!text.contains("/usr/bin/cluster"), "{name}");
            // `read_problem` and `write_problem` rely on these.
            assert!(text.contains("\nProtectHome=yes\n"), "{name}");
            assert!(text.contains("\nProtectSystem=full\n"), "{name}");
        }
    }

    #[test]
    fn directories_that_the_units_cannot_use_are_refused() {
        for path in ["/root/.cargo/bin", "/tmp/unpacked", "/opt/a b", "/opt/%i"] {
            assert!(binary_dir_problem(Path::new(path)).is_some(), "{path}");
        }
        for path in ["/usr/local/bin", "/opt/matriarch-0.1.0/bin", "/rooted"] {
            assert_eq!(binary_dir_problem(Path::new(path)), None);
        }
        assert!(write_problem(Path::new("/usr/local/pgsql/data")).is_some());
        assert_eq!(write_problem(Path::new("/var/lib/postgresql/15")), None);
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("/etc", &link).unwrap();
        assert!(write_problem(&link.join("missing")).is_some());
    }
}
