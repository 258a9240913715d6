//! Checks the PgBouncer that this host has installed, and the service that its package starts.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use cluster_pooler::services::has_systemd;

use super::layout::Layout;
use super::{files, process, refused, systemd};
use crate::exit::CliError;

/// Earlier versions have faults that let a client log in as another user.
const MIN_VERSION: [u32; 3] = [1, 26, 2];
/// Debian 13's package that has the fixes which our configuration needs. Its version number is older.
const MIN_DEBIAN_PACKAGE: &str = "1.24.1-1+deb13u3";
const STOCK_UNIT: &str = "pgbouncer.service";
const STOCK_CONFIG: &str = "/etc/pgbouncer/pgbouncer.ini";

/// Fails with a remedy unless a recent PgBouncer is installed.
pub fn check_version() -> Result<(), CliError> {
    let needed = MIN_VERSION.map(|part| part.to_string()).join(".");
    let layout = Layout::of_host();
    let source = match layout {
        Layout::Debian => format!(
            "the PostgreSQL project's repository has it, and Debian 13's {MIN_DEBIAN_PACKAGE} is accepted too"
        ),
        Layout::RedHat => "the PostgreSQL project's repository has it".to_owned(),
    };
    let remedy = format!("{source} (`{}`)", layout.install("pgbouncer"));
    let found = match process::run(process::command("pgbouncer").arg("--version")) {
        Ok(output) => match version(&output) {
            Some(version) if version[..] >= MIN_VERSION[..] => return Ok(()),
            Some(version) if is_fixed_by_debian(&version) => return Ok(()),
            _ => format!(
                "this host has {}",
                output.lines().next().unwrap_or_default()
            ),
        },
        Err(_) => "it is not installed".to_owned(),
    };
    Err(refused(format!(
        "PgBouncer {needed} or later is required, but {found}; {remedy}"
    )))
}

/// Whether the program that reports `running` is from a Debian 13 package with the fixes.
fn is_fixed_by_debian(running: &[u32]) -> bool {
    let mut query = process::command("dpkg-query");
    let Ok(package) =
        process::run(query.args(["--showformat=pgbouncer ${Version}", "--show", "pgbouncer"]))
    else {
        return false;
    };
    let update = |text: &str| {
        let (base, update) = text.rsplit_once('u')?;
        Some((base.to_owned(), update.parse::<u32>().ok()?))
    };
    let needed = update(&format!("pgbouncer {MIN_DEBIAN_PACKAGE}"));
    version(&package).is_some_and(|it| it.starts_with(running))
        && update(&package)
            .zip(needed)
            .is_some_and(|(has, needs)| has.0 == needs.0 && has.1 >= needs.1)
}

fn version(output: &str) -> Option<Vec<u32>> {
    let number = output.split_whitespace().nth(1)?;
    Some(
        number
            .split(|c: char| !c.is_ascii_digit())
            .map_while(|part| part.parse().ok())
            .collect(),
    )
}

/// Whether the package's own service runs or starts at boot, and routes no database.
fn has_unused_service() -> Result<bool, CliError> {
    let config = files::read(Path::new(STOCK_CONFIG))?;
    Ok(has_systemd()
        && config.is_some_and(|text| routes_nothing(&text))
        && (systemd::is_enabled(STOCK_UNIT)? || systemd::is_active(STOCK_UNIT)?))
}

fn routes_nothing(config: &str) -> bool {
    let lines = config.lines().map(str::trim);
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with([';', '#']));
    let mut section = String::new();
    lines.all(|line| {
        if line.starts_with('[') {
            section = line.to_ascii_lowercase();
            return true;
        }
        section != "[databases]" && !line.starts_with('%')
    })
}

/// Fails if another program listens on the port. The package's unused service does not count.
pub fn check_port(port: u16) -> Result<(), CliError> {
    let holds_port = || -> Result<bool, CliError> {
        let pid = systemd::property(STOCK_UNIT, "MainPID")?;
        let mut list = process::command("ss");
        let sockets = process::run(list.args(["-Hltnp", &format!("sport = :{port}")]))?;
        Ok(sockets
            .lines()
            .all(|line| line.contains(&format!("pid={pid},"))))
    };
    match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
        Ok(_) => Ok(()),
        Err(_) if has_unused_service()? && holds_port()? => Ok(()),
        Err(error) => Err(refused(format!(
            "could not listen on port {port} ({error}); stop the program that uses it, or choose another with --port"
        ))),
    }
}

/// Stops and disables the package's service if it is unused, because it takes the default port.
pub fn retire_unused_service() -> Result<(), CliError> {
    if has_unused_service()? {
        eprintln!("Disabling {STOCK_UNIT}, which routes no database");
        systemd::systemctl(&["disable", "--now", STOCK_UNIT])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        let is_recent = |text| version(text).is_some_and(|found| found[..] >= MIN_VERSION[..]);
        assert!(
            [
                "PgBouncer 1.26.2\nlibevent 2.1",
                "PgBouncer 1.100.0",
                "PgBouncer 2.0dev"
            ]
            .into_iter()
            .all(is_recent)
        );
        assert!(
            ![
                "PgBouncer 1.26.1",
                "PgBouncer 1.9.9",
                "pgbouncer version 1.8",
                ""
            ]
            .into_iter()
            .any(is_recent)
        );
    }

    #[test]
    fn a_configured_service_is_never_taken_for_unused() {
        assert!(routes_nothing(
            "[databases]\n;app = host=a\n\n[pgbouncer]\nlisten_port = 6432\n"
        ));
        assert!(!routes_nothing(
            "[Databases]\r\napp = host=a\r\n[pgbouncer]\n"
        ));
        assert!(!routes_nothing("[pgbouncer]\n%include /etc/more.ini\n"));
    }
}
