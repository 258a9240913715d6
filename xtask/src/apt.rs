//! Installs Debian packages without starting, restarting or enabling any service.
//!
//! Maintainer scripts find no-op service commands first in their `PATH`. Unlike a `policy-rc.d`, this applies
//! to one run of apt only and leaves the system's package policy unchanged, even if xtask is killed.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::root;
use crate::run::{find_program, run, show, target_folder};

/// The commands with which maintainer scripts control services and create PostgreSQL's default cluster.
const SUPPRESSED: &[&str] = &["invoke-rc.d", "deb-systemd-invoke", "pg_createcluster"];

/// Unattended upgrades can hold apt's locks for many minutes after a boot.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Installs `packages`, then disables the services that they enabled.
pub fn install(packages: &[&str]) -> Result<()> {
    let names = packages.join(" ");
    ensure!(
        find_program("apt-get").is_some(),
        "install these with your system's package manager: {names}"
    );
    eprintln!("xtask: apt-get install {names}");
    let mut update = root::command("env");
    update.args(["LC_ALL=C", "apt-get", "-q", "update"]);
    let updated = when_unlocked(LOCK_TIMEOUT, || attempt(&mut update))?;
    require_success(&update, &updated)?;

    let path = format!(
        "DPkg::Path={}:/usr/sbin:/usr/bin:/sbin:/bin",
        write_no_ops()?.display()
    );
    let mut install = root::command("env");
    install.args(["DEBIAN_FRONTEND=noninteractive", "NEEDRESTART_SUSPEND=1"]);
    install.args(["LC_ALL=C", "apt-get", "-q", "-y", "-o", &path, "install"]);
    install.args(["--no-install-recommends", "--no-upgrade", "--no-remove"]);
    install.args(packages);

    let mut before = BTreeSet::new();
    let installed = when_unlocked(LOCK_TIMEOUT, || {
        // What the holder of the lock has enabled must stay enabled.
        before = boot_entries()?;
        attempt(&mut install)
    })?;
    // A failed installation may have configured some of the packages.
    for entry in boot_entries()?.difference(&before) {
        disable(entry)?;
    }
    require_success(&install, &installed)
}

fn attempt(command: &mut Command) -> Result<Output> {
    let output = command.stdout(Stdio::inherit()).output();
    output.with_context(|| format!("could not start `{}`", show(command)))
}

fn require_success(command: &Command, output: &Output) -> Result<()> {
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "`{}` failed: {stderr}",
        show(command)
    );
    eprint!("{stderr}");
    Ok(())
}

/// Repeats a run of apt while another process holds one of its locks. `DPkg::Lock::Timeout` would
/// not cover those of the package lists and of the downloads.
fn when_unlocked(limit: Duration, mut run: impl FnMut() -> Result<Output>) -> Result<Output> {
    let (began, mut reported) = (Instant::now(), String::new());
    loop {
        let output = run()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let locked = stderr
            .lines()
            .find(|line| line.starts_with("E: Could not get lock"));
        let Some(line) = locked else {
            return Ok(output);
        };
        ensure!(began.elapsed() < limit, "waited {limit:?} for apt: {line}");
        if line != reported {
            eprintln!("xtask: waiting for apt: {line}");
            line.clone_into(&mut reported);
        }
        std::thread::sleep(Duration::from_secs(2));
    }
}

fn write_no_ops() -> Result<PathBuf> {
    let folder = std::path::absolute(target_folder().join("apt-path"))?;
    fs::create_dir_all(&folder)
        .with_context(|| format!("could not create {}", folder.display()))?;
    for name in SUPPRESSED {
        let script = folder.join(name);
        fs::write(&script, "#!/bin/sh\nexit 0\n")
            .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)))
            .with_context(|| format!("could not write {}", script.display()))?;
    }
    Ok(folder)
}

/// The links that enable systemd units or System V init scripts.
fn boot_entries() -> Result<BTreeSet<BootEntry>> {
    let mut found = BTreeSet::new();
    for folder in list(Path::new("/etc/systemd/system"))? {
        if folder
            .extension()
            .is_some_and(|kind| kind == "wants" || kind == "requires")
        {
            found.extend(list(&folder)?.into_iter().map(BootEntry::UnitLink));
        }
    }
    // Start links of the default runlevel are named like `S01haproxy`.
    for link in list(Path::new("/etc/rc2.d"))? {
        let name = link.file_name().unwrap_or_default().to_string_lossy();
        if let Some(script) = name.strip_prefix('S').and_then(|rest| rest.get(2..)) {
            found.insert(BootEntry::InitScript(script.to_owned()));
        }
    }
    Ok(found)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum BootEntry {
    UnitLink(PathBuf),
    InitScript(String),
}

fn disable(entry: &BootEntry) -> Result<()> {
    let mut command = root::command("env");
    match entry {
        // Equivalent to `systemctl disable`, which may not be installed.
        BootEntry::UnitLink(link) => command.args(["rm", "-f"]).arg(link),
        BootEntry::InitScript(name) => command.args(["/usr/sbin/update-rc.d", name, "disable"]),
    };
    run(command)
}

fn list(folder: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("could not list {}", folder.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_is_waited_for_and_only_until_the_limit() {
        let locked = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7";
        let run = |limit| {
            let mut errors = [locked, "E: Unable to locate package"].into_iter();
            when_unlocked(limit, || {
                let script = ["-c", "echo $0 >&2; exit 100", errors.next().unwrap()];
                attempt(Command::new("sh").args(script))
            })
        };
        assert!(run(LOCK_TIMEOUT).unwrap().stderr.starts_with(b"E: Unable"));
        assert!(
            run(Duration::ZERO)
                .unwrap_err()
                .to_string()
                .contains(locked)
        );
    }
}
