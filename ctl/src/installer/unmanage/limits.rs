//! Raises those limits of a standby's former configuration that are too low for its WAL.
//!
//! Recovery rejects a limit such as `max_connections` that is lower than it was on the primary. The
//! other limits are left alone, because `postgresql.auto.conf` would hide every later change to them.

use std::fmt::Write as _;
use std::path::Path;

use super::plan::{Database, former_command};
use crate::exit::CliError;
use crate::host::{files, process};

/// The daemon writes the values that are sufficient to this file in the data directory.
const FILE: &str = "clusterd-foreign-start.conf";
const APPEND: &str = r#"printf %s "$1" >>postgresql.auto.conf; sync postgresql.auto.conf"#;

/// Copies the values to `saved`, so that a repeated command still has them.
pub fn save(database: &Database, saved: &Path) -> Result<(), CliError> {
    match files::read(&database.data_dir.join(FILE))? {
        Some(text) => files::write(&saved.join(FILE), &text, 0o644),
        None => Ok(()),
    }
}

/// Overrides the limits that are too low. The former configuration must be in place.
pub fn raise(database: &Database, saved: &Path) -> Result<(), CliError> {
    let sufficient = files::read(&saved.join(FILE))?.unwrap_or_default();
    let command = former_command(saved)?;
    let mut lines = String::new();
    for (name, least) in sufficient.lines().filter_map(parse) {
        let reason = match configured(database, &command, name) {
            Ok(former) if former >= least => continue,
            Ok(former) => format!("recovery would reject {former}"),
            Err(error) => format!("its former value is unknown ({})", error.message),
        };
        eprintln!(
            "clusterctl: warning: {name} is set to {least}, because {reason}; run ALTER SYSTEM \
             RESET {name} on this standby before you next change it"
        );
        let _ = writeln!(lines, "{name} = {least}");
    }
    let mut shell = process::command_as(&database.user, "sh")?;
    shell.current_dir(&database.data_dir);
    process::run(shell.args(["-e", "-c", APPEND, "sh", &lines])).map(drop)
}

fn parse(line: &str) -> Option<(&str, u64)> {
    let (name, value) = line.split_once(" = ")?;
    Some((name, value.parse().ok()?))
}

/// The value with which `command` would start the server.
fn configured(database: &Database, command: &[String], name: &str) -> Result<u64, CliError> {
    let mut postgres = process::command_as(&database.user, database.bin_dir.join("postgres"))?;
    postgres.current_dir(&database.data_dir);
    // As with `pg_ctl restart`, a `-D` among the former arguments takes precedence.
    postgres.args(["-C", name, "-D"]).arg(&database.data_dir);
    let shown = process::run(postgres.args(command.iter().skip(1)))?;
    shown
        .parse()
        .map_err(|_| CliError::unexpected(format!("{name} is not a number: {shown}")))
}
