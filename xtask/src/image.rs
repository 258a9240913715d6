//! Builds the minimal system image from which the installation tests boot their hosts.
//!
//! The image has the machine's own distribution release, so it can run binaries built here. The
//! hosts have no network access, so the packages that the tests install are in apt's cache.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::run::{find_program, run, target_folder};
use crate::{apt, root};

/// Names the image's directory for the tests.
pub const VARIABLE: &str = "MATRIARCH_IMAGE";

const INSTALLED: &str = "systemd,systemd-sysv,dbus,python3,python3-apt,sudo,iproute2,procps,curl";
const CACHED: &str = "postgresql haproxy pgbouncer";

/// The image's root directory.
pub fn root_folder() -> PathBuf {
    target_folder().join("image/root")
}

/// Builds the image unless it is current.
pub fn build() -> Result<()> {
    let folder = target_folder().join("image");
    let (image, stamp) = (root_folder(), folder.join("contents"));
    let release = release()?;
    let contents = format!("{release} {INSTALLED} {CACHED}\n");
    if fs::read_to_string(&stamp).is_ok_and(|built| built == contents) {
        return Ok(());
    }
    if find_program("mmdebstrap").is_none() {
        apt::install(&["mmdebstrap"])?;
    }
    fs::create_dir_all(&folder)
        .with_context(|| format!("could not create {}", folder.display()))?;
    // An interrupted build may have left /dev and /proc mounted below the image.
    let mut remove = root::command("rm");
    remove.args(["-rf", "--one-file-system"]).arg(&image);
    run(remove)?;
    let mut bootstrap = root::command("mmdebstrap");
    bootstrap
        .args(["--quiet", "--variant=minbase", "--skip=cleanup/apt"])
        .arg(format!("--include={INSTALLED}"))
        .arg("--customize-hook=chroot \"$1\" apt-get clean")
        .arg(format!(
            "--customize-hook=chroot \"$1\" apt-get install -qq --download-only \
             --install-recommends {CACHED}"
        ))
        .arg(&release)
        .arg(&image);
    run(bootstrap).context("could not build the image for the installation tests")?;
    fs::write(&stamp, contents).with_context(|| format!("could not write {}", stamp.display()))
}

/// The code name of the machine's distribution release.
fn release() -> Result<String> {
    let text = fs::read_to_string("/etc/os-release").context("could not read /etc/os-release")?;
    let name = text
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="))
        .context("/etc/os-release has no VERSION_CODENAME")?;
    Ok(name.trim_matches('"').to_owned())
}
