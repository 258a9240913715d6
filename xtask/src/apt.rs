//! Installs Debian packages without starting, restarting or enabling any service.
//!
//! Maintainer scripts find no-op service commands first in their `PATH`. Unlike a `policy-rc.d`, this applies
//! to one run of apt only and leaves the system's package policy unchanged, even if xtask is killed.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::root;
use crate::run::{find_program, run, target_folder};

/// The commands with which maintainer scripts control services and create PostgreSQL's default cluster.
const SUPPRESSED: &[&str] = &["invoke-rc.d", "deb-systemd-invoke", "pg_createcluster"];

/// Installs `packages`, then disables the services that they enabled.
pub fn install(packages: &[&str]) -> Result<()> {
    let names = packages.join(" ");
    ensure!(
        find_program("apt-get").is_some(),
        "install these with your system's package manager: {names}"
    );
    let mut update = root::command("apt-get");
    update.args(["-q", "update"]);
    run(update)?;

    let path = format!(
        "DPkg::Path={}:/usr/sbin:/usr/bin:/sbin:/bin",
        write_no_ops()?.display()
    );
    let mut install = root::command("env");
    install.args(["DEBIAN_FRONTEND=noninteractive", "NEEDRESTART_SUSPEND=1"]);
    install.args(["apt-get", "-q", "-y", "-o", &path, "install"]);
    install.args(["--no-install-recommends", "--no-upgrade", "--no-remove"]);
    install.args(packages);

    let before = boot_entries()?;
    let installed = run(install).with_context(|| format!("could not install {names}"));
    // A failed installation may have configured some of the packages.
    for entry in boot_entries()?.difference(&before) {
        disable(entry)?;
    }
    installed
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
