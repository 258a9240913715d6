//! Keeps an adopted server's commands and files usable within the restrictions of our units.

use std::path::{Path, PathBuf};

use crate::exit::CliError;
use crate::host::server::Server;
use crate::host::{Host, refused, systemd};

const UNITS: [&str; 2] = [systemd::DAEMON, systemd::GUARD];
const OPEN_HOME: &str = "# The adopted server runs commands, or uses files in a home directory.\n\
                         [Service]\nProtectHome=no\n";
/// Any command counts, because a script does not show which files it uses.
const NEEDS_HOME: &str = r"SELECT string_agg(name, ', ' ORDER BY name) FROM pg_settings
  WHERE name LIKE '%\_command' AND setting NOT IN ('', '(disabled)', 'true', '/bin/true')
     OR setting ~ '(^|[ ,:])/(home|root)/'";
const NEEDS_SUDO: &str = r"SELECT string_agg(name, ', ' ORDER BY name) FROM pg_settings
  WHERE name LIKE '%\_command' AND setting ~ '(^|[ /;&|(])sudo '";

/// Refuses a command that cannot work in the units, and announces what [`open`] will do.
pub fn review(server: &Server, bin_dir: &Path) -> Result<(), CliError> {
    let with_sudo = server.query(bin_dir, "template1", NEEDS_SUDO)?;
    for unit in UNITS {
        if !with_sudo.is_empty() && systemd::property(unit, "NoNewPrivileges")? != "no" {
            return Err(refused(format!(
                "{with_sudo} uses sudo, which gains no privileges in {unit}; change the command, or \
                 run `systemctl edit {unit}` and set NoNewPrivileges=no under [Service]"
            )));
        }
    }
    let names = server.query(bin_dir, "template1", NEEDS_HOME)?;
    if !names.is_empty() {
        eprintln!("Because of {names}, the units get access to /home (ProtectHome=no).");
    }
    Ok(())
}

/// Lets both units see the home directories, if the server may depend on them.
pub fn open(host: &Host, server: &Server, bin_dir: &Path) -> Result<(), CliError> {
    if server.query(bin_dir, "template1", NEEDS_HOME)?.is_empty() {
        return Ok(());
    }
    for unit in UNITS {
        let path = PathBuf::from(format!("/etc/systemd/system/{unit}.d/adopted.conf"));
        let what = format!("write {}", path.display());
        host.step(&what, || systemd::install_drop_in(&path, OPEN_HOME))?;
    }
    Ok(())
}
